//! The database server's own counters. They are exported as `regent_*` metrics, so no separate exporter is needed.

pub use crate::compat::names::counts::*;
/// The counters that a server last reported. A field is `None` if the server does not provide it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ServerCounters {
    /// Client sessions.
    pub connections: Option<u64>,
    pub connections_max: Option<u64>,
    /// Transactions that have ended since the server's start.
    pub transactions: Option<u64>,
    /// Age of the oldest open transaction, or 0 if there is none.
    pub oldest_transaction_s: Option<f64>,
    /// Duration of the longest running statement, or 0 if there is none.
    pub longest_statement_s: Option<f64>,
    /// Sessions that wait for a lock.
    pub waiting: Option<u64>,
    /// Page reads served from the server's cache since its start.
    pub cache_hits: Option<u64>,
    pub cache_misses: Option<u64>,
    /// Temporary files or tables that were written to disk since the server's start.
    pub temporary: Option<u64>,
    /// PostgreSQL: the transaction ID age. Writes stop at 2^31 (wraparound).
    pub id_age: Option<u64>,
    /// Each database with its size on disk, in bytes.
    pub databases: Vec<(String, u64)>,
}
