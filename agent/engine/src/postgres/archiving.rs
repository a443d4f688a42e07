//! Keeps the WAL archive restorable across failovers.
//!
//! A restore probes timelines in order and silently stops before the first that the archive lacks. It cannot pass a missing
//! segment either. A server archives only its own WAL, so this module queues a dead primary's backlog on the new one.
//!
//! An archive that never overwrites rejects a file whose name it already has. That happens in two cases. First, when a promotion
//! jumps over timeline IDs, Regent writes a placeholder history file for each of them, and the archive may already have that
//! timeline. Second, two primaries that forked in the same segment both archive it as a `.partial` file. The archiver would retry
//! a rejected file forever and archive no later WAL, so this module skips it.
//!
//! ```text
//!   primary on timeline 9; archived for certain up to timeline 6 and segment A2:
//!                  enqueue histories 7, 8 and segments A3, A4 ─► all archived ─► confirmed up to 9 and A4
//!   a file fails ─►  dequeue it ─► do others succeed? ┬─ yes ─► enqueue it again; after MAX_ROUNDS failed rounds, skip it
//!                                                     └─ no  ─► the archive is unavailable: no conclusion about the file
//! ```
//!
//! The confirmed progress is stored in the settings of Regent's role, so it replicates to every later primary.

use std::time::Duration;

use regent_supervisor::protocol::Rpc;
use tokio::time::Instant;

use super::session::{Call, SessionGuard};
use super::{Postgres, wal};
use crate::error::{EngineError, Fault};
use crate::host::Host;

mod progress;
mod queue;
mod state;

use progress::ArchiverStatus;
use queue::{filter_by_status, prepare_batch};
use state::ArchiveAction;
pub(super) use state::ArchiveState;

/// Maintenance starts this long after a promotion, to leave the disk to the new primary's first writes.
const START_DELAY: Duration = Duration::from_secs(2);

const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// The result of one round of WAL archive maintenance.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ArchiveReport {
    /// The number of files just skipped because the archive rejects them.
    pub left_out: u32,
    /// An error that needs an operator's attention.
    pub trouble: Option<EngineError>,
}

impl Postgres {
    pub(super) async fn maintain_archive(&self, host: &dyn Host, call: Call) -> Result<ArchiveReport, EngineError> {
        if self.state().is_archive_mode_off {
            return Ok(ArchiveReport::default());
        }
        // A short timeout, because health probes share this connection.
        let mut session = self.status.lock(Call::new(call.action, STATUS_TIMEOUT)).await?;
        let Some(status) = self.archiver_status(&mut session).await? else { return Ok(ArchiveReport::default()) };
        drop(session);
        let action = self.state().archive.decide(&status);
        let result = self.run_archive_action(host, call, &status, &action).await;
        let mut state = self.state();
        let skipped = match result {
            Ok(lost) => state.archive.on_success(&action, &lost),
            Err(error) => {
                tracing::info!(?action, %error, "WAL archive maintenance is postponed");
                state.archive.on_failure(action);
                0
            }
        };
        Ok(ArchiveReport { left_out: skipped, trouble: state.archive.error_to_report(&status) })
    }

    /// Returns `None` if this server does not archive, or maintenance is not due yet.
    async fn archiver_status(&self, session: &mut SessionGuard<'_>) -> Result<Option<ArchiverStatus>, EngineError> {
        let rows = session.rows_prepared(STATUS_SQL).await?;
        let row = session.first(rows)?;
        if row.text("mode") == "off" || (row.flag("recovery") && row.text("mode") != "always") {
            return Ok(None);
        }
        let mut status = ArchiverStatus::from_row(&row);
        if let Some(timeline) = status.timeline {
            if self.state().archive.time_as_primary(timeline) < START_DELAY {
                return Ok(None);
            }
            if status.confirmed.as_ref().is_none_or(|confirmed| confirmed.timeline != timeline) {
                let ancestors = wal::ancestors(session, timeline).await?;
                status.find_unconfirmed_files(timeline, &ancestors, row.parse("segment").unwrap_or(16 << 20));
            }
        }
        let candidates: Vec<&String> = status.unconfirmed_files.iter().chain(&status.failing_file).collect();
        status.queued_files = filter_by_status(session, &candidates, "ready").await?;
        Ok(Some(status))
    }

    /// Runs `action`, and returns the WAL segments that should be enqueued but no longer exist.
    async fn run_archive_action(
        &self,
        host: &dyn Host,
        call: Call,
        status: &ArchiverStatus,
        action: &ArchiveAction,
    ) -> Result<Vec<String>, EngineError> {
        if *action == ArchiveAction::Nothing {
            return Ok(Vec::new());
        }
        let time_left = || call.deadline.saturating_duration_since(Instant::now());
        let mut session = self.status.target().connect(call).await?;
        let mut lost = Vec::new();
        match action {
            ArchiveAction::Nothing => {}
            ArchiveAction::SaveProgress(confirmed) => return session.run(&confirmed.save_sql()).await.map(|()| lost),
            ArchiveAction::Enqueue(names) => {
                let batch = prepare_batch(&mut session, names, status.timeline).await?;
                lost = batch.lost_segments;
                if batch.files.is_empty() {
                    return Ok(lost);
                }
                tracing::info!(?names, "archiving files that other members may not archive");
                host.call_supervisor(Rpc::Write { files: batch.files }, time_left()).await?;
            }
            ArchiveAction::Dequeue(name) => {
                host.call_supervisor(Rpc::PassTimelines { next: 0, archive: false, withdraw: vec![name.clone()] }, time_left())
                    .await?;
                if !filter_by_status(&mut session, &[name], "ready").await?.is_empty() {
                    return Err(call
                        .error(Fault::Tool, "the supervisor is older than the agent, and cannot withdraw files from archiving"));
                }
            }
        }
        // Switch WAL segments to wake the archiver from its one-minute sleep, and to test whether the archive accepts any file.
        if status.timeline.is_some() {
            session.run("SELECT pg_logical_emit_message(false, 'regent', 'archive'); SELECT pg_switch_wal()").await?;
        }
        Ok(lost)
    }
}

const STATUS_SQL: &str = "\
    SELECT current_setting('archive_mode') AS mode, pg_is_in_recovery()::text AS recovery, \
    (SELECT setting FROM pg_settings WHERE name = 'wal_segment_size') AS segment, \
    CASE WHEN NOT pg_is_in_recovery() THEN substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8) END AS timeline, \
    archived_count::text AS archived, failed_count::text AS failed, last_archived_wal AS newest, \
    CASE WHEN last_failed_time > coalesce(last_archived_time, '-infinity') THEN last_failed_wal END AS failing, \
    (SELECT split_part(c, '=', 2) FROM pg_db_role_setting, unnest(setconfig) c \
     WHERE setrole = 'regent'::regrole AND setdatabase = 0 AND c LIKE 'regent.archived=%' \
     AND split_part(c, '@', 2) = (SELECT system_identifier::text FROM pg_control_system())) AS known \
    FROM pg_stat_archiver";
