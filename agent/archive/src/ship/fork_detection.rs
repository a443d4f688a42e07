//! Detects objects that another copy of the cluster wrote into this backup history (see [`crate::fork`]).

use std::collections::BTreeMap;

use jiff::SignedDuration;

use super::{PrimaryInfo, Shipper};
use crate::catalogue::PieceId;
use crate::error::Error;
use crate::fork::Fork;
use crate::layout::{EpochId, EpochStart, Piece};
use crate::lineage::has_reached;

/// The maximum age of the unacknowledged commits that a failover discards, unless the replicas were down.
const UNACKED_AGE_MAX: SignedDuration = SignedDuration::from_mins(2);

impl Shipper {
    /// Fails if the repository has a later epoch. Stores this epoch's record again if it was deleted, and then returns true.
    ///
    /// # Errors
    ///
    /// [`Error::Forked`] if there is a later epoch. A primary that was just replaced also gets this error. So it shows a real
    /// fork only if this primary still holds its lease after the call.
    pub async fn check_epochs(&self, primary: &PrimaryInfo) -> Result<bool, Error> {
        let Some(run) = self.run.as_ref().filter(|run| run.epoch == primary.reign) else { return Ok(false) };
        let recorded = self.history.recorded_epochs().await?;
        if let Some(later) = recorded.iter().find(|epoch| **epoch > run.epoch) {
            return Err(fork_error(primary, run.last_stored(), foreign_epoch_message(*later)));
        }
        let Some(deleted) = run.epoch_start.as_ref().filter(|_| !recorded.contains(&run.epoch)) else { return Ok(false) };
        self.history.begin_epoch(deleted).await.map(|()| true)
    }

    /// Before the first upload: fails if the end of the archive is not in this cluster's history.
    pub(super) async fn check_no_fork(&self, primary: &PrimaryInfo, epochs: &BTreeMap<EpochId, EpochStart>) -> Result<(), Error> {
        let own = epochs.values().take_while(|start| !is_foreign(start, primary)).last();
        let reason = match (epochs.values().find(|start| is_foreign(start, primary)), own) {
            (Some(foreign), _) => foreign_epoch_message(foreign.reign),
            (None, Some(own)) if own.reign < primary.reign && self.was_continued_by_another_copy(own, primary).await? => {
                format!("epoch {} continued with transactions that this server never had", own.reign.epoch)
            }
            (None, _) => return Ok(()),
        };
        let mut last = None;
        if let Some((own, archived)) = own.zip(primary.archived_until) {
            // Compare in milliseconds, the precision of the backup status.
            let piece = self.last_piece_where(own.reign, |piece| piece.complete.as_millisecond() <= archived.as_millisecond());
            last = piece.await?.map(|piece| piece.id()).or(own.follows);
        }
        Err(fork_error(primary, last, reason))
    }

    /// Whether the previous epoch has transactions that this server lacks, and that no crash or failover explains.
    async fn was_continued_by_another_copy(&self, previous: &EpochStart, primary: &PrimaryInfo) -> Result<bool, Error> {
        let is_explained =
            previous.reign.generation != primary.reign.generation || primary.last_loss > Some(previous.reign.epoch);
        let Some(archived) = primary.archived_until.filter(|_| !is_explained) else { return Ok(false) };
        let Some(last) = self.last_piece_where(previous.reign, |_| true).await? else { return Ok(false) };
        let is_missing = |mut piece: Piece| {
            piece.add_ancestors(&previous.position);
            piece.complete.as_millisecond() > archived.as_millisecond() && !has_reached(&primary.held, &piece.reaches)
        };
        if !is_missing(last.clone()) {
            return Ok(false);
        }
        let only_restarted = primary.appointed.range(previous.reign.epoch..).all(|(_, member)| *member == primary.member);
        // A crash can tear the last record, so require that the server also lacks an older piece (archived log chunk).
        let margin = if only_restarted { SignedDuration::ZERO } else { UNACKED_AGE_MAX };
        let older = self.last_piece_where(previous.reign, |piece| last.complete.duration_since(piece.complete) > margin).await?;
        Ok(older.is_some_and(is_missing))
    }

    /// Binary-searches an epoch for the last piece that satisfies `is_early`. At an expired piece, the search continues with the
    /// later pieces.
    async fn last_piece_where(&self, epoch: EpochId, is_early: impl Fn(&Piece) -> bool) -> Result<Option<Piece>, Error> {
        let last = self.history.last_piece(epoch).await?.unwrap_or(0);
        let (mut low, mut high, mut probe, mut found) = (0, last + 1, last, None);
        while probe > low {
            match self.history.find_header(epoch, probe).await? {
                Some(piece) if !is_early(&piece) => high = probe,
                piece => (low, found) = (probe, piece.or(found)),
            }
            probe = low.midpoint(high);
        }
        Ok(found)
    }
}

fn is_foreign(start: &EpochStart, primary: &PrimaryInfo) -> bool {
    let ours = primary.promotion(start.reign).map(|promotion| promotion.at_ms);
    start.reign > primary.reign || ours.zip(start.promoted_ms).is_some_and(|(ours, recorded)| ours != recorded)
}

fn foreign_epoch_message(epoch_id: EpochId) -> String {
    format!("another copy of the cluster began epoch {}", epoch_id.epoch)
}

pub(super) fn fork_error(primary: &PrimaryInfo, last: Option<PieceId>, reason: String) -> Error {
    Error::Forked(Box::new(Fork { parent: String::new(), last, reason, detected_in: primary.promotion(primary.reign) }))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use regent_core::Epoch;
    use regent_core::position::{Lsn, Position, WalPosition};

    use super::*;
    use crate::fork::Promotion;
    use crate::{BackupHistory, Repository};

    /// Two archivers of one history, whose servers have the same WAL.
    fn shipper_pair() -> (tempfile::TempDir, [Shipper; 2]) {
        let data = tempfile::tempdir().unwrap();
        std::fs::create_dir(data.path().join("pg_wal")).unwrap();
        std::fs::write(data.path().join("pg_wal/000000010000000000000000"), vec![0; 1 << 20]).unwrap();
        let repo = Repository::from_object_store(Arc::new(object_store::memory::InMemory::new()), None);
        let history = BackupHistory::open(&repo, "shop", "id");
        let shippers = [(); 2].map(|()| Shipper::new(history.clone(), data.path().to_owned()));
        (data, shippers)
    }

    /// The status of a primary at `lsn`. It writes one byte each second, so `lsn` is also its clock.
    fn primary(epoch: u64, promoted_ms: u64, lsn: u32) -> PrimaryInfo {
        let epoch_id = EpochId { generation: 0, epoch: Epoch(epoch) };
        PrimaryInfo {
            reign: epoch_id,
            member: "m1".to_owned(),
            held: Position::Postgres(WalPosition { timeline: 1, lsn: Lsn(lsn.into()), ancestors: Vec::new() }),
            asked: jiff::Timestamp::from_second(lsn.into()).unwrap(),
            appointed: BTreeMap::new(),
            promotions: vec![Promotion::new(epoch_id, promoted_ms)],
            last_loss: None,
            archived_until: None,
        }
    }

    /// The number of the last piece before the fork. `None` without a fork.
    fn fork_point<T>(result: Result<T, Error>) -> Option<u64> {
        if let Err(Error::Forked(fork)) = result {
            Some(fork.last.map_or(0, |(_, number)| number))
        } else {
            result.map(|_| None).unwrap()
        }
    }

    #[tokio::test]
    async fn cloned_cluster_is_detected_by_a_conflicting_log_chunk_or_epoch_record() {
        let (_data, [mut production, mut clone]) = shipper_pair();
        production.round(&primary(1, 7, 100)).await.unwrap();
        assert_eq!(fork_point(clone.round(&primary(1, 8, 200)).await), Some(0));
        clone.round(&primary(1, 7, 200)).await.unwrap();
        assert_eq!(fork_point(production.round(&primary(1, 7, 300)).await), Some(1));
        clone.round(&primary(2, 9, 200)).await.unwrap();
        assert_eq!(fork_point(production.check_epochs(&primary(1, 7, 300)).await), Some(1));
    }

    #[tokio::test]
    async fn server_reverted_to_a_snapshot_is_a_fork_but_a_crash_or_accepted_data_loss_is_not() {
        for (lsn, known, last_loss, expected) in
            [(100, 100, None, Some(1)), (290, 100, None, None), (100, 300, None, None), (100, 100, Some(Epoch(2)), None)]
        {
            let (_data, [mut before, mut after]) = shipper_pair();
            for lsn in [100, 200, 300] {
                before.round(&primary(1, 7, lsn)).await.unwrap();
            }
            let restarted =
                PrimaryInfo { archived_until: jiff::Timestamp::from_second(known).ok(), last_loss, ..primary(2, 9, lsn) };
            assert_eq!(fork_point(after.round(&restarted).await), expected, "{restarted:?}");
        }
    }
}
