//! The progress of one consistency check of all tables (a "pass").

use serde::{Deserialize, Serialize};

use super::super::{Key, Table};

/// How many unverified tables are listed.
const MAX_UNVERIFIED: usize = 5;

/// The progress of a pass, sufficient to resume after a restart.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PassCursor {
    /// The last table that was finished.
    pub finished: Option<Table>,
    /// The number of finished tables.
    pub done: u64,
    /// The number of remaining tables, including the current one.
    pub left: u64,
    /// The current table.
    pub table: Option<Table>,
    /// The current table's rows up to this key were compared.
    pub after: Option<Key>,
    /// The current table's last key when its scan started.
    pub end: Option<Key>,
    /// The first few tables that could not be compared.
    pub unproven: Vec<UnverifiedTable>,
    /// Tables that differ.
    pub differs: Vec<String>,
}

/// A table, or some rows of it, that could not be compared.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnverifiedTable {
    pub table: String,
    pub why: String,
}

impl PassCursor {
    /// The fraction of tables finished, 0..=1.
    #[must_use]
    pub fn progress(&self) -> f64 {
        let total = self.done + self.left;
        if total == 0 { 0.0 } else { self.done as f64 / total as f64 }
    }

    pub(super) fn mark_unverified(&mut self, reason: &str) {
        let Some(table) = &self.table else { return };
        let table = table.to_string();
        if self.unproven.len() < MAX_UNVERIFIED && !self.unproven.iter().any(|known| known.table == table) {
            self.unproven.push(UnverifiedTable { table, why: reason.to_owned() });
        }
    }
}
