//! The progress of a pass.

use serde::{Deserialize, Serialize};

use super::super::{Key, Table};

/// Tables named as not proven.
const NAMED: usize = 5;

/// How far a pass has come: enough to go on after a restart.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Place {
    /// The last table that was finished.
    pub finished: Option<Table>,
    /// How many were.
    pub done: u64,
    /// How many there are still, the present one included.
    pub left: u64,
    /// The present table.
    pub table: Option<Table>,
    /// Its rows up to this key were compared.
    pub after: Option<Key>,
    /// Its last key when it was begun.
    pub end: Option<Key>,
    /// What could not be compared: the first few.
    pub unproven: Vec<Unproven>,
    /// Tables that differ.
    pub differs: Vec<String>,
}

/// A table, or some rows of it, that could not be compared.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unproven {
    /// The table.
    pub table: String,
    /// Why.
    pub why: String,
}

// === impl Place ===

impl Place {
    /// How far, 0..=1.
    #[must_use]
    pub fn progress(&self) -> f64 {
        let all = self.done + self.left;
        if all == 0 { 0.0 } else { self.done as f64 / all as f64 }
    }

    pub(super) fn note(&mut self, why: &str) {
        let Some(table) = &self.table else { return };
        let table = table.to_string();
        if self.unproven.len() < NAMED && !self.unproven.iter().any(|known| known.table == table) {
            self.unproven.push(Unproven { table, why: why.to_owned() });
        }
    }
}
