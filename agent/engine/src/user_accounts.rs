//! Password rotation for user accounts. The old password stays valid until an expiry time.
//!
//! The expiry is stored with the accounts and replicates with them, so whichever member is primary at the expiry time enforces
//! it.

use std::time::Duration;

use async_trait::async_trait;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use ring::rand::{SecureRandom as _, SystemRandom};

use crate::config::{Application, Config, ExtraAccount, Secret};
use crate::declared::{AccountChanges, AccountList};
use crate::error::{EngineError, Fault};

/// The operation named in error messages.
pub(crate) const ACTION: &str = "change the password";

/// A request to change an account's password.
#[derive(Clone, Debug)]
pub struct NewPassword {
    /// The user name. On MySQL and MariaDB it covers the accounts of that name for all hosts.
    pub account: String,
    /// Printable ASCII only, see [`NewPassword::check`].
    pub password: Secret,
    /// When the current password expires, in Unix seconds. `None` expires it immediately.
    pub keep_until: Option<u64>,
    /// Unix seconds.
    pub now: u64,
}

/// How an application logs in from now on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    /// On PostgreSQL two user names alternate, because a role has only one password.
    pub user: String,
    /// When the previous password expires, in Unix seconds.
    pub old_until: Option<u64>,
    /// Whether anything changed. False if this already was the account's only password.
    pub is_new: bool,
}

/// Changes the passwords of user accounts on a running server. The passwords need not be in Regent's configuration. Every call
/// may be repeated.
#[async_trait]
pub trait UserAccounts: Send + Sync {
    /// Changes an account's password on the serving primary. Existing connections stay open. Idempotent. It refuses an account
    /// whose effective privileges are not known to be ordinary.
    ///
    /// # Errors
    /// [`Fault::Missing`]: there is no such account. [`Fault::Refused`]: the message gives the reason. Any other: the outcome is
    /// unknown.
    async fn renew_password(&self, request: &NewPassword, deadline: Duration) -> Result<Login, EngineError>;

    /// Like [`Self::renew_password`], whatever the account's privileges. It is for callers with more rights than an API token.
    async fn renew_any_password(&self, request: &NewPassword, deadline: Duration) -> Result<Login, EngineError> {
        self.renew_password(request, deadline).await
    }

    /// Removes expired old passwords on the serving primary. Returns the next expiry, in Unix seconds. Retry on an error.
    async fn end_old_passwords(&self, _now: u64, _deadline: Duration) -> Result<Option<u64>, EngineError> {
        Ok(None)
    }

    /// Reads the hashes and expiry times of an account's current and old password, and whether it is locked.
    async fn export_passwords(&self, _account: &str, _deadline: Duration) -> Result<StoredPasswords, EngineError> {
        Err(EngineError::unsupported("read an account's passwords"))
    }

    /// On a temporary server: sets what another server has exported, unless the account does not exist here. The change takes
    /// effect at the next start.
    async fn import_passwords(&self, _passwords: &StoredPasswords, _deadline: Duration) -> Result<(), EngineError> {
        Err(EngineError::unsupported("set an account's passwords"))
    }

    /// Reads all accounts, for a comparison with those of another server.
    async fn list_accounts(&self, _deadline: Duration) -> Result<AccountList, EngineError> {
        Err(EngineError::unsupported("list the accounts"))
    }

    /// On a temporary server: makes an account refuse all logins from the next start on.
    async fn lock_restored_account(&self, _account: &str, _deadline: Duration) -> Result<(), EngineError> {
        Err(EngineError::unsupported("lock an account"))
    }

    /// On a temporary server: makes an account's passwords invalid, until [`Self::renew_password`] sets one.
    async fn revoke_restored_passwords(&self, _account: &str, _deadline: Duration) -> Result<(), EngineError> {
        Err(EngineError::unsupported("revoke an account's passwords"))
    }

    /// Applies `changes` on a member that is closed to clients and about to be promoted. They take effect at once.
    async fn change_before_promotion(&self, _changes: &AccountChanges<'_>, _deadline: Duration) -> Result<(), EngineError> {
        Err(EngineError::unsupported("set an account's passwords"))
    }

    /// Whether the account's newest password is another one. False if the account does not exist, or has no password.
    async fn has_other_password(&self, _account: &str, _password: &Secret, _deadline: Duration) -> Result<bool, EngineError> {
        Err(EngineError::unsupported("compare a password"))
    }
}

/// An account's passwords as a server stores them. It has no `Debug`, because a hash is a secret too.
#[derive(serde::Serialize, serde::Deserialize)]
pub struct StoredPasswords {
    pub(crate) account: String,
    /// The statements that set them.
    pub(crate) sql: String,
    /// PostgreSQL: the statements also name the account's second role.
    pub(crate) has_second_role: bool,
}

impl StoredPasswords {
    pub(crate) fn new(account: &str, statements: impl Iterator<Item = String>) -> Self {
        Self { account: account.to_owned(), sql: statements.map(|sql| sql + "; ").collect(), has_second_role: false }
    }
}

pub(crate) const COPY_ACTION: &str = "copy an account's passwords";

/// The application's privileges on MySQL and MariaDB if another account owns the database.
pub(crate) const WRITE_PRIVILEGES: &str =
    "SELECT, INSERT, UPDATE, DELETE, EXECUTE, CREATE TEMPORARY TABLES, LOCK TABLES, SHOW VIEW";
pub(crate) const READ_PRIVILEGES: &str = "SELECT, SHOW VIEW";

/// The database owner's configured password, or else a random one that is never disclosed.
pub(crate) fn owner_password(config: &Config) -> Secret {
    let owner = config.application.as_ref().and_then(|application| application.owner.as_ref());
    owner.and_then(|owner| owner.password.clone()).unwrap_or_else(random_password)
}

pub(crate) fn random_password() -> Secret {
    let mut random = [0; 14];
    SystemRandom::new().fill(&mut random).expect("the kernel has random numbers");
    let text = hex::encode(random);
    // The suffix satisfies common password policies, which require both letter cases, a digit and a special character.
    Secret::new(text + "-aA1")
}

/// The owner and reader accounts on MySQL and MariaDB: name, password and privileges on the application's database.
pub(crate) fn extra_accounts<'a>(application: &'a Application, owner: &Secret) -> Vec<(&'a str, Secret, &'static str)> {
    let owner = application.owner.iter().map(|account| (account.user.as_str(), owner.clone(), "ALL PRIVILEGES"));
    let password = |other: &ExtraAccount| other.password.clone().unwrap_or_else(random_password);
    owner.chain(application.reader.iter().map(|reader| (reader.user.as_str(), password(reader), READ_PRIVILEGES))).collect()
}

/// A password as `mysql_native_password` stores it.
pub(crate) fn native_hash(password: &str) -> String {
    let twice = digest(&SHA1_FOR_LEGACY_USE_ONLY, digest(&SHA1_FOR_LEGACY_USE_ONLY, password.as_bytes()).as_ref());
    format!("*{}", hex::encode_upper(twice))
}

pub(crate) fn refused(reason: impl Into<String>) -> EngineError {
    EngineError::new(ACTION, Fault::Refused, reason)
}

pub(crate) fn no_such_account(account: &str) -> EngineError {
    EngineError::new(ACTION, Fault::Missing, format!("there is no account '{account}'"))
}

/// Mere access to the agents' API must not give the login of an account with an `unusual` privilege.
pub(crate) fn require_ordinary(account: &str, unusual: Option<String>) -> Result<(), EngineError> {
    let refusal = |privilege| format!("'{account}' has administrative privileges ({privilege}): change its password with SQL");
    unusual.map_or(Ok(()), |privilege| Err(refused(refusal(privilege))))
}

/// The error for a second rotation, which would revoke the old password before its promised expiry.
pub(crate) fn old_password_valid_error(account: &str) -> EngineError {
    refused(format!(
        "the previous password of '{account}' is still valid, and only one can be kept: retry after it expires, or expire \
         the current one immediately"
    ))
}

impl NewPassword {
    /// Checks that the password is valid on every engine, and that the account is not one of Regent's.
    pub fn check(&self) -> Result<(), String> {
        let password = self.password.reveal();
        if self.account.is_empty() || self.account.starts_with("regent") {
            return Err("name a user account: use `regentctl passwords rotate` for Regent's own accounts".to_owned());
        }
        if password.len() < 8 || password.len() > 128 || !password.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("a password must have 8 to 128 printable ASCII characters, and no spaces".to_owned());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regent_accounts_and_invalid_passwords_are_refused() {
        let check = |account: &str, password: &str| {
            let (account, password) = (account.to_owned(), Secret::new(password));
            NewPassword { account, password, keep_until: None, now: 0 }.check().is_ok()
        };
        assert!(check("app", "it's\\fine$1"));
        assert!(!check("regent_m1", "long enough") && !check("", "long-enough"));
        assert!(!check("app", "short") && !check("app", "with space") && !check("app", "gr\u{fc}n-und-lang"));
    }

    #[test]
    fn native_password_hash_matches_the_hash_computed_by_mysql() {
        assert_eq!(native_hash("new"), "*6FE2B845E049CDA9EFED8CFAF265CD29622FD852");
    }
}
