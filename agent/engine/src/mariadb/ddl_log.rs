//! Detects concurrent DDL that makes the output of `mariadb-backup` wrong although the tool succeeds. The server lists the DDL
//! during a backup in `ddl.log`.

use std::collections::BTreeSet;
use std::path::Path;

use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Session, literal};

const FILE: &str = "ddl.log";
const ACTION: &str = "check the DDL during the copy";
/// After a sequence of DDL on a table of these engines, `mariadb-backup` may delete its current files or keep outdated ones.
const UNSAFE_ENGINES: [&str; 5] = ["Aria", "MyISAM", "MRG_MyISAM", "ARCHIVE", "CSV"];

/// The DDL during the last run of `mariadb-backup`. The server empties the file when the next run starts.
#[derive(Debug)]
pub struct DdlLog(String);

impl DdlLog {
    pub fn read(data: &Path) -> Result<Self, EngineError> {
        let path = data.join(FILE);
        let bytes = regent_sys::fs::read(&path).map_err(|error| failure(format!("cannot read {}: {error}", path.display())))?;
        Ok(Self(String::from_utf8_lossy(&bytes).into_owned()))
    }

    /// Reads `ddl.log` with `LOAD DATA`, in a new session without binlog. The agent has no access to the file, and `LOAD_FILE`
    /// needs a world-readable file.
    pub(super) async fn load(sql: &mut Session, call: &Call, data: &Path) -> Result<Self, EngineError> {
        let batch = format!(
            "CREATE TEMPORARY TABLE mysql.regent_ddl (n INT AUTO_INCREMENT PRIMARY KEY, line BLOB); \
             LOAD DATA INFILE {} INTO TABLE mysql.regent_ddl CHARACTER SET binary FIELDS TERMINATED BY X'01' ESCAPED BY '' (line); \
             SELECT CONVERT(line USING utf8mb4) FROM mysql.regent_ddl ORDER BY n",
            literal(&data.join(FILE).to_string_lossy())
        );
        Ok(Self(sql.rows(call, &batch).await?.iter().flat_map(|row| [row.first(), "\n"]).collect()))
    }

    /// Fails on any DDL on a table of one of the `UNSAFE_ENGINES`. A streamed backup needs this strict check, because no server
    /// reads its tables before it is stored.
    pub fn check_only_innodb(&self) -> Result<(), EngineError> {
        self.entries().try_for_each(|entry| match entry[..] {
            [_, "CREATE" | "ALTER" | "RENAME" | "DROP", engine, _, database, table, _, new_engine, ..]
                if UNSAFE_ENGINES.contains(&engine) || UNSAFE_ENGINES.contains(&new_engine) =>
            {
                Err(Self::unsafe_ddl(format!("{database}.{table}")))
            }
            _ => Ok(()),
        })
    }

    /// Fails if a database or a table of an unsafe engine was dropped and recreated during a clone. `mbstream` applies the drop
    /// to the new table's files, and no other check notices the missing table.
    pub fn check_nothing_recreated(&self) -> Result<(), EngineError> {
        let mut dropped = BTreeSet::new();
        for entry in self.entries() {
            match entry[..] {
                [_, "DROP", engine, _, database, table, ..] if engine == "DATABASE" || UNSAFE_ENGINES.contains(&engine) => {
                    dropped.insert((database, table));
                }
                [_, "CREATE", _, _, database, table, ..] | [_, "RENAME" | "ALTER", _, _, _, _, _, _, _, database, table, ..]
                    if dropped.contains(&(database, table)) =>
                {
                    let name = format!("{database}.{table}");
                    let reason = "was dropped and created again, so the copy may lack it: repeat the copy without that DDL";
                    return Err(failure(format!("{} {reason}", name.trim_end_matches('.'))));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The error for DDL that a streamed backup cannot capture.
    pub fn unsafe_ddl(table: impl std::fmt::Display) -> EngineError {
        failure(format!("DDL changed {table}, which is safe only with InnoDB: repeat the backup, or convert the table"))
    }

    /// The fields of each line: time, statement, then for the old and the new table: engine, partitioned, database, table, table
    /// ID.
    fn entries(&self) -> impl Iterator<Item = Vec<&str>> {
        self.0.lines().map(|line| line.split('\t').collect())
    }
}

fn failure(detail: String) -> EngineError {
    EngineError::new(ACTION, Fault::Tool, detail)
}
