//! Online rotation of Regent's own passwords.

use std::time::Duration;

use async_trait::async_trait;

use regent_core::EngineKind;

use crate::config::{Config, MYSQL_PASSWORD_MAX, Secret};
use crate::error::EngineError;

/// The accounts of a running server, as far as the configuration has their passwords. Every call may be repeated.
#[async_trait]
pub trait Passwords: Send + Sync {
    /// Of the agents' own account and of the members', as they are in use.
    fn own(&self) -> [&Secret; 2];

    /// Gives both kinds of accounts new passwords, on the serving primary; replicas hear of it by their streams. Connections live on.
    ///
    /// # Errors
    /// The server did not take it, or it is not known whether it did.
    async fn change(&self, to: [&str; 2], deadline: Duration) -> Result<(), EngineError>;

    /// Whether the local server takes this password from its agent by now.
    ///
    /// # Errors
    /// It does not answer.
    async fn takes(&self, admin: &str, deadline: Duration) -> Result<bool, EngineError>;

    /// Whether the old passwords stay good beside the new ones until [`Passwords::forget`].
    fn keeps_old(&self) -> bool {
        false
    }

    /// From here on the new ones alone are good; on the serving primary.
    ///
    /// # Errors
    /// As [`Passwords::change`].
    async fn forget(&self, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }
}

/// Whether the members' accounts can have this password.
///
/// # Errors
/// In words: MySQL's replicas take no longer ones.
pub fn check_member(engine: EngineKind, password: &str) -> Result<(), String> {
    if engine != EngineKind::Mysql || password.chars().count() <= MYSQL_PASSWORD_MAX {
        return Ok(());
    }
    Err(format!("the new replication password is longer than the {MYSQL_PASSWORD_MAX} characters that MySQL replicas accept"))
}

pub(crate) fn own(config: &Config) -> [&Secret; 2] {
    [&config.admin_password, &config.replication_password]
}
