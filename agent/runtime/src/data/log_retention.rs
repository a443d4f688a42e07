//! Maintains the server's WAL or binlog retention and archive in the background. A gap would otherwise show only in a restore,
//! when it is too late.

use std::sync::atomic::Ordering;
use std::time::Duration;

use regent_core::backup::BackupStatus;
use regent_engine::Stored;
use regent_node::clock;
use regent_node::state::backup_status;
use tokio::time::Instant;

use crate::server::probes::Prober;
use crate::shared::Shared;
use crate::tick;

const PERIOD: Duration = Duration::from_secs(1);
/// For one small thing.
const LIMIT: Duration = Duration::from_secs(5);
/// Between two looks at what the backups have of the log.
const KEEP: Duration = Duration::from_secs(10);
/// Who has told nothing for so long makes no backups any more, ms.
const LEFT: u64 = 24 * 3600 * 1000;

// === impl Prober ===

impl Prober {
    /// Ends with the runtime.
    pub(crate) async fn archive(self) {
        let (mut kept, mut keeps): (Option<Instant>, _) = (None, true);
        loop {
            tick::rest(PERIOD).await;
            if !self.shared.server_up.load(Ordering::Relaxed) {
                self.shared.conditions.archive(0, None);
                continue;
            }
            if let Some(wal) = self.engine.wal_retention() {
                match wal.tend_archive(self.shared.host(), LIMIT).await {
                    Ok(archiving) => self.shared.conditions.archive(archiving.left_out, archiving.trouble.as_ref()),
                    Err(error) => tracing::debug!(%error, "Cannot read the WAL archive status"),
                }
            }
            if kept.is_none_or(|at| at.elapsed() >= KEEP) {
                kept = Some(Instant::now());
                keeps = self.keep_log(keeps).await;
            }
        }
    }

    /// Whether the server keeps anything for the backups now, or may: where there are none it is asked no more.
    async fn keep_log(&self, keeps: bool) -> bool {
        let stored = archived(&self.shared).await;
        if stored.is_none() && !keeps {
            return false;
        }
        match self.engine.keep_log(stored.as_ref(), LIMIT).await {
            Ok(()) => stored.is_some(),
            Err(error) => {
                tracing::debug!(%error, "Postponed the check of WAL or binlog retention");
                true
            }
        }
    }
}

/// How far the archive reaches, as this member's archiver has last reported it.
pub(crate) async fn archived(shared: &Shared) -> Option<Stored> {
    let exchange = shared.exchange.clone();
    let told = tokio::task::spawn_blocking(move || backup_status::read(&exchange)).await.ok().flatten();
    let room = shared.volume.borrow().map(|volume| volume.free_bytes);
    stored(told?, clock::wall_ms(), room)
}

/// `None`: nobody makes backups, or they have nothing yet.
fn stored(told: BackupStatus, now: u64, room: Option<u64>) -> Option<Stored> {
    let BackupStatus { stored, stored_ms, at_ms, log_room, .. } = told;
    // The log may lie on a volume of its own.
    let room = room.into_iter().chain(log_room).min();
    let age = Duration::from_millis(now.saturating_sub(stored_ms?));
    (now.saturating_sub(at_ms) < LEFT).then_some(Stored { position: stored?, age, room })
}

#[cfg(test)]
mod tests {
    use regent_core::{EngineKind, Position};

    use super::*;

    #[test]
    fn nothing_is_kept_for_a_process_that_is_gone_for_good() {
        let told = |at_ms| BackupStatus {
            at_ms,
            stored: Some(Position::empty(EngineKind::Postgres)),
            stored_ms: Some(1000),
            ..BackupStatus::default()
        };
        assert_eq!(stored(told(2000), 3000, None).map(|stored| stored.age), Some(Duration::from_secs(2)));
        assert_eq!(stored(told(2000), 2000 + LEFT, None), None);
        assert_eq!(stored(BackupStatus { stored: None, ..told(2000) }, 3000, None), None);
    }
}
