//! The database server's own counters. They are exported as `regent_*` metrics, so no separate exporter is needed.

/// Figures of one server, as it told them last. What it does not tell is `None`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Counts {
    /// Sessions of clients, and how many there may be.
    pub connections: Option<u64>,
    /// See [`Counts::connections`].
    pub connections_max: Option<u64>,
    /// Transactions that have ended since the server's start.
    pub transactions: Option<u64>,
    /// Age of the oldest transaction that is open, seconds; 0 without one.
    pub oldest_transaction_s: Option<f64>,
    /// How long the longest statement has run that runs now, seconds; 0 without one.
    pub longest_statement_s: Option<f64>,
    /// Sessions that wait for a lock.
    pub waiting: Option<u64>,
    /// Pages that were found in the server's cache since its start, and pages that were not.
    pub cache_hits: Option<u64>,
    /// See [`Counts::cache_hits`].
    pub cache_misses: Option<u64>,
    /// Temporary files or tables that were written to disk since the server's start.
    pub temporary: Option<u64>,
    /// PostgreSQL: how many transactions ago the oldest row was frozen; at 2^31 nothing is written any more.
    pub id_age: Option<u64>,
    /// Databases, and what each takes on disk, bytes.
    pub databases: Vec<(String, u64)>,
}
