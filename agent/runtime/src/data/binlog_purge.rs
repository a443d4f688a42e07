//! Keeps binlogs from filling the data volume. They expire only by age, so a busy day would otherwise stop all members at once.

use std::sync::atomic::Ordering;
use std::time::Duration;

use regent_archive::has_reached;
use regent_core::Position;
use regent_core::view::VolumeView;

use super::log_retention::read_archive_progress;
use crate::server::probes::Prober;
use crate::shutdown::peer_statuses;
use crate::tick;

const PERIOD: Duration = Duration::from_secs(1);
/// The pause after a round that could free nothing. The volume is then full of other things, or of binlogs that are needed.
const FUTILE_PAUSE: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(10);
/// Binlogs are purged to keep this share of the volume free, but no more than [`FREE_BYTES_MAX`].
const FREE_PERCENT: u64 = 25;
const FREE_BYTES_MAX: u64 = 32 << 30;

impl Prober {
    /// Runs until the agent exits.
    pub(crate) async fn purge_binlogs(self) {
        let Some(binlog) = self.engine.binlog_replication() else { return };
        loop {
            tick::sleep(PERIOD).await;
            let missing = self.shared.volume.borrow().map_or(0, missing_bytes);
            if missing == 0 || !self.shared.server_up.load(Ordering::Relaxed) {
                continue;
            }
            let freed = match self.readers_positions().await {
                Some(readers) => {
                    let is_spare = |position: &Position| readers.iter().all(|reader| has_reached(reader, position));
                    let purged = binlog.purge_binlogs(missing, &is_spare, TIMEOUT).await;
                    purged.inspect_err(|error| tracing::debug!(%error, "Cannot purge binlogs")).unwrap_or(0)
                }
                None => 0,
            };
            match freed {
                0 => tick::sleep(FUTILE_PAUSE).await,
                _ => tracing::info!(mib = freed >> 20, "Purged binlogs before their expiry, because the volume is filling"),
            }
        }
    }

    /// The positions of the other members and of the archive. `None` if one is unknown.
    async fn readers_positions(&self) -> Option<Vec<Position>> {
        let (state, peers) = (self.shared.state(), peer_statuses(&self.shared).await);
        let others = state.databases().filter(|(id, _)| *id != self.shared.me);
        let mut positions: Vec<Option<Position>> =
            others.map(|(id, _)| peers.iter().find(|peer| peer.id == id)?.held.clone()).collect();
        if self.shared.operations.config().backup.is_some() {
            positions.push(read_archive_progress(&self.shared).await.map(|archived| archived.position));
        }
        positions.into_iter().collect()
    }
}

fn missing_bytes(volume: VolumeView) -> u64 {
    (volume.size_bytes / 100 * FREE_PERCENT).min(FREE_BYTES_MAX).saturating_sub(volume.free_bytes)
}
