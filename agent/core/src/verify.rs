//! Consistency checks of a replica against its primary. They compare rows, not positions.
//!
//! ```text
//!   [ Pass ] ── Rows after a key? ──► primary        count and hash, then the position behind them
//!            ── applied that? ──► own server
//!            ── the same range? ──► own server       equal: proven, next range
//!            ── the same range? ──► primary          changed: compare anew; unchanged, again and again: a difference
//!            ── the same range? ──► other replicas   who is wrong
//! ```
//!
//! They need no lock, shared snapshot or pause in replication. The replica is read between two reads of the primary. If those are
//! equal, nothing was written in between, and the replica must match. Only a value that changes and changes back between the
//! reads could mislead the check. It would have to do so in [`ROUNDS`] randomly timed pairs of reads, each of which it misses
//! three times out of four.

mod budget;
mod pass;
mod verdict;

#[cfg(test)]
mod tests;

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use budget::Budget;
pub use pass::{Ask, Pass, Place, Told, Unproven};
pub use verdict::{Verdict, judge, may_leave};

/// Pairs of looks at an unchanged range that must all show the same difference.
pub const ROUNDS: u32 = 16;

/// A table; ordered by the bytes of its names, on every server alike.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Table {
    /// The database (PostgreSQL); empty elsewhere.
    #[serde(default)]
    pub database: String,
    /// The schema; the database where both are one.
    pub schema: String,
    /// The table.
    pub name: String,
}

/// Where a row stands in the order in which a table is walked, as its engine writes it.
pub type Key = Vec<String>;

/// Rows of one table that follow each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Piece {
    /// Of which table.
    pub table: Table,
    /// They come after this key; from the first on where there is none.
    pub after: Option<Key>,
    /// Up to which.
    pub until: Until,
}

/// The end of a [`Piece`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Until {
    /// So many rows at most, none behind the key `end`. Without one: to the end of the table if there are no more.
    Rows {
        /// At most.
        most: u64,
        /// The last key that counts.
        end: Option<Key>,
    },
    /// Up to this key, inclusive.
    Key(Key),
    /// To the end of the table.
    End,
}

/// What a server shows of a piece.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Seen {
    /// Rows.
    Rows {
        /// How many.
        rows: u64,
        /// Hash of all that is in them.
        digest: String,
    },
    /// There is no such table, or it lacks a column.
    Gone,
    /// The server says that the table is damaged.
    Damaged,
}

/// One look at a piece.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Look {
    /// What it shows.
    pub seen: Seen,
    /// The last key of the piece; `None`: to the end of the table.
    pub until: Option<Key>,
    /// The last key of the table now, where it was asked for.
    pub end: Option<Key>,
    /// A position that contains all that the look shows, as its engine writes it.
    pub position: String,
    /// How long the server took, µs; 0: the caller measures it.
    #[serde(default)]
    pub took_us: u64,
    /// How much of that went into reading the rows, µs: a larger piece costs more of it, and no more of the rest.
    #[serde(default)]
    pub read_us: u64,
    /// Version of the digest. Digests of two versions cannot be compared.
    #[serde(default)]
    pub digest_version: u8,
}

/// Some tables of a server, in their order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tables {
    /// The next ones.
    pub tables: Vec<Table>,
    /// How many there are from there on, these included.
    pub left: u64,
    /// The server's version: another one may write the same value in another way.
    #[serde(default)]
    pub version: String,
}

/// What agents ask each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    /// The tables after this one.
    Tables(Option<Table>),
    /// What the server shows of a piece.
    Look {
        /// Which.
        piece: Piece,
        /// All that its log holds must be visible first: a replica may show a commit that its primary does not show yet.
        #[serde(default)]
        settled: bool,
        /// It must have applied this first; a primary is asked without.
        #[serde(default)]
        reach: Option<String>,
        /// The asker's [`Look::digest_version`].
        #[serde(default)]
        digest_version: u8,
    },
    /// Begin a pass now.
    Begin,
}

/// The answer to a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// To `Tables`.
    Tables(Tables),
    /// To `Look`.
    Look(Look),
    /// To `Begin`.
    Begun,
    /// The piece takes too long: ask for fewer rows.
    TooLong,
    /// The server has done its share for the moment.
    Later {
        /// Ask again after so long, ms.
        ms: u64,
    },
    /// Not now: why, for people.
    Not(String),
    /// This table cannot be compared: why, for people.
    Cannot(String),
}

/// How a member's data stand against the primary's, for people and programs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct VerifyView {
    /// End of the last whole pass that found no difference, ms since 1970; `None`: never proven.
    #[serde(default)]
    pub proven_at_ms: Option<u64>,
    /// How far the present pass is, 0..=1; `None` between two passes.
    #[serde(default)]
    pub progress: Option<f64>,
    /// The table that it is at.
    #[serde(default)]
    pub table: Option<String>,
    /// Tables that differ, with what follows from it.
    #[serde(default)]
    pub differences: Vec<Difference>,
    /// Tables that could not be compared in the last pass, or in the present one: the first few.
    #[serde(default)]
    pub unproven: Vec<Unproven>,
    /// Why nothing is compared at the moment; empty else.
    #[serde(default)]
    pub waits: String,
}

/// A table that differs from the primary's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    /// Its name.
    pub table: String,
    /// When it was found, ms since 1970.
    pub at_ms: u64,
    /// What is done, or why nothing is, and the remedy.
    pub then: String,
    /// Whether it is this member's rows that are wrong: another replica shows what the primary shows.
    #[serde(default)]
    pub wrong: bool,
}

// === impl Table ===

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.database.is_empty() {
            write!(f, "{}.", self.database)?;
        }
        write!(f, "{}.{}", self.schema, self.name)
    }
}

// === impl Look ===

impl Look {
    /// A look at a whole table, as far as nothing else is said.
    #[must_use]
    pub fn new(seen: Seen) -> Self {
        Self { seen, until: None, end: None, position: String::new(), took_us: 0, read_us: 0, digest_version: 0 }
    }

    /// How long the server took.
    #[must_use]
    pub fn took(&self) -> Duration {
        Duration::from_micros(self.took_us)
    }

    /// How long it read rows.
    #[must_use]
    pub fn read(&self) -> Duration {
        Duration::from_micros(self.read_us)
    }
}

// === impl VerifyView ===

impl VerifyView {
    /// What a person must know of a difference; empty where there is none.
    #[must_use]
    pub fn trouble(&self) -> String {
        let words = |found: &Difference| {
            crate::Reason::DataMismatch.tag(format!("{} differs from the primary's: {}", found.table, found.then))
        };
        self.differences.first().map(words).unwrap_or_default()
    }

    /// A table in which the member's rows are known to be wrong.
    #[must_use]
    pub fn wrong_table(&self) -> Option<&str> {
        self.differences.iter().find(|found| found.wrong).map(|found| found.table.as_str())
    }
}
