//! Online rotation of Regent's own passwords.

use std::time::Duration;

use async_trait::async_trait;

use regent_core::EngineKind;

use crate::config::{Config, MYSQL_PASSWORD_MAX, Secret};
use crate::error::EngineError;

/// Changes the passwords of Regent's accounts on a running server. Every call is idempotent.
#[regent_compat::released_names]
#[async_trait]
pub trait Passwords: Send + Sync {
    /// The admin and replication passwords currently in use.
    #[released_as(own)]
    fn current_passwords(&self) -> [&Secret; 2];

    /// Sets the admin and replication passwords on the primary. The change replicates, and open connections are unaffected.
    ///
    /// # Errors
    /// The server rejected the change, or the outcome is unknown.
    #[released_as(change)]
    async fn change_passwords(&self, to: [&str; 2], deadline: Duration) -> Result<(), EngineError>;

    /// Whether the local server accepts this admin password yet.
    #[released_as(takes)]
    async fn accepts_admin_password(&self, admin: &str, deadline: Duration) -> Result<bool, EngineError>;

    /// Whether the old passwords remain valid alongside the new ones until [`Passwords::forget`].
    fn keeps_old(&self) -> bool {
        false
    }

    /// Discards the old passwords. Runs on the primary.
    ///
    /// # Errors
    /// As [`Passwords::change_passwords`].
    async fn forget(&self, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }
}

/// Validates a new replication password.
///
/// # Errors
/// It is longer than MySQL replicas accept.
pub fn check_replication_password(engine: EngineKind, password: &str) -> Result<(), String> {
    if engine != EngineKind::Mysql || password.chars().count() <= MYSQL_PASSWORD_MAX {
        return Ok(());
    }
    Err(format!("the new replication password is longer than the {MYSQL_PASSWORD_MAX} characters that MySQL replicas accept"))
}

pub(crate) fn current(config: &Config) -> [&Secret; 2] {
    [&config.admin_password, &config.replication_password]
}
