//! Finds the tables of storage engines that do not keep what InnoDB keeps.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use regent_core::EngineKind;

use super::session::{Call, Session};
use crate::error::{EngineError, Fault};

const MAX_LISTED_TABLES: usize = 3;
/// The pause after a scan, as a multiple of its duration. A scan is expensive, because it reads every table's definition.
const PAUSE_FACTOR: u32 = 1000;
const MIN_INTERVAL: Duration = Duration::from_secs(60);

/// The result of the last scan, and when the next is due.
#[derive(Default)]
pub(crate) struct OtherEngines(Mutex<(Vec<String>, Option<Instant>)>);

/// MariaDB's `MEMORY` is omitted, because it promises no durability.
fn tables_sql(kind: EngineKind) -> String {
    let (select, engines) = match kind {
        EngineKind::Mysql => ("SELECT /*+ MAX_EXECUTION_TIME(4000) */", "<> 'InnoDB'"),
        _ => ("SET STATEMENT max_statement_time = 4 FOR SELECT", "IN ('Aria', 'MyISAM', 'ARCHIVE', 'CSV')"),
    };
    format!(
        "{select} CONCAT(TABLE_SCHEMA, '.', TABLE_NAME, ' (', ENGINE, ')') AS name FROM information_schema.TABLES \
         WHERE TABLE_SCHEMA NOT IN ('information_schema', 'performance_schema', 'mysql', 'sys', 'regent') \
         AND TABLE_TYPE IN ('BASE TABLE', 'SYSTEM VERSIONED') AND ENGINE {engines} ORDER BY name LIMIT {}",
        MAX_LISTED_TABLES + 1
    )
}

impl OtherEngines {
    /// Fails with their names. Only the primary reports them, because that is where users change their storage engine.
    pub(crate) async fn check(&self, kind: EngineKind, sql: &mut Session, call: &Call) -> Result<(), EngineError> {
        let tables = if sql.is_writable(call).await? { self.tables(kind, sql, call).await? } else { Vec::new() };
        if tables.is_empty() {
            return Ok(());
        }
        let more = if tables.len() > MAX_LISTED_TABLES { " and others" } else { "" };
        let names = tables[..tables.len().min(MAX_LISTED_TABLES)].join(", ");
        let effect = match kind {
            EngineKind::Mysql => {
                format!("clones and backups lack the rows of {names}{more}, so a failover or a restore can lose them")
            }
            _ => format!("after a crash, {names}{more} may differ from the replicas"),
        };
        Err(call.error(Fault::CrashUnsafe, effect))
    }

    async fn tables(&self, kind: EngineKind, sql: &mut Session, call: &Call) -> Result<Vec<String>, EngineError> {
        let started = Instant::now();
        if self.state().1.is_none_or(|next| started >= next) {
            let rows = sql.rows(call, &tables_sql(kind)).await;
            // Pause after a failure too, because the query may have hit its time limit.
            self.state().1 = Some(Instant::now() + (started.elapsed() * PAUSE_FACTOR).max(MIN_INTERVAL));
            self.state().0 = rows?.iter().map(|row| row.text("name").to_owned()).collect();
        }
        Ok(self.state().0.clone())
    }

    fn state(&self) -> MutexGuard<'_, (Vec<String>, Option<Instant>)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
