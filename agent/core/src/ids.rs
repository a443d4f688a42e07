//! Identifiers and counters. Each has its own type, so that a term cannot be mistaken for an epoch.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Identifies a member: one agent and, unless it is a witness, its database server. An ID is never reused in a cluster. It
/// belongs to the Raft directory, not to the pod name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MemberId(pub u64);

/// Counts promotions, and is the fencing token. Zero means that there has never been a primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Epoch(pub u64);

/// Sequences the coordinators' orders. A member refuses an order whose ballot is older than the newest that it has answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ballot {
    /// Raft term of the coordinator.
    pub term: u64,
    /// Attempt within the term.
    pub attempt: u64,
}

/// A random ID for one run of a supervisor. A lease request with a different nonce must wait until the old lease expires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Nonce(pub u64);

/// The database engine, which is the same on all members. [`crate::versions`] lists the supported versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EngineKind {
    Mysql,
    Mariadb,
    Postgres,
}

#[derive(Debug, thiserror::Error)]
#[error("unknown engine '{0}': use mysql, mariadb or postgres")]
pub struct UnknownEngine(String);

impl MemberId {
    /// The ID of a standby cluster's source server, which acts as its primary but is not a member.
    pub const SOURCE: Self = Self(0);

    #[must_use]
    pub fn is_source(self) -> bool {
        self == Self::SOURCE
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "m{}", self.0)
    }
}

impl Epoch {
    /// The epoch of the next promotion.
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

impl EngineKind {
    /// All engines, in the order in which tests and demos take them.
    pub const ALL: [Self; 3] = [Self::Mysql, Self::Mariadb, Self::Postgres];

    /// The name used in settings, metrics and reports.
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
