//! Makes the server retain unarchived WAL or binlog, and monitors archiving. A gap would otherwise show only in a restore, when
//! it is too late.

use std::sync::atomic::Ordering;
use std::time::Duration;

use regent_archive::{Agent, has_reached};
use regent_core::Position;
use regent_core::backup::BackupStatus;
use regent_core::position::WalPosition;
use regent_core::preflight::ARCHIVE_BEHIND;
use regent_engine::traits::DatabaseEngine;
use regent_engine::{ArchivedLog, EngineError};
use regent_node::clock;
use regent_node::state::backup_status;
use tokio::time::{Instant, timeout};

use crate::server::errant;
use crate::server::probes::Prober;
use crate::shared::Shared;
use crate::tick;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(5);
const RETENTION_INTERVAL: Duration = Duration::from_secs(10);
/// For each query of a switchover check.
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);
/// An archive that is this far behind will not catch up in a moment.
const STUCK_AGE: Duration = Duration::from_secs(60);
/// An archiver that has not reported for this long is considered gone.
const ARCHIVER_EXPIRY_MS: u64 = 24 * 3600 * 1000;

impl Prober {
    /// Runs until the agent exits.
    pub(crate) async fn maintain_log_retention(self) {
        let (mut last_check, mut is_retaining): (Option<Instant>, _) = (None, true);
        loop {
            tick::sleep(POLL_INTERVAL).await;
            if !self.shared.server_up.load(Ordering::Relaxed) {
                self.shared.conditions.record_archive(0, None);
            }
            if !self.shared.may_poll_server() {
                continue;
            }
            if let Some(wal) = self.engine.wal_retention() {
                match wal.maintain_wal_archive(self.shared.host(), TIMEOUT).await {
                    Ok(archiving) => self.shared.conditions.record_archive(archiving.left_out, archiving.trouble.as_ref()),
                    Err(error) => tracing::debug!(%error, "Cannot read the WAL archive status"),
                }
            }
            if last_check.is_none_or(|at| at.elapsed() >= RETENTION_INTERVAL) {
                last_check = Some(Instant::now());
                is_retaining = self.update_retention(is_retaining).await;
            }
        }
    }

    /// Tells the server which WAL or binlog to retain for the archiver, and returns whether it may be retaining any.
    /// `is_retaining` is the previous call's result. If that is false and no archiver reports progress, the server is not
    /// queried.
    async fn update_retention(&self, is_retaining: bool) -> bool {
        let progress = read_archive_progress(&self.shared).await;
        if progress.is_none() && !is_retaining {
            return false;
        }
        match self.engine.retain_unarchived_log(progress.as_ref(), TIMEOUT).await {
            Ok(()) => progress.is_some(),
            Err(error) => {
                tracing::debug!(%error, "Postponed the check of WAL or binlog retention");
                true
            }
        }
    }
}

/// Raises a new binlog expiry that is too short for the archiver at once, so that the change's outcome shows the value in effect.
pub(crate) async fn override_expiry(shared: &Shared) {
    if let (Some(engine), Some(progress)) = (&shared.operations.engine, read_archive_progress(shared).await)
        && let Err(error) = engine.retain_unarchived_log(Some(&progress), TIMEOUT).await
    {
        tracing::debug!(%error, "Postponed the check of binlog retention");
    }
}

/// Why the promotion of this replica, which is at `own`, would leave a gap in the archive that a short wait avoids. A new
/// primary archives from its own WAL or binlog, which begins at its last clone or reset.
pub(crate) async fn archive_obstacle(
    shared: &Shared,
    engine: &dyn DatabaseEngine,
    own: &Position,
) -> Result<Option<&'static str>, EngineError> {
    // An archive that is stuck must not hold up a switchover. The gap is then reported, and a base backup ends it.
    let Some(archived) = read_archive_progress(shared).await.filter(|archived| archived.age < STUCK_AGE) else {
        return Ok(None);
    };
    if errant::needs_binlog_reset(shared, own) {
        return Ok(Some("a repair is about to reset its binlog, and the archive has not reached that point yet"));
    }
    let start = match (engine.binlog_replication(), engine.wal_retention(), own) {
        (Some(binlog), ..) => binlog.binlog_start(QUERY_TIMEOUT).await?,
        (_, Some(wal), Position::Postgres(own)) => {
            wal.wal_start(QUERY_TIMEOUT).await?.map(|lsn| Position::Postgres(WalPosition { lsn, ..own.clone() }))
        }
        _ => None,
    };
    let Some(start) = start.filter(|start| !reaches(&archived.position, start)) else { return Ok(None) };
    let is_reached = archived_by_primary(shared).await.is_some_and(|archived| reaches(&archived, &start));
    Ok((!is_reached).then_some(ARCHIVE_BEHIND))
}

pub(super) fn reaches(archived: &Position, start: &Position) -> bool {
    match (archived, start) {
        // The start of the WAL may lie on an earlier timeline.
        (Position::Postgres(archived), Position::Postgres(start)) => archived.lsn >= start.lsn,
        _ => has_reached(archived, start),
    }
}

/// Asks the primary's agent, because a replica's archiver learns of the progress only every few seconds.
async fn archived_by_primary(shared: &Shared) -> Option<Position> {
    let state = shared.state();
    let agent = Agent::at(&state.members.get(&state.primary.as_ref()?.member)?.api_address).ok()?;
    timeout(QUERY_TIMEOUT, agent.backups()).await.ok()?.ok()?.stored
}

/// Whether backups are on, in the cluster's configuration or in that of this member's archiver.
pub(super) async fn is_archiving(shared: &Shared) -> bool {
    let is_active =
        |status: BackupStatus| clock::wall_ms().saturating_sub(status.at_ms) < ARCHIVER_EXPIRY_MS && !status.store.is_empty();
    shared.operations.config().backup.is_some() || read_status(shared).await.is_some_and(is_active)
}

pub(super) async fn read_status(shared: &Shared) -> Option<BackupStatus> {
    let exchange = shared.exchange_dir.clone();
    tokio::task::spawn_blocking(move || backup_status::read(&exchange)).await.ok().flatten()
}

/// How far the archive reaches, as this member's archiver has last reported it.
pub(super) async fn read_archive_progress(shared: &Shared) -> Option<ArchivedLog> {
    let status = read_status(shared).await;
    let free_space = shared.volume.borrow().map(|volume| volume.free_bytes);
    archive_progress(status?, clock::wall_ms(), free_space)
}

/// `None` if no archiver is active, or nothing is archived yet.
fn archive_progress(status: BackupStatus, now: u64, free_space: Option<u64>) -> Option<ArchivedLog> {
    let BackupStatus { stored, stored_ms, at_ms, log_room, .. } = status;
    // Use the smaller free space, because the WAL or binlog may be on a separate volume.
    let free_space = free_space.into_iter().chain(log_room).min();
    let age = Duration::from_millis(now.saturating_sub(stored_ms?));
    (now.saturating_sub(at_ms) < ARCHIVER_EXPIRY_MS).then_some(ArchivedLog { position: stored?, age, room: free_space })
}

#[cfg(test)]
mod tests {
    use regent_core::{EngineKind, Position};

    use super::*;

    #[test]
    fn no_log_is_retained_for_an_archiver_that_stopped_reporting() {
        let status = |at_ms| BackupStatus {
            at_ms,
            stored: Some(Position::empty(EngineKind::Postgres)),
            stored_ms: Some(1000),
            ..BackupStatus::default()
        };
        assert_eq!(archive_progress(status(2000), 3000, None).map(|stored| stored.age), Some(Duration::from_secs(2)));
        assert_eq!(archive_progress(status(2000), 2000 + ARCHIVER_EXPIRY_MS, None), None);
        assert_eq!(archive_progress(BackupStatus { stored: None, ..status(2000) }, 3000, None), None);
    }
}
