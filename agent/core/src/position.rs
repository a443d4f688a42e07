//! How much history a server holds, and whether one server's history contains another's.
//!
//! PostgreSQL: the WAL position with its timeline and that timeline's history. MySQL: a GTID set. MariaDB: the newest
//! number per (domain, server). Positions on different histories are not comparable: `contains` is false both ways.

mod lsn;
mod mariadb;
mod mysql;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use lsn::{Lsn, WalPosition};
pub use mariadb::MariadbGtids;
pub use mysql::GtidSet;

use crate::ids::EngineKind;

/// How much history a server holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Position {
    /// Received and executed transactions.
    Mysql(GtidSet),
    /// `gtid_binlog_state`, with everything received applied.
    Mariadb(MariadbGtids),
    /// Received or replayed WAL, whichever is further.
    Postgres(WalPosition),
}

/// A position could not be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("'{text}' is not a valid {what}")]
pub struct PositionError {
    /// The expected kind of position.
    pub what: &'static str,
    pub text: String,
}

impl Position {
    /// The position of a server that holds nothing.
    #[must_use]
    pub fn empty(engine: EngineKind) -> Self {
        match engine {
            EngineKind::Mysql => Self::Mysql(GtidSet::default()),
            EngineKind::Mariadb => Self::Mariadb(MariadbGtids::default()),
            EngineKind::Postgres => Self::Postgres(WalPosition::default()),
        }
    }

    /// Whether a server at `self` has everything that a server at `other` has. False between engines.
    #[must_use]
    pub fn contains(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Mysql(left), Self::Mysql(right)) => left.contains(right),
            (Self::Mariadb(left), Self::Mariadb(right)) => left.contains(right),
            (Self::Postgres(left), Self::Postgres(right)) => left.contains(right),
            _ => false,
        }
    }

    /// Number of transactions (MySQL, MariaDB) or bytes (PostgreSQL) that `other` has beyond `self`. `None` if PostgreSQL
    /// histories have diverged, or the engines differ. Meant for measuring lag and data loss.
    #[must_use]
    pub fn missing_from(&self, other: &Self) -> Option<u64> {
        match (self, other) {
            (Self::Mysql(left), Self::Mysql(right)) => Some(right.count_missing_in(left)),
            (Self::Mariadb(left), Self::Mariadb(right)) => Some(right.count_missing_in(left)),
            (Self::Postgres(left), Self::Postgres(right)) => {
                left.same_history(right).then(|| right.lsn.0.saturating_sub(left.lsn.0))
            }
            _ => None,
        }
    }

    /// The transaction count or the LSN, as one number. Used for graphs, and to rank candidates whose positions are comparable.
    #[must_use]
    pub fn amount(&self) -> u64 {
        match self {
            Self::Mysql(set) => set.count(),
            Self::Mariadb(gtids) => gtids.amount(),
            Self::Postgres(wal) => wal.lsn.0,
        }
    }

    /// PostgreSQL: the timeline that it is on. Other engines have none.
    #[must_use]
    pub fn timeline(&self) -> Option<u32> {
        if let Self::Postgres(wal) = self { Some(wal.timeline) } else { None }
    }

    /// Whether nothing was ever written.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.amount() == 0
    }

    /// Keeps only the transactions that are in `baseline` or were written by one of the servers in `origins`. The rest are
    /// errant. The cluster never acknowledged them, so they are reported, but a new primary need not have them.
    #[must_use]
    pub fn without_errant(&self, baseline: &Self, origins: &[String]) -> Self {
        match (self, baseline) {
            (Self::Mysql(set), Self::Mysql(baseline)) => Self::Mysql(set.without_errant(baseline, origins)),
            (Self::Mariadb(gtids), Self::Mariadb(baseline)) => Self::Mariadb(gtids.without_errant(baseline, origins)),
            _ => self.clone(),
        }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mysql(set) => set.fmt(f),
            Self::Mariadb(gtids) => gtids.fmt(f),
            Self::Postgres(wal) => wal.fmt(f),
        }
    }
}
