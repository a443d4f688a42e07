//! What each archived transaction has changed: tables, kinds of change and numbers of rows, but no values.
//!
//! The readers keep one event or record at a time, so their memory does not depend on the size of a transaction.

pub(crate) mod binlog;
mod rows;
pub(crate) mod source;
pub(crate) mod wal;

use jiff::Timestamp;
use regent_core::position::Position;
use regent_core::verify::Table;
use serde::Serialize;
pub use wal::RelationNames;

use crate::binlog::Gtid;

/// A transaction's further changes are left out.
const MAX_CHANGES: usize = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ChangeKind {
    Insert,
    Update,
    Delete,
    Ddl,
}

/// One statement, or all row changes of one kind in one table.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    pub kind: ChangeKind,
    /// For a statement of MySQL or MariaDB, it has only the default database.
    pub table: Table,
    pub rows: u64,
    /// Without literals. PostgreSQL logs no statements, so there it describes the effect.
    pub statement: String,
}

/// A committed transaction.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Transaction {
    pub at: Timestamp,
    pub changes: Vec<Change>,
    commit: Commit,
}

#[derive(Clone, Debug)]
enum Commit {
    Gtid(Gtid),
    /// The start of the commit record. A transaction ID would be ambiguous after a wraparound.
    Lsn(u64),
}

impl Transaction {
    /// The argument of `--before` that restores everything up to this transaction.
    #[must_use]
    pub fn target(&self) -> String {
        match &self.commit {
            Commit::Gtid(gtid) => gtid.to_string(),
            Commit::Lsn(lsn) => format!("{:X}/{:08X}", lsn >> 32, lsn & 0xffff_ffff),
        }
    }

    #[must_use]
    pub fn is_in(&self, position: &Position) -> bool {
        match (&self.commit, position) {
            (Commit::Lsn(lsn), Position::Postgres(wal)) => *lsn < wal.lsn.0,
            (Commit::Lsn(_), _) => false,
            (Commit::Gtid(gtid), position) => gtid.is_in(position),
        }
    }

    fn add_rows(&mut self, kind: ChangeKind, table: &Table, rows: u64) {
        match self.changes.iter().rposition(|change| change.kind == kind && change.table == *table) {
            Some(known) => self.changes[known].rows += rows,
            None => self.add(Change { kind, table: table.clone(), rows, statement: String::new() }),
        }
    }

    fn add_statement(&mut self, table: Table, statement: String) {
        self.add(Change { kind: ChangeKind::Ddl, table, rows: 0, statement });
    }

    fn add(&mut self, change: Change) {
        if self.changes.len() < MAX_CHANGES {
            self.changes.push(change);
        }
    }
}

/// Reads little-endian fields, and returns `None` beyond the end.
#[derive(Clone, Copy)]
pub(crate) struct Fields<'a>(pub(crate) &'a [u8]);

impl<'a> Fields<'a> {
    pub(crate) fn bytes(&mut self, count: u64) -> Option<&'a [u8]> {
        self.0.split_off(..usize::try_from(count).ok()?)
    }

    pub(crate) fn number(&mut self, size: u64) -> Option<u64> {
        self.bytes(size).map(regent_logformat::binlog::number)
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        self.number(4)?.try_into().ok()
    }

    /// A count of four bytes, and that many items of `size` bytes.
    pub(crate) fn array(&mut self, size: u64) -> Option<&'a [u8]> {
        let count = self.number(4)?;
        self.bytes(count * size)
    }

    /// MySQL's length-encoded integer.
    fn packed(&mut self) -> Option<u64> {
        match self.number(1)? {
            252 => self.number(2),
            253 => self.number(3),
            254 => self.number(8),
            small => Some(small),
        }
    }
}
