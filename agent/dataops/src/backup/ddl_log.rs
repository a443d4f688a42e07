//! Finds DDL after which `mariadb-backup` succeeds although its output is wrong. The server lists the DDL of a backup in `ddl.log`.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};

/// After a sequence of DDL on such a table, the tool may delete its current files or keep outdated ones.
const UNSAFE_ENGINES: [&str; 5] = ["Aria", "MyISAM", "MRG_MyISAM", "ARCHIVE", "CSV"];

pub(super) struct DdlLog(String);

impl DdlLog {
    /// Valid from the tool's end until the next backup starts.
    pub(super) fn read(data: &Path) -> anyhow::Result<Self> {
        let path = data.join("ddl.log");
        let bytes = std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        Ok(Self(String::from_utf8_lossy(&bytes).into_owned()))
    }

    /// For a streamed backup, whose tables no server reads before it is stored.
    pub(super) fn check_only_innodb(&self) -> anyhow::Result<()> {
        self.entries().try_for_each(|entry| match entry[..] {
            [_, "CREATE" | "ALTER" | "RENAME" | "DROP", engine, _, database, table, _, new_engine, ..]
                if UNSAFE_ENGINES.contains(&engine) || UNSAFE_ENGINES.contains(&new_engine) =>
            {
                Err(unsafe_ddl(format!("{database}.{table}")))
            }
            _ => Ok(()),
        })
    }

    /// For a copy. `mbstream` applies a drop to the files of a successor with the same name, and no check misses an absent table.
    pub(super) fn check_nothing_recreated(&self) -> anyhow::Result<()> {
        let mut dropped = BTreeSet::new();
        for entry in self.entries() {
            match entry[..] {
                [_, "DROP", engine, _, database, table, ..] if engine == "DATABASE" || UNSAFE_ENGINES.contains(&engine) => {
                    dropped.insert((database, table));
                }
                [_, "CREATE", _, _, database, table, ..] | [_, "RENAME" | "ALTER", _, _, _, _, _, _, _, database, table, ..] => {
                    ensure!(
                        !dropped.contains(&(database, table)),
                        "{} was dropped and created again during the backup, so the copy may lack it: repeat the backup",
                        format!("{database}.{table}").trim_end_matches('.')
                    )
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Time, statement, and then twice (before and after): engine, partitioned, database, table, table ID.
    fn entries(&self) -> impl Iterator<Item = Vec<&str>> {
        self.0.lines().map(|line| line.split('\t').collect())
    }
}

pub(super) fn unsafe_ddl(table: impl std::fmt::Display) -> anyhow::Error {
    anyhow!("DDL changed {table} during the backup, which is safe only with InnoDB: repeat the backup, or convert the table")
}
