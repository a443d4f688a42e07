//! Detects objects that another copy of the cluster wrote into this backup history (see [`crate::fork`]).

use std::collections::BTreeMap;

use jiff::SignedDuration;

use super::{Serving, Shipper};
use crate::catalogue::PieceId;
use crate::error::Error;
use crate::fork::Fork;
use crate::layout::{Began, Piece, Reign};
use crate::lineage::has;

/// A failover discards commits that were never acknowledged. They are not older than this, unless the replicas were down.
const UNACKNOWLEDGED: SignedDuration = SignedDuration::from_mins(2);

impl Shipper {
    /// Looks for a later epoch, and stores this epoch's record again if it was deleted. Returns whether it was.
    ///
    /// # Errors
    ///
    /// [`Error::Forked`] is also the answer to a primary that was just replaced. It counts only if the lease is valid afterwards.
    pub async fn check_epochs(&self, serving: &Serving) -> Result<bool, Error> {
        let Some(run) = self.run.as_ref().filter(|run| run.reign == serving.reign) else { return Ok(false) };
        let recorded = self.place.recorded_epochs().await?;
        if let Some(later) = recorded.iter().find(|reign| **reign > run.reign) {
            return Err(forked(serving, run.last_stored(), foreign_epoch(*later)));
        }
        let Some(deleted) = run.began.as_ref().filter(|_| !recorded.contains(&run.reign)) else { return Ok(false) };
        self.place.begin_epoch(deleted).await.map(|()| true)
    }

    /// Before the first upload: fails if the archive does not end in this cluster's past.
    pub(super) async fn check_past(&self, serving: &Serving, epochs: &BTreeMap<Reign, Began>) -> Result<(), Error> {
        let own = epochs.values().take_while(|began| !is_foreign(began, serving)).last();
        let why = match (epochs.values().find(|began| is_foreign(began, serving)), own) {
            (Some(foreign), _) => foreign_epoch(foreign.reign),
            (None, Some(own)) if own.reign < serving.reign && self.went_on_elsewhere(own, serving).await? => {
                format!("epoch {} went on with transactions that this server never had", own.reign.epoch)
            }
            (None, _) => return Ok(()),
        };
        let mut last = None;
        if let Some((own, archived)) = own.zip(serving.archived) {
            // The status has whole milliseconds.
            let piece = self.newest_where(own.reign, |piece| piece.complete.as_millisecond() <= archived.as_millisecond());
            last = piece.await?.map(|piece| piece.id()).or(own.follows);
        }
        Err(forked(serving, last, why))
    }

    /// Whether the previous epoch has transactions that this server lacks, and that no crash or failover explains.
    async fn went_on_elsewhere(&self, previous: &Began, serving: &Serving) -> Result<bool, Error> {
        let is_explained =
            previous.reign.generation != serving.reign.generation || serving.last_loss > Some(previous.reign.epoch);
        let Some(archived) = serving.archived.filter(|_| !is_explained) else { return Ok(false) };
        let Some(last) = self.newest_where(previous.reign, |_| true).await? else { return Ok(false) };
        let is_lacked = |mut piece: Piece| {
            piece.add_ancestors(&previous.position);
            piece.complete.as_millisecond() > archived.as_millisecond() && !has(&serving.held, &piece.reaches)
        };
        if !is_lacked(last.clone()) {
            return Ok(false);
        }
        let only_restarted = serving.appointed.range(previous.reign.epoch..).all(|(_, member)| *member == serving.member);
        // A crash can tear the last record, so the last piece proves nothing.
        let margin = if only_restarted { SignedDuration::ZERO } else { UNACKNOWLEDGED };
        let settled = self.newest_where(previous.reign, |piece| last.complete.duration_since(piece.complete) > margin).await?;
        Ok(settled.is_some_and(is_lacked))
    }

    /// Searches an epoch for the last piece that `is_early`. Pieces that have expired count as early.
    async fn newest_where(&self, reign: Reign, is_early: impl Fn(&Piece) -> bool) -> Result<Option<Piece>, Error> {
        let last = self.place.last_piece(reign).await?.unwrap_or(0);
        let (mut low, mut high, mut probe, mut found) = (0, last + 1, last, None);
        while probe > low {
            match self.place.find_header(reign, probe).await? {
                Some(piece) if !is_early(&piece) => high = probe,
                piece => (low, found) = (probe, piece.or(found)),
            }
            probe = low.midpoint(high);
        }
        Ok(found)
    }
}

fn is_foreign(began: &Began, serving: &Serving) -> bool {
    let ours = serving.promotion(began.reign).map(|promotion| promotion.at_ms);
    began.reign > serving.reign || ours.zip(began.promoted_ms).is_some_and(|(ours, theirs)| ours != theirs)
}

fn foreign_epoch(reign: Reign) -> String {
    format!("another copy of the cluster began epoch {}", reign.epoch)
}

pub(super) fn forked(serving: &Serving, last: Option<PieceId>, why: String) -> Error {
    Error::Forked(Box::new(Fork { of: String::new(), last, why, noticed_in: serving.promotion(serving.reign) }))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use regent_core::Epoch;
    use regent_core::position::{Lsn, Position, WalPosition};

    use super::*;
    use crate::fork::Promotion;
    use crate::{Place, Store};

    /// Two archivers of one history, whose servers have the same WAL.
    fn pair() -> (tempfile::TempDir, [Shipper; 2]) {
        let data = tempfile::tempdir().unwrap();
        std::fs::create_dir(data.path().join("pg_wal")).unwrap();
        std::fs::write(data.path().join("pg_wal/000000010000000000000000"), vec![0; 1 << 20]).unwrap();
        let place = Place::open(&Store::of(Arc::new(object_store::memory::InMemory::new()), None), "shop", "id");
        let shippers = [(); 2].map(|()| Shipper::new(place.clone(), data.path().to_owned()));
        (data, shippers)
    }

    /// The server writes one byte each second.
    fn serving(epoch: u64, promoted_ms: u64, lsn: u32) -> Serving {
        let reign = Reign { generation: 0, epoch: Epoch(epoch) };
        Serving {
            reign,
            member: "m1".to_owned(),
            held: Position::Postgres(WalPosition { timeline: 1, lsn: Lsn(lsn.into()), ancestors: Vec::new() }),
            asked: jiff::Timestamp::from_second(lsn.into()).unwrap(),
            appointed: BTreeMap::new(),
            promotions: vec![Promotion::new(reign, promoted_ms)],
            last_loss: None,
            archived: None,
        }
    }

    /// The last piece of a fork's past.
    fn fork_after<T>(result: Result<T, Error>) -> Option<u64> {
        if let Err(Error::Forked(fork)) = result {
            Some(fork.last.map_or(0, |(_, number)| number))
        } else {
            result.map(|_| None).unwrap()
        }
    }

    #[tokio::test]
    async fn a_clone_with_its_memory_is_met_in_a_piece_and_a_restarted_one_in_an_epoch() {
        let (_data, [mut production, mut clone]) = pair();
        production.round(&serving(1, 7, 100)).await.unwrap();
        assert_eq!(fork_after(clone.round(&serving(1, 8, 200)).await), Some(0));
        clone.round(&serving(1, 7, 200)).await.unwrap();
        assert_eq!(fork_after(production.round(&serving(1, 7, 300)).await), Some(1));
        clone.round(&serving(2, 9, 200)).await.unwrap();
        assert_eq!(fork_after(production.check_epochs(&serving(1, 7, 300)).await), Some(1));
    }

    #[tokio::test]
    async fn a_reverted_server_is_a_fork_and_a_crash_or_an_accepted_loss_is_none() {
        for (lsn, known, last_loss, expected) in
            [(100, 100, None, Some(1)), (290, 100, None, None), (100, 300, None, None), (100, 100, Some(Epoch(2)), None)]
        {
            let (_data, [mut before, mut after]) = pair();
            for lsn in [100, 200, 300] {
                before.round(&serving(1, 7, lsn)).await.unwrap();
            }
            let restarted = Serving { archived: jiff::Timestamp::from_second(known).ok(), last_loss, ..serving(2, 9, lsn) };
            assert_eq!(fork_after(after.round(&restarted).await), expected, "{restarted:?}");
        }
    }
}
