//! Table checksums for consistency checks between servers.
//!
//! ```text
//!   piece (table, after a key, so many rows) ──► one SELECT ──► count, hash, last key; then the position
//! ```
//!
//! PostgreSQL's reader is in that engine's module. Readers use separate sessions without locks, and each statement also has a
//! server-side limit. Rows are read by a read-only account, because a user can make a query on a table call a function.

mod account;
mod family;
mod mariadb;
mod mysql;

use std::time::Duration;

use async_trait::async_trait;
pub(crate) use mariadb::Mariadb;
pub(crate) use mysql::Mysql;
use regent_core::verify::{Look, Piece, Table, Tables};

use crate::error::{EngineError, Fault};

/// The read-only account. It logs in from the local host only, with the agent's password.
pub(crate) const ACCOUNT: &str = "regent_check";

/// Longest statement that looks at rows, in the server.
pub(crate) const STATEMENT: Duration = Duration::from_secs(1);

/// Between two questions whether something has happened.
pub(crate) const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// The error of a replica whose login as [`ACCOUNT`] was `refused`.
pub(crate) fn waits_for_account(refused: &EngineError) -> EngineError {
    let why =
        format!("waiting for the primary to create the account {ACCOUNT}, which an older agent does not do: {}", refused.detail);
    EngineError::new(refused.doing, Fault::Refused, why)
}

pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Reads the contents of the local server.
#[async_trait]
pub trait Contents: Send + Sync {
    /// The next tables after one, `most` of them, in the order of [`Table`]; with all that could be compared.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`].
    async fn tables(&self, after: Option<&Table>, most: usize, deadline: Duration) -> Result<Tables, EngineError>;

    /// What the server shows of a piece.
    ///
    /// # Errors
    /// [`crate::Fault::Timeout`]: it takes too long, ask for fewer rows. [`crate::Fault::Server`]: this table cannot be compared.
    async fn look(&self, piece: &Piece, deadline: Duration) -> Result<Look, EngineError>;

    /// Whether a replica shows all that this position of its primary's contains.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`].
    async fn has_applied(&self, position: &str, deadline: Duration) -> Result<bool, EngineError>;

    /// Returns when this primary shows every commit that was in its log when it was called: replicas may show them before, while it
    /// waits for their acknowledgement.
    ///
    /// # Errors
    /// [`crate::Fault::Timeout`]: commits wait still.
    async fn settle(&self, deadline: Duration) -> Result<(), EngineError>;

    /// See [`Look::digest_version`].
    fn digest_version(&self) -> u8 {
        0
    }

    /// Ends the kept connection if it stands idle: a server that shuts down waits for it.
    fn disconnect(&self);
}
