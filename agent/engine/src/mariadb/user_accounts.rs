//! Password rotation for user accounts. A MariaDB account can have several authentication methods. The old password is the second
//! one, stored with its expiry time.

use std::time::Duration;

use async_trait::async_trait;

use super::Mariadb;
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Row, literal};
use crate::user_accounts;
use crate::user_accounts::{DOING, Login, NewPassword, UserAccounts, native_hash, refused, still_good};

/// In the account's row: `{"hash": …, "until": s since 1970}`. The server leaves alone what it does not know.
const OLD: &str = "regent_old_password";
const PLUGIN: &str = "mysql_native_password";

fn columns() -> String {
    format!(
        "User AS name, Host AS host, JSON_VALUE(Priv, '$.plugin') AS plugin, JSON_VALUE(Priv, '$.authentication_string') AS stored, \
         (SELECT 'Y' IN (u.Super_priv, u.Create_user_priv, u.Grant_priv, u.Insert_priv, u.Update_priv, u.Delete_priv, u.File_priv, \
         u.Shutdown_priv) FROM mysql.user u WHERE u.User = p.User AND u.Host = p.Host) \
         OR EXISTS (SELECT 1 FROM mysql.db d WHERE d.User = p.User AND d.Host = p.Host AND d.Db IN ('mysql', '%') \
         AND 'Y' IN (d.Insert_priv, d.Update_priv)) OR EXISTS (SELECT 1 FROM mysql.roles_mapping m JOIN mysql.user r \
         ON r.User = m.Role AND r.Host = '' WHERE m.User = p.User AND m.Host = p.Host \
         AND 'Y' IN (r.Super_priv, r.Create_user_priv, r.Grant_priv, r.Insert_priv, r.Update_priv)) AS powerful, \
         IF(JSON_COMPACT(JSON_QUERY(Priv, '$.auth_or')) = '[{{}}]', 0, COALESCE(JSON_LENGTH(Priv, '$.auth_or'), 0)) AS ways, \
         JSON_VALUE(Priv, '$.{OLD}.until') AS until, \
         JSON_UNQUOTE(JSON_SEARCH(Priv, 'one', JSON_VALUE(Priv, '$.{OLD}.hash'), NULL, '$.auth_or')) AS place"
    )
}

#[async_trait]
impl UserAccounts for Mariadb {
    async fn renew_password(&self, wish: &NewPassword, deadline: Duration) -> Result<Login, EngineError> {
        let call = Call::new(DOING, deadline);
        let which = format!("User = {} AND JSON_VALUE(Priv, '$.is_role') IS NULL", literal(&wish.account));
        let accounts = self.accounts_where(&which, &call).await?;
        if accounts.is_empty() {
            return Err(user_accounts::unknown(&wish.account));
        }
        if accounts.iter().any(|account| account.flag("powerful")) {
            return Err(user_accounts::all_powerful(&wish.account));
        }
        let hash = native_hash(wish.password.reveal());
        let changes: Result<Vec<_>, _> = accounts.iter().map(|account| change(account, wish, &hash)).collect();
        let changes: Vec<String> = changes?.into_iter().flatten().collect();
        let is_new = !changes.is_empty();
        self.write_accounts(changes, &call).await?;
        let before = accounts.iter().filter_map(|account| account.number("until")).max();
        let old_until = if is_new { wish.keep_until } else { before.filter(|before| *before > wish.now) };
        Ok(Login { user: wish.account.clone(), old_until, is_new })
    }

    async fn end_old_passwords(&self, now: u64, deadline: Duration) -> Result<Option<u64>, EngineError> {
        let call = Call::new("expire old passwords", deadline);
        let accounts = self.accounts_where(&format!("JSON_EXISTS(Priv, '$.{OLD}')"), &call).await?;
        let (over, later): (Vec<&Row>, Vec<&Row>) =
            accounts.iter().partition(|account| account.number("until").is_none_or(|until| until <= now));
        if !over.is_empty() {
            self.write_accounts(over.iter().map(|account| forget(account)).collect(), &call).await?;
            let names: Vec<&str> = over.iter().map(|account| account.text("name")).collect();
            tracing::info!(accounts = names.join(", "), "The old passwords have expired");
        }
        Ok(later.iter().filter_map(|account| account.number("until")).min())
    }
}

impl Mariadb {
    async fn accounts_where(&self, which: &str, call: &Call) -> Result<Vec<Row>, EngineError> {
        let sql = format!("SELECT {} FROM mysql.global_priv p WHERE {which}", columns());
        Ok(self.logged.connect(call).await?.rows(call, &sql).await?)
    }

    /// As rows, for the policies of a replica may refuse a hash.
    async fn write_accounts(&self, changes: Vec<String>, call: &Call) -> Result<(), EngineError> {
        let late = || call.error(Fault::Refused, "another agent write is in progress: try again");
        // `read_only` does not bind the agent: no write of its own may come after a demotion.
        let _turn = tokio::time::timeout_at(call.until, self.logged_write.lock()).await.map_err(|_| late())?;
        let mut session = self.logged.connect(call).await?;
        let writable = session.is_writable(call).await?;
        if !writable {
            return Err(call.error(Fault::ReadOnly, "the server is no longer the primary"));
        }
        let all: String = changes.iter().map(|change| format!("{change}; ")).collect();
        // Said again, too: the last attempt may have ended before it.
        Ok(session.run(call, &format!("SET SESSION binlog_format = STATEMENT; {all}FLUSH PRIVILEGES")).await?)
    }
}

fn update(account: &Row, priv_: &str) -> String {
    let (user, host) = (literal(account.text("name")), literal(account.text("host")));
    format!("UPDATE mysql.global_priv SET Priv = {priv_} WHERE User = {user} AND Host = {host}")
}

/// `None`: it is so already.
fn change(account: &Row, wish: &NewPassword, hash: &str) -> Result<Option<String>, EngineError> {
    let (name, stored) = (account.text("name"), account.text("stored"));
    let (ours, ways) = (account.optional("place").is_some(), account.number("ways").unwrap_or(0));
    if account.text("plugin") != PLUGIN || (ways > 0 && !ours) {
        return Err(refused(format!(
            "'{name}'@'{}' uses authentication other than a password alone ({PLUGIN}), which Regent cannot change",
            account.text("host")
        )));
    }
    let Some(until) = wish.keep_until else {
        let changed = if stored == hash { "Priv".to_owned() } else { with_password("Priv", hash, wish.now) };
        return Ok((stored != hash || ours).then(|| update(account, &without_old(account, &changed))));
    };
    if stored == hash {
        return Ok(None);
    }
    if ours && account.number("until").is_none_or(|until| until > wish.now) {
        return Err(still_good(name));
    }
    let old = literal(stored);
    // As the server writes it: `{}` stands for the way that is outside of the list.
    let ways = format!("JSON_ARRAY(JSON_OBJECT(), JSON_OBJECT('plugin', '{PLUGIN}', 'authentication_string', {old}))");
    let note = format!("JSON_OBJECT('hash', {old}, 'until', {until})");
    let changed = with_password("Priv", hash, wish.now);
    Ok(Some(update(account, &format!("JSON_SET({changed}, '$.auth_or', {ways}, '$.{OLD}', {note})"))))
}

fn with_password(priv_: &str, hash: &str, now: u64) -> String {
    format!("JSON_SET({priv_}, '$.authentication_string', '{hash}', '$.password_last_changed', {now})")
}

fn forget(account: &Row) -> String {
    update(account, &without_old(account, "Priv"))
}

/// Other ways, which people have added meanwhile, stay.
fn without_old(account: &Row, priv_: &str) -> String {
    let place = account.optional("place").and_then(|place| place.strip_suffix(".authentication_string"));
    match place {
        Some(_) if account.number("ways") == Some(2) => format!("JSON_REMOVE({priv_}, '$.auth_or', '$.{OLD}')"),
        Some(place) => format!("JSON_REMOVE({priv_}, {}, '$.{OLD}')", literal(place)),
        // After a person's own ALTER USER the server leaves a list of nothing but the password.
        None if account.number("ways") == Some(0) => format!("JSON_REMOVE({priv_}, '$.auth_or', '$.{OLD}')"),
        None => format!("JSON_REMOVE({priv_}, '$.{OLD}')"),
    }
}
