//! Password rotation for user accounts. The old password stays valid until an expiry time.
//!
//! The expiry is stored with the accounts and replicates with them, so the primary at that time enforces it.

use std::time::Duration;

use async_trait::async_trait;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use ring::rand::{SecureRandom as _, SystemRandom};

use crate::config::{Application, Config, Other, Secret};
use crate::error::{EngineError, Fault};

/// What the errors say that was tried.
pub(crate) const DOING: &str = "change the password";

/// Another password for an account.
#[derive(Clone, Debug)]
pub struct NewPassword {
    /// Its name; in MySQL's family all accounts of that name, wherever they may come from.
    pub account: String,
    /// Plain characters of ASCII only, see [`NewPassword::check`].
    pub password: Secret,
    /// Until when the present one stays good, s since 1970; `None`: it ends at once.
    pub keep_until: Option<u64>,
    /// s since 1970.
    pub now: u64,
}

/// How an application logs in from now on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    /// With PostgreSQL two names take turns: an account has one password there.
    pub user: String,
    /// Until when the password before this one is good, s since 1970.
    pub old_until: Option<u64>,
    /// Whether anything was changed: the account may have had this password already, and no other.
    pub is_new: bool,
}

/// The accounts of a running server, whose passwords the configuration need not know. Every call may be repeated.
#[async_trait]
pub trait UserAccounts: Send + Sync {
    /// Gives an account another password, on the serving primary. Connections live on. With the same password once more it changes nothing.
    ///
    /// # Errors
    /// [`Fault::Missing`]: there is no such account. [`Fault::Refused`]: in words why it cannot be. Any other: the outcome is unknown.
    async fn renew_password(&self, wish: &NewPassword, deadline: Duration) -> Result<Login, EngineError>;

    /// Ends the old passwords whose time is over, on the serving primary. Returns when the next one's is, s since 1970.
    ///
    /// # Errors
    /// As for any statement; to be repeated.
    async fn end_old_passwords(&self, _now: u64, _deadline: Duration) -> Result<Option<u64>, EngineError> {
        Ok(None)
    }
}

/// What the application may do in MySQL's family where another account owns the database.
pub(crate) const WRITES: &str = "SELECT, INSERT, UPDATE, DELETE, EXECUTE, CREATE TEMPORARY TABLES, LOCK TABLES, SHOW VIEW";
const READS: &str = "SELECT, SHOW VIEW";

/// Of the owner: a new one that nobody is told, if it has none.
pub(crate) fn owners_password(config: &Config) -> Secret {
    let owner = config.application.as_ref().and_then(|application| application.owner.as_ref());
    owner.and_then(|owner| owner.password.clone()).unwrap_or_else(untold_password)
}

pub(crate) fn untold_password() -> Secret {
    let mut random = [0; 14];
    SystemRandom::new().fill(&mut random).expect("the kernel has random numbers");
    let text = hex::encode(random);
    // The usual policies want a letter of each case, a digit and a sign.
    Secret::new(text + "-aA1")
}

/// The accounts of MySQL's family that are made beside the application's, with their passwords and what they may do in its database.
pub(crate) fn beside<'a>(application: &'a Application, owner: &Secret) -> Vec<(&'a str, Secret, &'static str)> {
    let owner = application.owner.iter().map(|own| (own.user.as_str(), owner.clone(), "ALL PRIVILEGES"));
    let password = |other: &Other| other.password.clone().unwrap_or_else(untold_password);
    owner.chain(application.reader.iter().map(|reader| (reader.user.as_str(), password(reader), READS))).collect()
}

/// A password as `mysql_native_password` stores it.
pub(crate) fn native_hash(password: &str) -> String {
    let twice = digest(&SHA1_FOR_LEGACY_USE_ONLY, digest(&SHA1_FOR_LEGACY_USE_ONLY, password.as_bytes()).as_ref());
    let hash: String = twice.as_ref().iter().map(|byte| format!("{byte:02X}")).collect();
    format!("*{hash}")
}

pub(crate) fn refused(why: impl Into<String>) -> EngineError {
    EngineError::new(DOING, Fault::Refused, why)
}

pub(crate) fn unknown(account: &str) -> EngineError {
    EngineError::new(DOING, Fault::Missing, format!("there is no account '{account}'"))
}

/// Who may do everything gets no password from whoever may only ask the agents.
pub(crate) fn all_powerful(account: &str) -> EngineError {
    refused(format!("'{account}' has administrative privileges: change its password with SQL"))
}

/// One that must not be replaced a second time: whoever has it was told that it is good.
pub(crate) fn still_good(account: &str) -> EngineError {
    refused(format!(
        "the previous password of '{account}' is still valid, and only one can be kept: retry after it expires, or expire \
         the current one immediately"
    ))
}

// === impl NewPassword ===

impl NewPassword {
    /// Whether it can be had on every engine, and whether the account is people's.
    ///
    /// # Errors
    /// In words.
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
    fn regents_own_accounts_and_passwords_that_clients_would_read_otherwise_are_refused() {
        let check = |account: &str, password: &str| {
            let (account, password) = (account.to_owned(), Secret::new(password));
            NewPassword { account, password, keep_until: None, now: 0 }.check().is_ok()
        };
        assert!(check("app", "it's\\fine$1"));
        assert!(!check("regent_m1", "long enough") && !check("", "long-enough"));
        assert!(!check("app", "short") && !check("app", "with space") && !check("app", "gr\u{fc}n-und-lang"));
    }

    #[test]
    fn a_password_is_hashed_as_the_server_does() {
        assert_eq!(native_hash("new"), "*6FE2B845E049CDA9EFED8CFAF265CD29622FD852");
    }
}
