//! Periodic checks for outdated system tables and for tables that are not crash-safe. Both need an operator's decision.

use std::sync::atomic::Ordering;
use std::sync::{MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::{Mariadb, upgrade};
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Session};

/// Tables that may differ from the replicas after a crash. `MEMORY` is omitted, because it promises no durability.
const UNSAFE_TABLES: &str = "\
    SET STATEMENT max_statement_time = 4 FOR \
    SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME, ' (', ENGINE, ')') AS name FROM information_schema.TABLES \
    WHERE TABLE_SCHEMA NOT IN ('information_schema', 'performance_schema', 'mysql', 'sys', 'regent') \
    AND TABLE_TYPE IN ('BASE TABLE', 'SYSTEM VERSIONED') AND ENGINE IN ('Aria', 'MyISAM', 'ARCHIVE', 'CSV') \
    ORDER BY name LIMIT 4";
const MAX_LISTED_TABLES: usize = 3;
/// The pause after the [`UNSAFE_TABLES`] query, as a multiple of the query's duration. The query is expensive, because it reads
/// every table's definition.
const PAUSE_FACTOR: u32 = 1000;
const MIN_INTERVAL: Duration = Duration::from_secs(60);

/// The results of earlier checks.
#[derive(Default)]
pub(super) struct TableCheckState {
    /// Why the system tables do not match the server's version.
    pub(super) upgrade_error: Option<EngineError>,
    unsafe_tables: Vec<String>,
    next_scan: Option<Instant>,
}

impl Mariadb {
    /// See [`crate::traits::Health::check_latent_faults`].
    pub(super) async fn run_table_checks(&self, call: Call) -> Result<(), EngineError> {
        // Use a separate session: a client may have locked the tables, and the persistent connections must never wait for a lock.
        let mut sql = self.binlog_target.connect(&call).await?;
        if let Some(version) = upgrade::newer_schema_version(&mut sql, &call, &self.config).await? {
            return Err(call.error(Fault::Diverged, format!("its system schema, which MariaDB {version} has changed,")));
        }
        let outdated = self.table_check_state().upgrade_error.clone();
        // An agent that started after its server does not know the outcome of `mariadb-upgrade`, so it checks too.
        if outdated.is_some() || !self.upgrade_checked.load(Ordering::Relaxed) {
            if upgrade::is_needed(&mut sql, &call, &self.config).await? {
                return Err(outdated.unwrap_or_else(upgrade::outdated_error));
            }
            // The system tables are current, for example after a manual upgrade, so clear the error.
            self.table_check_state().upgrade_error = None;
        }
        // Only the primary reports unsafe tables, because that is where users change their storage engine.
        if !sql.is_writable(&call).await? {
            return Ok(());
        }
        let tables = self.unsafe_tables(&mut sql, &call).await?;
        if tables.is_empty() {
            return Ok(());
        }
        let more = if tables.len() > MAX_LISTED_TABLES { " and others" } else { "" };
        let names = tables[..tables.len().min(MAX_LISTED_TABLES)].join(", ");
        Err(call.error(Fault::CrashUnsafe, format!("after a crash, {names}{more} may differ from the replicas")))
    }

    async fn unsafe_tables(&self, sql: &mut Session, call: &Call) -> Result<Vec<String>, EngineError> {
        let started = Instant::now();
        {
            let state = self.table_check_state();
            if state.next_scan.is_some_and(|next| started < next) {
                return Ok(state.unsafe_tables.clone());
            }
        }
        let rows = sql.rows(call, UNSAFE_TABLES).await;
        let mut state = self.table_check_state();
        // Pause after a failure too, because the query may have hit its time limit.
        state.next_scan = Some(Instant::now() + (started.elapsed() * PAUSE_FACTOR).max(MIN_INTERVAL));
        state.unsafe_tables = rows?.iter().map(|row| row.text("name").to_owned()).collect();
        Ok(state.unsafe_tables.clone())
    }

    pub(super) fn table_check_state(&self) -> MutexGuard<'_, TableCheckState> {
        self.table_check_state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
