//! Keeps binlogs and WAL from filling the data volume. The server limits them by age or by a fixed size, so a busy day would
//! otherwise stop all members at once.

use std::sync::OnceLock;
use std::sync::atomic::Ordering;
use std::time::Duration;

use regent_core::view::VolumeView;
use regent_core::{EngineKind, Position, Reason};
use regent_engine::host::request_data;
use regent_engine::{EngineError, Fault};
use regent_supervisor::protocol::{DataRead, LogPoint, OldLogs};
use tokio::time::Instant;

use super::log_readers::Readers;
use crate::server::probes::Prober;
use crate::shared::Shared;
use crate::tick;

const PERIOD: Duration = Duration::from_secs(1);
/// The pause after a round that could free nothing. The volume is then full of other things, or of logs that are needed.
const FUTILE_PAUSE: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(10);
/// Logs are purged to keep this share of the volume free. A `Database` grows its volumes before that.
const FREE_PERCENT: u64 = 18;
/// On a larger volume, this much free space is enough.
const BINLOG_FREE_MAX: u64 = 32 << 30;
/// Lower, because `max_wal_size` and `wal_keep_size` bound the WAL.
const WAL_FREE_MAX: u64 = 2 << 30;
/// With less free space the volume counts as full. The server may then hang in its own purge.
const FULL_BELOW: u64 = 32 << 20;
/// A query's temporary files can fill the volume too, but then the query fails and frees them.
const STANDBY_GRACE: Duration = Duration::from_secs(30);

impl Prober {
    /// Runs until the agent exits.
    pub(crate) async fn purge_logs(self) {
        let mut had_room_at = Instant::now();
        loop {
            tick::sleep(PERIOD).await;
            let Some(volume) = *self.shared.volume.borrow() else { continue };
            if volume.free_bytes >= FULL_BELOW {
                had_room_at = Instant::now();
            }
            if missing_bytes(self.engine.kind(), volume) == 0 {
                self.shared.purge_warning.send_replace(None);
                continue;
            }
            let freed = self.purge(volume, had_room_at.elapsed()).await;
            match freed.inspect_err(|error| tracing::debug!(%error, "Cannot purge logs")).unwrap_or(0) {
                0 => tick::sleep(FUTILE_PAUSE).await,
                freed => {
                    tracing::info!(mib = freed >> 20, "Purged binlogs or WAL that are not needed, because the volume is filling");
                    self.measure_volume().await;
                }
            }
        }
    }

    /// Returns the bytes that it has freed.
    async fn purge(&self, volume: VolumeView, full_for: Duration) -> Result<u64, EngineError> {
        let (missing, is_full) = (missing_bytes(self.engine.kind(), volume), volume.free_bytes < FULL_BELOW);
        let is_up = self.shared.server_up.load(Ordering::Relaxed);
        // A primary would panic if its checkpoint's record did not fit.
        let may_checkpoint = is_up && !(is_full && self.shared.serving.load(Ordering::Relaxed));
        if let Some(wal) = self.engine.wal_retention().filter(|_| may_checkpoint)
            && let Err(error) = wal.checkpoint_beyond(volume.free_bytes.max(FULL_BELOW), TIMEOUT).await
        {
            tracing::debug!(%error, "Cannot write a checkpoint");
        }
        let Some(readers) = Readers::gather(&self.shared).await else { return Ok(0) };
        let binlog = self.engine.binlog_replication().filter(|_| is_up);
        let logs = if binlog.is_some() && !is_full { OldLogs::default() } else { old_logs(&self.shared).await? };
        let waits_for = OnceLock::new();
        let is_spare = |end: &Position| {
            readers.members_and_archive_have(end) && readers.consumer_lacking(end).map(|name| waits_for.set(name)).is_none()
        };
        let freed = match binlog {
            // Only the server can read the heads of encrypted binlogs.
            Some(binlog) if logs.held.is_none() => binlog.purge_binlogs(missing, &is_spare, TIMEOUT).await?,
            _ => self.remove_files(&logs, missing, is_spare).await?,
        };
        self.shared.purge_warning.send_replace(waits_for.get().filter(|_| freed < missing).map(|name| kept_for(name)));
        // A CDC consumer of PostgreSQL has a slot, so the reader is a standby, which can be cloned again. Another user of the
        // volume must not cost it its place.
        let is_stuck = freed == 0 && full_for >= STANDBY_GRACE && logs.total_bytes >= volume.size_bytes / 3;
        if !is_stuck || self.engine.kind() != EngineKind::Postgres {
            return Ok(freed);
        }
        let freed = self.remove_files(&logs, missing, |end| readers.members_and_archive_have(end)).await?;
        if freed > 0 {
            tracing::error!("The volume is full, so WAL was purged that a standby without a slot has not read");
        }
        Ok(freed)
    }

    async fn remove_files(&self, logs: &OldLogs, bytes: u64, is_spare: impl Fn(&Position) -> bool) -> Result<u64, EngineError> {
        let (mut freed, mut last) = (0, None);
        for file in &logs.files {
            if freed >= bytes || !position_of(self.engine.kind(), &file.end).is_some_and(|end| is_spare(&end)) {
                break;
            }
            (freed, last) = (freed + file.bytes, Some(file.name.clone()));
        }
        let Some(last) = last else { return Ok(0) };
        request_data(self.shared.host(), DataRead::RemoveOldLogs { last }, TIMEOUT).await.map(|_| freed)
    }
}

fn kept_for(consumer: &str) -> String {
    let consumer = Reason::escape(consumer);
    Reason::LogsKept.tag(format!("the data volume is filling, and the oldest binlog or WAL stays until `{consumer}` has read it"))
}

pub(super) async fn old_logs(shared: &Shared) -> Result<OldLogs, EngineError> {
    let words = request_data(shared.host(), DataRead::OldLogs, TIMEOUT).await?;
    serde_json::from_str(&words).map_err(|error| EngineError::new("list the old logs", Fault::Refused, error.to_string()))
}

pub(super) fn position_of(engine: EngineKind, point: &LogPoint) -> Option<Position> {
    match point {
        LogPoint::Lsn(lsn) => Some(super::log_readers::at_lsn(*lsn)),
        LogPoint::BinlogHead(head) => regent_archive::binlog_start(engine, &hex::decode(head).ok()?),
        _ => None,
    }
}

fn missing_bytes(engine: EngineKind, volume: VolumeView) -> u64 {
    let enough = if engine == EngineKind::Postgres { WAL_FREE_MAX } else { BINLOG_FREE_MAX };
    (volume.size_bytes / 100 * FREE_PERCENT).min(enough).saturating_sub(volume.free_bytes)
}
