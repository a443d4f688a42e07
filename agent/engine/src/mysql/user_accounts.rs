//! Password rotation for user accounts. MySQL retains the old password, and an account attribute stores its expiry time.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::EngineKind;

use super::accounts::auth_clause_for;
use super::{Mysql, hash};
use crate::Secret;
use crate::declared::{AccountChanges, AccountList};
use crate::error::EngineError;
use crate::mysql_family::session::{Call, Row, literal};
use crate::mysql_family::{declared, effective_privileges};
use crate::user_accounts;
use crate::user_accounts::{
    ACTION, COPY_ACTION, Login, NewPassword, StoredPasswords, UserAccounts, native_hash, old_password_valid_error, refused,
};

/// The account attribute with the old password's expiry, in Unix seconds.
const EXPIRY_KEY: &str = "regent_old_password_until";
/// The hash that MySQL gives its own system accounts. No password has it.
const UNUSABLE_HASH: &str = "$A$005$THISISACOMBINATIONOFINVALIDSALTANDPASSWORDTHATMUSTNEVERBRBEUSED";

fn account_columns() -> String {
    format!(
        "user AS name, host, plugin, HEX(authentication_string) AS hashed, \
         JSON_CONTAINS_PATH(COALESCE(user_attributes, '{{}}'), 'one', '$.additional_password') AS twofold, \
         JSON_UNQUOTE(JSON_EXTRACT(user_attributes, '$.metadata.{EXPIRY_KEY}')) AS until"
    )
}

#[async_trait]
impl UserAccounts for Mysql {
    async fn export_passwords(&self, account: &str, deadline: Duration) -> Result<StoredPasswords, EngineError> {
        let (call, user) = (Call::new(COPY_ACTION, deadline), literal(account));
        // As a merge patch, a missing old password or expiry removes that of the restored account.
        let sql = format!(
            "SELECT host, plugin, account_locked AS locked, HEX(authentication_string) AS hashed, JSON_OBJECT('additional_password', \
             user_attributes -> '$.additional_password', 'metadata', JSON_OBJECT('{EXPIRY_KEY}', \
             user_attributes -> '$.metadata.{EXPIRY_KEY}')) AS patch FROM mysql.user WHERE user = {user}"
        );
        let rows = self.unlogged.lock(&call).await?.rows(&call, &sql).await?;
        Ok(StoredPasswords::new(
            account,
            rows.iter().map(|row| {
                let [host, plugin, locked, hashed, patch] = ["host", "plugin", "locked", "hashed", "patch"].map(|column| literal(row.text(column)));
                format!(
                    "UPDATE mysql.user SET plugin = {plugin}, account_locked = {locked}, authentication_string = UNHEX({hashed}), \
                     user_attributes = JSON_MERGE_PATCH(COALESCE(user_attributes, '{{}}'), {patch}) WHERE user = {user} AND host = {host}"
                )
            }),
        ))
    }

    async fn import_passwords(&self, passwords: &StoredPasswords, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new(COPY_ACTION, deadline);
        let sql = format!("SET GLOBAL read_only = OFF; {}SET GLOBAL super_read_only = ON", passwords.sql);
        Ok(self.unlogged.lock(&call).await?.run(&call, &sql).await?)
    }

    async fn list_accounts(&self, deadline: Duration) -> Result<AccountList, EngineError> {
        let call = Call::new(COPY_ACTION, deadline);
        let logins = "SELECT user AS name, host, CONCAT_WS(' ', plugin, HEX(authentication_string), account_locked, \
            HEX(user_attributes -> '$.additional_password')) AS login FROM mysql.user";
        Ok(declared::list_accounts(&mut *self.unlogged.lock(&call).await?, &call, logins).await?)
    }

    async fn lock_restored_account(&self, account: &str, deadline: Duration) -> Result<(), EngineError> {
        let lock = format!("UPDATE mysql.user SET account_locked = 'Y' WHERE user = {}", literal(account));
        self.import_passwords(&StoredPasswords::new(account, [lock].into_iter()), deadline).await
    }

    async fn revoke_restored_passwords(&self, account: &str, deadline: Duration) -> Result<(), EngineError> {
        let revoke = format!(
            "UPDATE mysql.user SET plugin = 'caching_sha2_password', authentication_string = '{UNUSABLE_HASH}', \
             user_attributes = JSON_REMOVE(user_attributes, '$.additional_password', '$.metadata.{EXPIRY_KEY}') WHERE user = {}",
            literal(account)
        );
        self.import_passwords(&StoredPasswords::new(account, [revoke].into_iter()), deadline).await
    }

    async fn change_before_promotion(&self, changes: &AccountChanges<'_>, deadline: Duration) -> Result<(), EngineError> {
        let (applied, flush) = (changes.apply(self).await, ["FLUSH LOCAL PRIVILEGES".to_owned()]);
        applied.and(self.import_passwords(&StoredPasswords::new("", flush.into_iter()), deadline).await)
    }

    async fn has_other_password(&self, account: &str, password: &Secret, deadline: Duration) -> Result<bool, EngineError> {
        let call = Call::new(COPY_ACTION, deadline);
        let sql = format!("SELECT {} FROM mysql.user u WHERE user = {}", account_columns(), literal(account));
        let accounts = self.unlogged.lock(&call).await?.rows(&call, &sql).await?;
        Ok(accounts.iter().any(|account| has_password(account, password.reveal()) != Ok(true)))
    }

    async fn renew_password(&self, request: &NewPassword, deadline: Duration) -> Result<Login, EngineError> {
        let call = Call::new(ACTION, deadline);
        let unusual =
            effective_privileges::unusual(EngineKind::Mysql, &mut *self.unlogged.lock(&call).await?, &call, &request.account)
                .await?;
        user_accounts::require_ordinary(&request.account, unusual)?;
        self.renew_any_password(request, deadline).await
    }

    async fn renew_any_password(&self, request: &NewPassword, deadline: Duration) -> Result<Login, EngineError> {
        let call = Call::new(ACTION, deadline);
        self.require_acks(&call).await?;
        let mut session = self.marker.lock(&call).await?;
        // Reads the accounts only after locking the `marker` connection, which an earlier attempt may still hold. Otherwise this
        // attempt could repeat that attempt's change.
        let sql = format!("SELECT {} FROM mysql.user u WHERE user = {}", account_columns(), literal(&request.account));
        let accounts = self.unlogged.lock(&call).await?.rows(&call, &sql).await?;
        if accounts.is_empty() {
            return Err(user_accounts::no_such_account(&request.account));
        }
        let password = request.password.reveal();
        let mut changes = Vec::new();
        for account in &accounts {
            // Skip an account that already has the password: another change would overwrite the retained old password.
            if !has_password(account, password)? {
                changes.extend(rotate_sql(account, request)?);
            } else if request.keep_until.is_none() && account.flag("twofold") {
                changes.push(expire_sql(account));
            }
        }
        let is_new = !changes.is_empty();
        // Each statement is atomic, and a retry skips the completed ones.
        for sql in changes {
            session.run(&call, &sql).await?;
        }
        self.auth_cache.update(&request.account, password);
        let expiry = accounts.iter().filter_map(|account| account.number("until")).max();
        let old_until = if is_new { request.keep_until } else { expiry.filter(|expiry| *expiry > request.now) };
        Ok(Login { user: request.account.clone(), old_until, is_new })
    }

    async fn end_old_passwords(&self, now: u64, deadline: Duration) -> Result<Option<u64>, EngineError> {
        let call = Call::new("expire old passwords", deadline);
        let marked = format!("JSON_CONTAINS_PATH(COALESCE(user_attributes, '{{}}'), 'one', '$.metadata.{EXPIRY_KEY}')");
        let sql = format!("SELECT {} FROM mysql.user u WHERE {marked}", account_columns());
        let accounts = self.unlogged.lock(&call).await?.rows(&call, &sql).await?;
        let (expired, pending): (Vec<&Row>, Vec<&Row>) =
            accounts.iter().partition(|account| account.number("until").is_none_or(|until| until <= now));
        if !expired.is_empty() {
            self.require_acks(&call).await?;
            let (mut session, mut failure) = (self.marker.lock(&call).await?, None);
            for account in expired {
                match session.run(&call, &expire_sql(account)).await {
                    Ok(()) => tracing::info!(account = account.text("name"), "The old password has expired"),
                    // Continue, so that the other accounts' old passwords still expire.
                    Err(error) => failure = Some(error),
                }
            }
            if let Some(error) = failure {
                return Err(error.into());
            }
        }
        Ok(pending.iter().filter_map(|account| account.number("until")).min())
    }
}

impl Mysql {
    /// Checks that enough replicas acknowledge commits. An account change blocks all logins until it is acknowledged, so a
    /// missing replica could not reconnect to acknowledge it.
    pub(super) async fn require_acks(&self, call: &Call) -> Result<(), EngineError> {
        self.commit_marker(call).await.map(drop)
    }
}

fn quoted_account(account: &Row) -> String {
    format!("{}@{}", literal(account.text("name")), literal(account.text("host")))
}

fn has_password(account: &Row, password: &str) -> Result<bool, EngineError> {
    let bytes = hex::decode(account.text("hashed")).unwrap_or_default();
    match account.text("plugin") {
        "caching_sha2_password" => Ok(hash::verify(&bytes, password)),
        "mysql_native_password" => Ok(bytes == native_hash(password).as_bytes()),
        other => Err(refused(format!("{} authenticates with {other}, which Regent cannot change", quoted_account(account)))),
    }
}

fn rotate_sql(account: &Row, request: &NewPassword) -> Result<Vec<String>, EngineError> {
    let (name, login) = (quoted_account(account), auth_clause_for(account.text("plugin"), &request.password));
    let Some(until) = request.keep_until else {
        return Ok(vec![format!("ALTER USER IF EXISTS {name} {login}"), expire_sql(account)]);
    };
    // Never overwrite a valid old password. One without an expiry comes from the user's own RETAIN CURRENT PASSWORD.
    if account.flag("twofold") && account.number("until").is_none_or(|until| until > request.now) {
        return Err(old_password_valid_error(account.text("name")));
    }
    let attribute = literal(&format!("{{\"{EXPIRY_KEY}\": {until}}}"));
    Ok(vec![format!("ALTER USER IF EXISTS {name} {login} RETAIN CURRENT PASSWORD ATTRIBUTE {attribute}")])
}

fn expire_sql(account: &Row) -> String {
    let attribute = literal(&format!("{{\"{EXPIRY_KEY}\": null}}"));
    format!("ALTER USER IF EXISTS {} DISCARD OLD PASSWORD ATTRIBUTE {attribute}", quoted_account(account))
}
