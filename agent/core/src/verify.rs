//! Consistency checks of a replica against its primary. They compare rows, not positions.
//!
//! ```text
//!   [ Pass ] ── read rows after a key ──► primary            count and hash, then a position that contains the rows
//!            ── await that position ──► local server
//!            ── read the same range ──► local server         equal: verified, next range
//!            ── read the same range ──► primary              changed: compare again; repeatedly unchanged: a mismatch
//!            ── read the same range ──► other replicas       decides which side is wrong
//! ```
//!
//! The checks need no lock, shared snapshot or pause in replication. The replica is read between two reads of the primary. If the
//! primary's two reads are equal, nothing was written in between, and the replica must match. Only a value that changes and
//! changes back between the reads could cause a false mismatch. That would have to happen in [`ROUNDS`] randomly timed pairs of
//! reads, with a chance of one in four each time.

mod budget;
mod pass;
mod verdict;

#[cfg(test)]
mod tests;

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use crate::compat::names::verify::*;
pub use budget::Budget;
pub use pass::{Pass, PassCursor, PassStep, StepResult, UnverifiedTable};
pub use verdict::{Verdict, arbitrate, can_reclone};

/// How many pairs of reads of an unchanged range must show the same mismatch.
pub const ROUNDS: u32 = 16;

/// A table name. Ordered bytewise, so that all servers agree.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Table {
    /// The database (PostgreSQL); empty elsewhere.
    #[serde(default)]
    pub database: String,
    /// The schema (PostgreSQL) or the database (MySQL, MariaDB).
    pub schema: String,
    pub name: String,
}

/// A row's key in the table's scan order, in the engine's text form.
pub type Key = Vec<String>;

/// A range of consecutive rows of one table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableChunk {
    pub table: Table,
    /// The exclusive lower bound. `None`: from the first row.
    pub after: Option<Key>,
    pub until: ChunkEnd,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChunkEnd {
    /// A limited number of rows, none beyond `end`. Without `end`, the chunk extends to the end of the table if no more rows
    /// follow.
    Rows {
        /// The row limit.
        most: u64,
        /// The inclusive upper bound.
        end: Option<Key>,
    },
    /// Up to this key, inclusive.
    Key(Key),
    /// To the end of the table.
    End,
}

/// A summary of a chunk's content on one server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChunkDigest {
    Rows {
        rows: u64,
        /// Hash of the rows' content.
        digest: String,
    },
    /// There is no such table, or it lacks a column.
    Gone,
    /// The server reports that the table is corrupt.
    Damaged,
}

/// The result of reading a chunk once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkRead {
    /// The chunk's digest.
    pub seen: ChunkDigest,
    /// The last key of the chunk. `None`: the end of the table.
    pub until: Option<Key>,
    /// The table's current last key, if requested.
    pub end: Option<Key>,
    /// A position that contains every write visible to this read, in the engine's text form.
    pub position: String,
    /// How long the server took, in µs. If the engine reports 0, the responding agent fills in the time that it measured.
    #[serde(default)]
    pub took_us: u64,
    /// The part of `took_us` spent reading rows. Only this part grows with the chunk size.
    #[serde(default)]
    pub read_us: u64,
    /// Version of the digest. Digests of two versions cannot be compared.
    #[serde(default)]
    pub digest_version: u8,
}

/// One page of a server's sorted table list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tables {
    pub tables: Vec<Table>,
    /// The number of remaining tables, including this page.
    pub left: u64,
    /// The server version. Different versions may format the same value differently.
    #[serde(default)]
    pub version: String,
}

/// A consistency check request between agents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VerifyRequest {
    /// Lists the tables after this one.
    Tables(Option<Table>),
    /// Reads the digest of a chunk.
    Look {
        /// The chunk to read.
        piece: TableChunk,
        /// Wait until every logged commit is visible. A commit may be visible on a replica before it is on the primary.
        #[serde(default)]
        settled: bool,
        /// The position that a replica must have applied first. `None` for a primary.
        #[serde(default)]
        reach: Option<String>,
        /// The requester's [`ChunkRead::digest_version`].
        #[serde(default)]
        digest_version: u8,
    },
    /// Start a full check of all tables now.
    Begin,
}

/// The reply to a [`VerifyRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    Tables(Tables),
    /// The result of reading a chunk.
    Look(ChunkRead),
    /// The full check has started.
    Begun,
    /// The read takes too long: request fewer rows.
    TooLong,
    /// The server has used up its time budget for now.
    Later {
        /// The retry delay.
        ms: u64,
    },
    /// Temporarily unavailable, with the reason.
    Not(String),
    /// This table cannot be compared, with the reason.
    Cannot(String),
}

/// The consistency check status of a member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct VerifyView {
    /// Unix time at which the last complete pass without a mismatch ended. `None`: never verified.
    #[serde(default)]
    pub proven_at_ms: Option<u64>,
    /// Progress of the current pass, 0..=1. `None` between passes.
    #[serde(default)]
    pub progress: Option<f64>,
    /// The table being compared.
    #[serde(default)]
    pub table: Option<String>,
    /// Tables that differ, with the action taken.
    #[serde(default)]
    pub differences: Vec<Difference>,
    /// The first few tables that could not be compared in the last or current pass.
    #[serde(default)]
    pub unproven: Vec<UnverifiedTable>,
    /// Why the check is waiting, or empty.
    #[serde(default)]
    pub waits: String,
}

/// A table that differs from the primary's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    pub table: String,
    /// Unix time of detection.
    pub at_ms: u64,
    /// The action taken, or why none is, and the remedy.
    pub then: String,
    /// Whether this member's rows are the wrong ones, because another replica matches the primary.
    #[serde(default)]
    pub wrong: bool,
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.database.is_empty() {
            write!(f, "{}.", self.database)?;
        }
        write!(f, "{}.{}", self.schema, self.name)
    }
}

impl ChunkRead {
    /// A read of a whole table, with defaults for the other fields.
    #[must_use]
    pub fn new(seen: ChunkDigest) -> Self {
        Self { seen, until: None, end: None, position: String::new(), took_us: 0, read_us: 0, digest_version: 0 }
    }

    /// How long the server took.
    #[must_use]
    pub fn took(&self) -> Duration {
        Duration::from_micros(self.took_us)
    }

    /// The time spent reading rows.
    #[must_use]
    pub fn read(&self) -> Duration {
        Duration::from_micros(self.read_us)
    }
}

impl VerifyView {
    /// The warning about the first mismatch, or empty.
    #[must_use]
    pub fn warning(&self) -> String {
        let describe = |found: &Difference| {
            crate::Reason::DataMismatch.tag(format!(
                "{} {}: {}",
                crate::Reason::escape(&found.table),
                crate::compat::DATA_MISMATCH,
                found.then
            ))
        };
        self.differences.first().map(describe).unwrap_or_default()
    }

    /// A table in which the member's rows are known to be wrong.
    #[must_use]
    pub fn wrong_table(&self) -> Option<&str> {
        self.differences.iter().find(|found| found.wrong).map(|found| found.table.as_str())
    }
}
