//! Password rotation for user accounts. A MariaDB account can have several authentication methods, so the old password is kept as
//! a second method, with its expiry time.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::EngineKind;
use tokio::sync::MutexGuard;

use super::Mariadb;
use crate::Secret;
use crate::declared::{AccountChanges, AccountList};
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Row, Session, literal};
use crate::mysql_family::{declared, effective_privileges};
use crate::user_accounts;
use crate::user_accounts::{
    ACTION, COPY_ACTION, Login, NewPassword, StoredPasswords, UserAccounts, native_hash, old_password_valid_error, refused,
};

/// A key in the account's `Priv` JSON: `{"hash": …, "until": Unix seconds}`. The server preserves unknown keys.
const OLD_PASSWORD_KEY: &str = "regent_old_password";
const PLUGIN: &str = "mysql_native_password";

fn account_columns() -> String {
    format!(
        "User AS name, Host AS host, JSON_VALUE(Priv, '$.plugin') AS plugin, JSON_VALUE(Priv, '$.authentication_string') AS stored, \
         IF(JSON_COMPACT(JSON_QUERY(Priv, '$.auth_or')) = '[{{}}]', 0, COALESCE(JSON_LENGTH(Priv, '$.auth_or'), 0)) AS ways, \
         JSON_VALUE(Priv, '$.{OLD_PASSWORD_KEY}.until') AS until, \
         JSON_UNQUOTE(JSON_SEARCH(Priv, 'one', JSON_VALUE(Priv, '$.{OLD_PASSWORD_KEY}.hash'), NULL, '$.auth_or')) AS place"
    )
}

#[async_trait]
impl UserAccounts for Mariadb {
    async fn export_passwords(&self, account: &str, deadline: Duration) -> Result<StoredPasswords, EngineError> {
        let call = Call::new(COPY_ACTION, deadline);
        // As a merge patch, a missing key removes that of the restored account.
        let keys = ["plugin", "authentication_string", "auth_or", "password_last_changed", "account_locked", OLD_PASSWORD_KEY];
        let patch = keys.map(|key| format!("'{key}', JSON_EXTRACT(Priv, '$.{key}')")).join(", ");
        let sql = format!(
            "SELECT User AS name, Host AS host, JSON_OBJECT({patch}) AS patch FROM mysql.global_priv WHERE User = {}",
            literal(account)
        );
        let rows = self.monitor.lock(&call).await?.rows(&call, &sql).await?;
        let update = |row: &Row| update_sql(row, &format!("JSON_MERGE_PATCH(Priv, {})", literal(row.text("patch"))));
        Ok(StoredPasswords::new(account, rows.iter().map(update)))
    }

    async fn import_passwords(&self, passwords: &StoredPasswords, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new(COPY_ACTION, deadline);
        Ok(self.control(&call).await?.run(&call, &format!("{}DO 0", passwords.sql)).await?)
    }

    async fn list_accounts(&self, deadline: Duration) -> Result<AccountList, EngineError> {
        let call = Call::new(COPY_ACTION, deadline);
        let logins = "SELECT User AS name, Host AS host, CONCAT_WS(' ', JSON_EXTRACT(Priv, '$.plugin', '$.authentication_string', \
            '$.auth_or'), JSON_CONTAINS(Priv, '{\"account_locked\": true}')) AS login FROM mysql.global_priv \
            WHERE JSON_VALUE(Priv, '$.is_role') IS NULL";
        Ok(declared::list_accounts(&mut *self.monitor.lock(&call).await?, &call, logins).await?)
    }

    async fn lock_restored_account(&self, account: &str, deadline: Duration) -> Result<(), EngineError> {
        let lock = format!(
            "UPDATE mysql.global_priv SET Priv = JSON_SET(Priv, '$.account_locked', true) WHERE User = {}",
            literal(account)
        );
        self.import_passwords(&StoredPasswords::new(account, [lock].into_iter()), deadline).await
    }

    async fn revoke_restored_passwords(&self, account: &str, deadline: Duration) -> Result<(), EngineError> {
        let revoke = format!(
            "UPDATE mysql.global_priv SET Priv = JSON_MERGE_PATCH(Priv, JSON_OBJECT('plugin', '{PLUGIN}', \
             'authentication_string', '{}', 'auth_or', NULL, '{OLD_PASSWORD_KEY}', NULL)) WHERE User = {}",
            native_hash(user_accounts::random_password().reveal()),
            literal(account)
        );
        self.import_passwords(&StoredPasswords::new(account, [revoke].into_iter()), deadline).await
    }

    async fn change_before_promotion(&self, changes: &AccountChanges<'_>, deadline: Duration) -> Result<(), EngineError> {
        let (applied, flush) = (changes.apply(self).await, ["FLUSH LOCAL PRIVILEGES".to_owned()]);
        applied.and(self.import_passwords(&StoredPasswords::new("", flush.into_iter()), deadline).await)
    }

    async fn has_other_password(&self, account: &str, password: &Secret, deadline: Duration) -> Result<bool, EngineError> {
        let accounts = self.accounts_where(&format!("User = {}", literal(account)), &Call::new(COPY_ACTION, deadline)).await?;
        Ok(accounts.iter().any(|account| account.text("stored") != native_hash(password.reveal())))
    }

    async fn renew_password(&self, request: &NewPassword, deadline: Duration) -> Result<Login, EngineError> {
        let call = Call::new(ACTION, deadline);
        let unusual = effective_privileges::unusual(
            EngineKind::Mariadb,
            &mut self.binlog_target.connect(&call).await?,
            &call,
            &request.account,
        )
        .await?;
        user_accounts::require_ordinary(&request.account, unusual)?;
        self.renew_any_password(request, deadline).await
    }

    async fn renew_any_password(&self, request: &NewPassword, deadline: Duration) -> Result<Login, EngineError> {
        let call = Call::new(ACTION, deadline);
        let filter = format!("User = {} AND JSON_VALUE(Priv, '$.is_role') IS NULL", literal(&request.account));
        let accounts = self.accounts_where(&filter, &call).await?;
        if accounts.is_empty() {
            return Err(user_accounts::no_such_account(&request.account));
        }
        let hash = native_hash(request.password.reveal());
        let changes: Result<Vec<_>, _> = accounts.iter().map(|account| rotate_sql(account, request, &hash)).collect();
        let changes: Vec<String> = changes?.into_iter().flatten().collect();
        let is_new = !changes.is_empty();
        self.write_accounts(changes, &call).await?;
        let expiry = accounts.iter().filter_map(|account| account.number("until")).max();
        let old_until = if is_new { request.keep_until } else { expiry.filter(|expiry| *expiry > request.now) };
        Ok(Login { user: request.account.clone(), old_until, is_new })
    }

    async fn end_old_passwords(&self, now: u64, deadline: Duration) -> Result<Option<u64>, EngineError> {
        let call = Call::new("expire old passwords", deadline);
        let accounts = self.accounts_where(&format!("JSON_EXISTS(Priv, '$.{OLD_PASSWORD_KEY}')"), &call).await?;
        let (expired, pending): (Vec<&Row>, Vec<&Row>) =
            accounts.iter().partition(|account| account.number("until").is_none_or(|until| until <= now));
        if !expired.is_empty() {
            self.write_accounts(expired.iter().map(|account| expire_sql(account)).collect(), &call).await?;
            let names: Vec<&str> = expired.iter().map(|account| account.text("name")).collect();
            tracing::info!(accounts = names.join(", "), "The old passwords have expired");
        }
        Ok(pending.iter().filter_map(|account| account.number("until")).min())
    }
}

impl Mariadb {
    async fn accounts_where(&self, filter: &str, call: &Call) -> Result<Vec<Row>, EngineError> {
        let sql = format!("SELECT {} FROM mysql.global_priv p WHERE {filter}", account_columns());
        Ok(self.binlog_target.connect(call).await?.rows(call, &sql).await?)
    }

    /// The agent bypasses `read_only`, so it holds this lock to keep a write from happening after a demotion.
    pub(super) async fn lock_primary(&self, session: &mut Session, call: &Call) -> Result<MutexGuard<'_, ()>, EngineError> {
        let busy = || call.error(Fault::Refused, "another agent write is in progress: try again");
        let guard = tokio::time::timeout_at(call.deadline, self.binlog_write_mutex.lock()).await.map_err(|_| busy())?;
        let demoted = || call.error(Fault::ReadOnly, "the server is no longer the primary");
        session.is_writable(call).await?.then_some(guard).ok_or_else(demoted)
    }

    /// Runs `changes` on the primary. They update the grant table directly, because a replica's password policy may refuse a
    /// hash.
    async fn write_accounts(&self, changes: Vec<String>, call: &Call) -> Result<(), EngineError> {
        let mut session = self.binlog_target.connect(call).await?;
        let _guard = self.lock_primary(&mut session, call).await?;
        let batch: String = changes.iter().map(|change| format!("{change}; ")).collect();
        // Flushes even without changes, because the previous attempt may have ended before its flush.
        Ok(session.run(call, &format!("SET SESSION binlog_format = STATEMENT; {batch}FLUSH PRIVILEGES")).await?)
    }
}

fn update_sql(account: &Row, priv_json: &str) -> String {
    let (user, host) = (literal(account.text("name")), literal(account.text("host")));
    format!("UPDATE mysql.global_priv SET Priv = {priv_json} WHERE User = {user} AND Host = {host}")
}

/// The statement that sets the new password, and keeps the old one if the request asks for that. `None` if the account needs no
/// change.
fn rotate_sql(account: &Row, request: &NewPassword, hash: &str) -> Result<Option<String>, EngineError> {
    let (name, stored) = (account.text("name"), account.text("stored"));
    let (has_old, methods) = (account.optional("place").is_some(), account.number("ways").unwrap_or(0));
    if account.text("plugin") != PLUGIN || (methods > 0 && !has_old) {
        return Err(refused(format!(
            "'{name}'@'{}' uses authentication other than a password alone ({PLUGIN}), which Regent cannot change",
            account.text("host")
        )));
    }
    let Some(until) = request.keep_until else {
        let changed = if stored == hash { "Priv".to_owned() } else { with_password("Priv", hash, request.now) };
        return Ok((stored != hash || has_old).then(|| update_sql(account, &without_old_password(account, &changed))));
    };
    if stored == hash {
        return Ok(None);
    }
    if has_old && account.number("until").is_none_or(|until| until > request.now) {
        return Err(old_password_valid_error(name));
    }
    let old = literal(stored);
    // In `auth_or`, `{}` stands for the account's main method, which is stored outside the list.
    let methods = format!("JSON_ARRAY(JSON_OBJECT(), JSON_OBJECT('plugin', '{PLUGIN}', 'authentication_string', {old}))");
    let record = format!("JSON_OBJECT('hash', {old}, 'until', {until})");
    let changed = with_password("Priv", hash, request.now);
    Ok(Some(update_sql(account, &format!("JSON_SET({changed}, '$.auth_or', {methods}, '$.{OLD_PASSWORD_KEY}', {record})"))))
}

fn with_password(priv_json: &str, hash: &str, now: u64) -> String {
    format!("JSON_SET({priv_json}, '$.authentication_string', '{hash}', '$.password_last_changed', {now})")
}

fn expire_sql(account: &Row) -> String {
    update_sql(account, &without_old_password(account, "Priv"))
}

/// The SQL expression that removes the old password. Keeps any authentication methods that users have added since the rotation.
fn without_old_password(account: &Row, priv_json: &str) -> String {
    let path = account.optional("place").and_then(|path| path.strip_suffix(".authentication_string"));
    match path {
        Some(_) if account.number("ways") == Some(2) => format!("JSON_REMOVE({priv_json}, '$.auth_or', '$.{OLD_PASSWORD_KEY}')"),
        Some(path) => format!("JSON_REMOVE({priv_json}, {}, '$.{OLD_PASSWORD_KEY}')", literal(path)),
        // After a user's ALTER USER, `auth_or` has only the current password, so remove the whole list.
        None if account.number("ways") == Some(0) => format!("JSON_REMOVE({priv_json}, '$.auth_or', '$.{OLD_PASSWORD_KEY}')"),
        None => format!("JSON_REMOVE({priv_json}, '$.{OLD_PASSWORD_KEY}')"),
    }
}
