//! What a replay does about the MEMORY tables of a base backup, which has them without their rows.
//!
//! The binlog may change those rows. The server can ignore missing rows only in all tables at once, and a table filter would skip
//! DDL too. So the replay checks every row until a MEMORY table stops it, and warns if it goes on without checks.

use regent_core::Reason;
use regent_engine::FailedTransaction;

/// Tables by database and name.
#[derive(Default)]
pub(super) struct MemoryTables(pub(super) Vec<(String, String)>);

impl MemoryTables {
    fn names(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(database, name)| Reason::escape(&format!("{database}.{name}")))
    }

    /// The warning for going on without checks, if a row of one of these tables has stopped the replay.
    pub(super) fn conflict_warning(&self, failed: &FailedTransaction) -> Option<String> {
        let table = failed.error.split_once(" event on table ")?.1;
        let name = self.names().find(|name| table.strip_prefix(name).is_some_and(|rest| rest.starts_with(';')))?;
        Some(format!(
            "WARNING: transaction {} changes rows of the MEMORY table {name} that no backup has. From there on, the replay cannot \
             detect a missing or duplicate row in any table. To avoid that in later restores, convert the table to InnoDB.",
            failed.id
        ))
    }

    /// Warnings about the tables that are no MEMORY tables any more, because their rows may have become permanent.
    pub(super) fn conversion_warnings(&self, now: &Self) -> Vec<String> {
        let gone = self.names().filter(|name| now.names().all(|other| other != *name));
        gone.map(|name| {
            format!("WARNING: {name} was a MEMORY table in the base backup. If it was converted, it lacks the rows of that time.")
        })
        .collect()
    }
}
