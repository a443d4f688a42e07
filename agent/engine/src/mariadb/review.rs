//! Periodic checks for latent problems that need an operator's decision.

use std::sync::atomic::Ordering;
use std::sync::{MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::{Mariadb, upgrade};
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Session};

/// Tables whose rows a crash may leave otherwise than the replicas have them. `MEMORY` promises nothing at all.
const TABLES: &str = "\
    SET STATEMENT max_statement_time = 4 FOR \
    SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME, ' (', ENGINE, ')') AS name FROM information_schema.TABLES \
    WHERE TABLE_SCHEMA NOT IN ('information_schema', 'performance_schema', 'mysql', 'sys', 'regent') \
    AND TABLE_TYPE IN ('BASE TABLE', 'SYSTEM VERSIONED') AND ENGINE IN ('Aria', 'MyISAM', 'ARCHIVE', 'CSV') \
    ORDER BY name LIMIT 4";
/// So many are named.
const NAMED: usize = 3;
/// The server reads the definition of each table for this list: it may take a thousandth of the time.
const SHARE: u32 = 1000;
const OFTEN: Duration = Duration::from_secs(60);

/// What the looks before this one have found.
#[derive(Default)]
pub(super) struct ReviewState {
    /// Why the system tables are not of the server's version.
    pub(super) outdated: Option<EngineError>,
    tables: Vec<String>,
    /// When they are listed again.
    next: Option<Instant>,
}

// === impl Mariadb ===

impl Mariadb {
    /// See [`crate::traits::Health::review`].
    pub(super) async fn review_now(&self, call: Call) -> Result<(), EngineError> {
        // A session of its own: somebody may hold these tables locked, and the kept ones are never to wait for that.
        let mut sql = self.logged.connect(&call).await?;
        if let Some(series) = upgrade::of_newer(&mut sql, &call, &self.config).await? {
            return Err(call.error(Fault::Diverged, format!("its system schema, which MariaDB {series} has changed,")));
        }
        let outdated = self.known().outdated.clone();
        // An agent that found its server running does not know how the upgrade has ended.
        if outdated.is_some() || !self.upgraded.load(Ordering::Relaxed) {
            if upgrade::is_needed(&mut sql, &call, &self.config).await? {
                return Err(outdated.unwrap_or_else(upgrade::unknown));
            }
            // A person has done it.
            self.known().outdated = None;
        }
        // Who may change them does so on the primary.
        if !sql.is_writable(&call).await? {
            return Ok(());
        }
        let tables = self.without_transactions(&mut sql, &call).await?;
        if tables.is_empty() {
            return Ok(());
        }
        let more = if tables.len() > NAMED { " and others" } else { "" };
        let named = tables[..tables.len().min(NAMED)].join(", ");
        Err(call.error(Fault::CrashUnsafe, format!("after a crash, {named}{more} may differ from the replicas")))
    }

    async fn without_transactions(&self, sql: &mut Session, call: &Call) -> Result<Vec<String>, EngineError> {
        let begun = Instant::now();
        {
            let known = self.known();
            if known.next.is_some_and(|next| begun < next) {
                return Ok(known.tables.clone());
            }
        }
        let rows = sql.rows(call, TABLES).await;
        let mut known = self.known();
        // After a failure, too: it was for want of time.
        known.next = Some(Instant::now() + (begun.elapsed() * SHARE).max(OFTEN));
        known.tables = rows?.iter().map(|row| row.text("name").to_owned()).collect();
        Ok(known.tables.clone())
    }

    pub(super) fn known(&self) -> MutexGuard<'_, ReviewState> {
        self.reviewed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
