//! Identifiers and counters. Each has its own type, so that a term cannot be mistaken for an epoch.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A member: one agent and, unless it is a witness, its database server. Unique for the life of the cluster; follows the
/// Raft directory, never the pod name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MemberId(pub u64);

/// Counter of appointments; the fencing token everywhere. Zero means that nobody was ever appointed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Epoch(pub u64);

/// Order of a coordinator: the Raft term in which it was elected, and a counter within that term. A member obeys no order
/// with an older ballot than the newest that it answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ballot {
    /// Raft term of the coordinator.
    pub term: u64,
    /// Attempt within the term.
    pub attempt: u64,
}

/// Incarnation of a supervisor: drawn at random at each of its starts. A renewal under another nonce waits out the old grant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Nonce(pub u64);

/// The kind of database server of a cluster; one for all its members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EngineKind {
    /// MySQL; versions: [`crate::versions`].
    Mysql,
    /// MariaDB.
    Mariadb,
    /// PostgreSQL.
    Postgres,
}

/// The text names no engine.
#[derive(Debug, thiserror::Error)]
#[error("unknown engine '{0}': use mysql, mariadb or postgres")]
pub struct UnknownEngine(String);

// === impl MemberId ===

impl MemberId {
    /// The server outside of the cluster, while the cluster stands by for one: as a primary it has this id, and is no member.
    pub const OUTSIDE: Self = Self(0);

    /// Whether this is no member's.
    #[must_use]
    pub fn is_outside(self) -> bool {
        self == Self::OUTSIDE
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "m{}", self.0)
    }
}

// === impl Epoch ===

impl Epoch {
    /// The epoch of the next appointment.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "e{}", self.0)
    }
}

// === impl Ballot ===

impl Ballot {
    /// The first ballot of a term.
    #[must_use]
    pub fn first(term: u64) -> Self {
        Self { term, attempt: 1 }
    }

    /// The next ballot of the same coordinator.
    #[must_use]
    pub fn next(self) -> Self {
        Self { term: self.term, attempt: self.attempt + 1 }
    }
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "t{}.{}", self.term, self.attempt)
    }
}

// === impl EngineKind ===

impl EngineKind {
    /// All engines, in the order in which tests and demos take them.
    pub const ALL: [Self; 3] = [Self::Mysql, Self::Mariadb, Self::Postgres];

    /// The word used in settings, metrics and reports.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Mysql => "mysql",
            Self::Mariadb => "mariadb",
            Self::Postgres => "postgres",
        }
    }
}

impl fmt::Display for EngineKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for EngineKind {
    type Err = UnknownEngine;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "mysql" => Ok(Self::Mysql),
            "mariadb" => Ok(Self::Mariadb),
            "postgres" | "postgresql" => Ok(Self::Postgres),
            other => Err(UnknownEngine(other.to_owned())),
        }
    }
}
