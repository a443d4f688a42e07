//! Samples what the applications' sessions are doing. It needs no extension and changes no setting.

mod redact;

use std::time::Duration;

use async_trait::async_trait;
pub use redact::Statement;
use serde::Serialize;

use crate::EngineError;

/// A sample has at most this many sessions.
pub(crate) const SESSIONS_MAX: usize = 1000;
/// At most this many unused indexes are listed.
pub(crate) const INDEXES_MAX: usize = 100;
/// A statement that has run this long is slow.
pub const SLOW_MS: u64 = 1000;

/// Reads the server's activity over connections that nothing else uses. The server itself cancels each query after a second.
#[async_trait]
pub trait Profiler: Send + Sync {
    /// The active sessions and the counters at this instant.
    async fn sample(&self, deadline: Duration) -> Result<Sample, EngineError>;

    /// The sessions that block `waiting`, which must not be empty. This locks the server's lock table, so call it sparingly.
    async fn blockers(&self, waiting: &[u64], deadline: Duration) -> Result<Vec<Blocker>, EngineError>;

    /// Non-unique indexes that this server has not read.
    async fn unused_indexes(&self, deadline: Duration) -> Result<UnusedIndexes, EngineError>;
}

/// The server at one instant.
#[derive(Debug, Default)]
pub struct Sample {
    /// The applications' sessions that run a statement, the longest first.
    pub sessions: Vec<Session>,
    /// Transactions (PostgreSQL) or statements so far, including Regent's.
    pub operations: u64,
    /// Rollbacks so far. They stand in for errors, which cause rollbacks and which no engine counts by default.
    pub rollbacks: u64,
}

/// A client's session.
#[derive(Clone, Debug, Serialize)]
pub struct Session {
    /// The process or connection ID.
    pub id: u64,
    pub user: String,
    /// The current database.
    pub database: String,
    /// Empty if the server does not show it.
    pub statement: Statement,
    /// A lower bound on how long the statement has been running.
    pub elapsed_ms: u64,
    /// The wait category that `state` belongs to.
    pub wait: Wait,
    /// The wait event or thread state, as the server names it.
    pub state: String,
}

/// What an active session spends its time on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Wait {
    /// The server reports no wait. On MySQL and MariaDB this includes reads from disk.
    Running,
    /// Data files.
    Io,
    /// Another session's lock.
    Lock,
    /// The flush of the WAL or binlog, or a synchronous replica.
    Commit,
    /// The network or the client.
    Client,
    /// Latches, sleeps and all else.
    Other,
}

/// A session that holds a lock, or is ahead in the queue for it.
#[derive(Debug)]
pub struct Blocker {
    /// The ID of the blocked session.
    pub blocks: u64,
    /// The blocking session, which may be idle.
    pub session: Session,
}

/// The result of a search for unused indexes.
#[derive(Debug, Default, Serialize)]
pub struct UnusedIndexes {
    /// The largest first.
    pub indexes: Vec<Index>,
    /// Why the list may be incomplete.
    pub incomplete: Option<String>,
}

#[derive(Debug, Serialize)]
pub struct Index {
    pub database: String,
    /// The indexed table, schema-qualified on PostgreSQL.
    pub table: String,
    pub name: String,
    /// Its size according to the optimizer's statistics.
    pub bytes: Option<u64>,
}
