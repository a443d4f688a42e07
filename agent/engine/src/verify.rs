//! Table checksums for consistency checks between servers.
//!
//! ```text
//!   chunk (table, start key, row limit) ──► one SELECT ──► count, hash, last key; then the position
//! ```
//!
//! PostgreSQL's reader is in that engine's module. Readers use separate sessions without locks, and each statement also has a
//! server-side timeout. A read-only account reads the rows, because a query on a user's table can run that user's functions.

pub(crate) mod account;
mod mariadb;
mod mysql;
mod mysql_family;
mod rebuilds;

use std::time::Duration;

use async_trait::async_trait;
pub(crate) use mariadb::Mariadb;
pub(crate) use mysql::Mysql;
use regent_core::verify::{ChunkRead, Table, TableChunk, Tables};

use crate::error::{EngineError, Fault};

/// The read-only account. It logs in from the local host only, with the agent's password.
pub(crate) const ACCOUNT: &str = "regent_check";

/// The server-side limit for a statement that reads rows.
pub(crate) const STATEMENT_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Turns a replica's `refused` login as [`ACCOUNT`] into an error which says that the primary has yet to create the account.
pub(crate) fn missing_account_error(refused: &EngineError) -> EngineError {
    let reason =
        format!("waiting for the primary to create the account {ACCOUNT}, which an older agent does not do: {}", refused.detail);
    EngineError::new(refused.doing, Fault::Refused, reason)
}

pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Reads and checksums the tables of the local server.
#[regent_compat::released_names]
#[async_trait]
pub trait Contents: Send + Sync {
    /// Lists up to `limit` tables that follow `after` in the order of [`Table`]. The list may include tables that turn out not to
    /// be comparable.
    async fn tables(&self, after: Option<&Table>, limit: usize, deadline: Duration) -> Result<Tables, EngineError>;

    /// Computes the checksum of a chunk of rows.
    ///
    /// # Errors
    /// [`crate::Fault::Timeout`]: it takes too long, ask for fewer rows. [`crate::Fault::Server`]: this table cannot be compared.
    #[released_as(look)]
    async fn checksum_chunk(&self, chunk: &TableChunk, deadline: Duration) -> Result<ChunkRead, EngineError>;

    /// Whether all transactions up to the primary's `position` are visible on this replica.
    async fn has_applied(&self, position: &str, deadline: Duration) -> Result<bool, EngineError>;

    /// Waits until every commit logged before the call is visible on this primary. Replicas may show a commit earlier, while the
    /// primary waits for their acknowledgement.
    ///
    /// # Errors
    /// [`crate::Fault::Timeout`]: commits are still waiting.
    #[released_as(settle)]
    async fn wait_commits_visible(&self, deadline: Duration) -> Result<(), EngineError>;

    /// The tables that `ALTER TABLE` has rebuilt since the previous call. MySQL and MariaDB replicate DDL as text, so each member
    /// computes its own values for a new column.
    async fn rebuilt_tables(&self, _deadline: Duration) -> Result<Vec<Table>, EngineError> {
        Ok(Vec::new())
    }

    /// See [`ChunkRead::digest_version`].
    fn digest_version(&self) -> u8 {
        0
    }

    /// Closes the persistent connection if it is idle, because a server shutdown would wait for it.
    fn disconnect(&self);
}
