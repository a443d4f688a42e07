//! Password rotation for user accounts. MySQL retains the old password, and an account attribute stores its expiry time.

use std::time::Duration;

use async_trait::async_trait;

use super::{Mysql, hash};
use crate::error::EngineError;
use crate::mysql_family::session::{Call, Row, literal};
use crate::user_accounts;
use crate::user_accounts::{DOING, Login, NewPassword, UserAccounts, native_hash, refused, still_good};

/// In the account's attribute: s since 1970.
const UNTIL: &str = "regent_old_password_until";

fn columns() -> String {
    format!(
        "user AS name, host, plugin, HEX(authentication_string) AS hashed, \
         'Y' IN (Super_priv, Create_user_priv, Grant_priv, Insert_priv, Update_priv, Delete_priv, File_priv, Shutdown_priv, \
         Create_role_priv) \
         OR EXISTS (SELECT 1 FROM mysql.db d WHERE d.User = u.User AND d.Host = u.Host AND d.Db IN ('mysql', '%') \
         AND 'Y' IN (d.Insert_priv, d.Update_priv)) OR EXISTS (SELECT 1 FROM mysql.role_edges e JOIN mysql.user r \
         ON r.User = e.FROM_USER AND r.Host = e.FROM_HOST WHERE e.TO_USER = u.User AND e.TO_HOST = u.Host \
         AND 'Y' IN (r.Super_priv, r.Create_user_priv, r.Grant_priv, r.Insert_priv, r.Update_priv)) AS powerful, \
         JSON_CONTAINS_PATH(COALESCE(user_attributes, '{{}}'), 'one', '$.additional_password') AS twofold, \
         JSON_UNQUOTE(JSON_EXTRACT(user_attributes, '$.metadata.{UNTIL}')) AS until"
    )
}

#[async_trait]
impl UserAccounts for Mysql {
    async fn renew_password(&self, wish: &NewPassword, deadline: Duration) -> Result<Login, EngineError> {
        let call = Call::new(DOING, deadline);
        self.is_acknowledged(&call).await?;
        let mut session = self.marker.lock(&call).await?;
        // Read last: what an attempt before this one did must not be done twice.
        let sql = format!("SELECT {} FROM mysql.user u WHERE user = {}", columns(), literal(&wish.account));
        let accounts = self.unlogged.lock(&call).await?.rows(&call, &sql).await?;
        if accounts.is_empty() {
            return Err(user_accounts::unknown(&wish.account));
        }
        if accounts.iter().any(|account| account.flag("powerful")) {
            return Err(user_accounts::all_powerful(&wish.account));
        }
        let password = wish.password.reveal();
        let mut changes = Vec::new();
        for account in &accounts {
            // To say it twice would make the new one the old one.
            if !has(account, password)? {
                changes.extend(change(account, wish)?);
            } else if wish.keep_until.is_none() && account.flag("twofold") {
                changes.push(forget(account));
            }
        }
        let is_new = !changes.is_empty();
        // Each is atomic, and what is done is not done again.
        for sql in changes {
            session.run(&call, &sql).await?;
        }
        self.logins.learn(&wish.account, password);
        let before = accounts.iter().filter_map(|account| account.number("until")).max();
        let old_until = if is_new { wish.keep_until } else { before.filter(|before| *before > wish.now) };
        Ok(Login { user: wish.account.clone(), old_until, is_new })
    }

    async fn end_old_passwords(&self, now: u64, deadline: Duration) -> Result<Option<u64>, EngineError> {
        let call = Call::new("expire old passwords", deadline);
        let marked = format!("JSON_CONTAINS_PATH(COALESCE(user_attributes, '{{}}'), 'one', '$.metadata.{UNTIL}')");
        let sql = format!("SELECT {} FROM mysql.user u WHERE {marked}", columns());
        let accounts = self.unlogged.lock(&call).await?.rows(&call, &sql).await?;
        let (over, later): (Vec<&Row>, Vec<&Row>) =
            accounts.iter().partition(|account| account.number("until").is_none_or(|until| until <= now));
        if !over.is_empty() {
            self.is_acknowledged(&call).await?;
            let (mut session, mut failure) = (self.marker.lock(&call).await?, None);
            for account in over {
                match session.run(&call, &forget(account)).await {
                    Ok(()) => tracing::info!(account = account.text("name"), "The old password has expired"),
                    // The others end all the same.
                    Err(error) => failure = Some(error),
                }
            }
            if let Some(error) = failure {
                return Err(error.into());
            }
        }
        Ok(later.iter().filter_map(|account| account.number("until")).min())
    }
}

impl Mysql {
    /// Whoever changes an account locks all of them until enough replicas have acknowledged it, and none could log in to do so: so there
    /// must be enough before.
    async fn is_acknowledged(&self, call: &Call) -> Result<(), EngineError> {
        self.commit_marker(call).await.map(drop)
    }
}

fn name(account: &Row) -> String {
    format!("{}@{}", literal(account.text("name")), literal(account.text("host")))
}

/// Whether the account has this password already.
fn has(account: &Row, password: &str) -> Result<bool, EngineError> {
    let stored = account.text("hashed");
    let bytes: Vec<u8> =
        (0..stored.len() / 2).filter_map(|index| u8::from_str_radix(stored.get(2 * index..2 * index + 2)?, 16).ok()).collect();
    match account.text("plugin") {
        "caching_sha2_password" => Ok(hash::fits(&bytes, password)),
        "mysql_native_password" => Ok(bytes == native_hash(password).as_bytes()),
        other => Err(refused(format!("{} authenticates with {other}, which Regent cannot change", name(account)))),
    }
}

fn change(account: &Row, wish: &NewPassword) -> Result<Vec<String>, EngineError> {
    let (name, password) = (name(account), literal(wish.password.reveal()));
    let Some(until) = wish.keep_until else {
        return Ok(vec![format!("ALTER USER IF EXISTS {name} IDENTIFIED BY {password}"), forget(account)]);
    };
    // Without an end it is people's own, who said RETAIN CURRENT PASSWORD.
    if account.flag("twofold") && account.number("until").is_none_or(|until| until > wish.now) {
        return Err(still_good(account.text("name")));
    }
    let attribute = literal(&format!("{{\"{UNTIL}\": {until}}}"));
    Ok(vec![format!("ALTER USER IF EXISTS {name} IDENTIFIED BY {password} RETAIN CURRENT PASSWORD ATTRIBUTE {attribute}")])
}

fn forget(account: &Row) -> String {
    let attribute = literal(&format!("{{\"{UNTIL}\": null}}"));
    format!("ALTER USER IF EXISTS {} DISCARD OLD PASSWORD ATTRIBUTE {attribute}", name(account))
}
