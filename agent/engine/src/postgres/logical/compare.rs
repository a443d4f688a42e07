//! Compares a migrated database with its original on the source server while the source takes writes.
//!
//! A table is first compared without locking, which suffices if it has no writes. If it differs, its writes are blocked until the
//! subscription has caught up and both servers have a snapshot. The rows are read after that lock is released.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::super::compare::{self, Relation};
use super::super::session::{Call, SessionGuard, Target};
use super::{LogicalMigration, POLL_INTERVAL, SHORT_TIMEOUT, with_timeout};
use crate::error::{EngineError, Fault};

const ACTION: &str = "compare the copy with the source server";
/// For reading one table.
const SCAN_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// Limits how long a comparison blocks writes to a table: this long to acquire the lock, and as long again for the subscription
/// to catch up.
const LOCK_TIMEOUT: Duration = Duration::from_millis(300);
const BEGIN_SNAPSHOT_SQL: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT";

/// The progress of comparing one database.
#[derive(Debug, Default)]
pub struct CompareProgress {
    equal_tables: BTreeSet<String>,
    /// Every table and definition was equal.
    pub is_complete: bool,
    /// The first object that differs.
    pub difference: Option<String>,
}

struct Sessions<'a> {
    source: SessionGuard<'a>,
    local: SessionGuard<'a>,
    /// Holds the table lock on the source.
    lock_holder: SessionGuard<'a>,
}

impl LogicalMigration {
    /// Compares the next tables of a fully copied database. Starts no further table once `until` has passed.
    ///
    /// # Errors
    /// A query failed, or a table was too busy. The next call resumes the comparison.
    pub async fn compare(&self, database: &str, progress: &mut CompareProgress, until: Instant) -> Result<(), EngineError> {
        let for_scan = |target: Target| with_timeout(compare::with_exact_output(target), SCAN_TIMEOUT);
        let (source, local) = (for_scan(self.source(database)), for_scan(self.local(database)));
        // The idle timeout makes the source release the lock if this agent stalls.
        let holder = with_timeout(self.source(database), LOCK_TIMEOUT).with_setting("idle_in_transaction_session_timeout", "1s");
        let call = Call::new(ACTION, SHORT_TIMEOUT);
        let mut sessions = Sessions {
            source: source.connect(call).await?,
            local: local.connect(call).await?,
            lock_holder: holder.connect(call).await?,
        };
        progress.difference = compare::differing_definition(&mut sessions.source, &mut sessions.local).await?;
        for table in compare::relations(&mut sessions.source, "relkind = 'r' AND relpersistence = 'p'").await? {
            if progress.difference.is_some() {
                break;
            } else if progress.equal_tables.contains(&table.name) {
                continue;
            }
            match self.table_matches_source(&mut sessions, &table).await.map_err(|error| error.with_object(&table.name))? {
                true => drop(progress.equal_tables.insert(table.name)),
                false => progress.difference = Some(format!("the rows of {}", table.name)),
            }
            if Instant::now() > until {
                return Ok(());
            }
        }
        progress.is_complete = progress.difference.is_none();
        Ok(())
    }

    async fn table_matches_source(&self, sessions: &mut Sessions<'_>, table: &Relation) -> Result<bool, EngineError> {
        if sessions.have_same_rows(table).await? {
            return Ok(true);
        }
        sessions.set_timeout(SHORT_TIMEOUT);
        self.wait_for_subscription(sessions).await?;
        sessions.set_timeout(LOCK_TIMEOUT * 2);
        let aligned = async {
            sessions.lock_holder.run(&format!("BEGIN; LOCK TABLE ONLY {} IN SHARE MODE", table.name)).await?;
            self.wait_for_subscription(sessions).await?;
            tokio::try_join!(sessions.source.run(BEGIN_SNAPSHOT_SQL), sessions.local.run(BEGIN_SNAPSHOT_SQL))?;
            sessions.lock_holder.run("COMMIT").await
        };
        aligned.await.map_err(|error| {
            EngineError::new(ACTION, Fault::Timeout, format!("too busy, and tried again later: {}", error.detail))
        })?;
        sessions.have_same_rows(table).await
    }

    async fn wait_for_subscription(&self, Sessions { source, local, .. }: &mut Sessions<'_>) -> Result<(), EngineError> {
        let mark = self.insert_marker(source).await?;
        while local.rows(&format!("SELECT FROM {}.marks WHERE number = {mark}", self.name)).await?.is_empty() {
            local.call().pause(POLL_INTERVAL, "the subscription to catch up").await?;
        }
        Ok(())
    }
}

impl Sessions<'_> {
    fn set_timeout(&mut self, time: Duration) {
        [&mut self.source, &mut self.local, &mut self.lock_holder]
            .into_iter()
            .for_each(|session| session.set_call(Call::new(ACTION, time)));
    }

    /// Compares the table's checksums, and ends the transactions that hold the snapshots.
    async fn have_same_rows(&mut self, table: &Relation) -> Result<bool, EngineError> {
        self.set_timeout(SCAN_TIMEOUT);
        let (expected, actual) = tokio::try_join!(table.digest(&mut self.source), table.digest(&mut self.local))?;
        Ok(expected == actual)
    }
}
