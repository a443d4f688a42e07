//! A replica uploads the log that a new primary lacks, because the primary was cloned or reset its binlog after the last upload.
//!
//! ```text
//!   epoch 4, by m1   ▪ ▪ ▪           m2 is cloned, m1 is lost, m2 is promoted
//!   epoch 5, by m3         ▫ ▫       from the log of the replica
//!            by m2             ▪ ▪   from its own log, once the replica has finished
//! ```
//!
//! Of two writers, only one can create the next piece. A replica never continues after a piece of the primary, so a primary that
//! has stored one is the only writer again.

use std::time::Duration;

use jiff::Timestamp;
use regent_core::Reason;
use regent_core::position::Position;

use super::begin::ArchiveEnd;
use super::{PIECE_SIZE, PrimaryInfo, Shipper, elapsed, read_error};
use crate::error::Error;
use crate::history::blocking;
use crate::history::envelope::{Envelope, ReplicaUpload};
use crate::lineage::{common_prefix, has_reached};

/// A new primary's wait for the replicas.
#[derive(Debug, Default)]
pub(super) struct Wait {
    timeout: Duration,
    /// The number of the piece that is awaited, and since when.
    awaited: Option<(u64, Timestamp)>,
}

impl Wait {
    /// A round that cannot read the repository restarts the wait, because the replicas cannot upload either.
    pub(super) fn interrupt(&mut self) -> Option<(u64, Timestamp)> {
        self.awaited.take()
    }

    /// Fails while the primary should not accept a gap yet. `before` is the result of [`Wait::interrupt`].
    pub(super) fn check(&mut self, end: &ArchiveEnd, before: Option<(u64, Timestamp)>, now: Timestamp) -> Result<(), Error> {
        let number = end.run.next_number;
        let since = before.filter(|(awaited, since)| *awaited == number && *since <= now).map_or(now, |(_, since)| since);
        if end.run.gap_end.is_none() || !end.is_open || elapsed(since, now) >= self.timeout {
            return Ok(());
        }
        self.awaited = Some((number, since));
        let problem =
            "this primary's WAL or binlog begins after the end of the archive: waiting for a replica to upload the rest";
        Err(Error::Invalid(Reason::ArchiveCatchingUp.tag(problem)))
    }
}

impl Shipper {
    /// Before a new primary leaves a gap, its rounds fail with [`Reason::ArchiveCatchingUp`] until no replica has uploaded
    /// anything for `timeout`. The default is not to wait.
    pub fn wait_for_replicas(&mut self, timeout: Duration) {
        self.replica_wait.timeout = timeout;
    }

    /// On a replica that has `held`: continues the archive for `primary`. Returns the number of pieces, which is 0 if this
    /// replica lacks that log too, or if the primary has begun.
    pub async fn upload_for_primary(&mut self, primary: &PrimaryInfo, held: &Position) -> Result<u64, Error> {
        let end = self.find_end(primary).await?;
        if !end.is_open || end.run.gap_end.is_some() {
            return Ok(0);
        }
        if !self.history.creates_atomically().await? {
            return Err(Error::Invalid("the repository has no conditional writes, so only the primary may upload".to_owned()));
        }
        let mut run = self.start_at(end).await?;
        let first = run.next_number;
        loop {
            let limit = common_prefix(held, &primary.held);
            let mut batch;
            (run, batch) =
                blocking(move || run.tail.read(&limit, PIECE_SIZE).map(|batch| (run, batch)).map_err(read_error)).await?;
            let has_progress = run.previous_end.as_ref().is_none_or(|archived| !has_reached(archived, &batch.end));
            if run.next_number == first && !batch.has_more && !has_progress {
                return Ok(0);
            }
            let from_replica = Some(if run.tail.is_between_transactions() { ReplicaUpload::Whole } else { ReplicaUpload::Torn });
            let has_more = batch.has_more;
            if !matches!(held, Position::Postgres(_)) {
                // Members use the same binlog names for different contents.
                batch.extents.iter_mut().for_each(|extent| extent.file = format!("replica-{first}-{}", extent.file));
            }
            // Only the primary knows up to which time the archive is complete.
            let (piece, envelope, bytes) = run.next_piece(batch, run.archived_until);
            let (piece, object) = self.history.encode_piece(piece, Envelope { from_replica, ..envelope }, bytes).await?;
            self.history.put_piece(&piece, object).await?;
            run.next_number += 1;
            if !has_more {
                return Ok(run.next_number - first);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use regent_core::Epoch;
    use regent_core::position::{Lsn, WalPosition};

    use super::*;
    use crate::layout::EpochId;
    use crate::{BackupHistory, Repository};

    const SEGMENT: u64 = 1 << 20;

    /// The archiver of a server that has the WAL segments from `first` on.
    fn member(history: &BackupHistory, first: u64) -> (tempfile::TempDir, Shipper) {
        let data = tempfile::tempdir().unwrap();
        std::fs::create_dir(data.path().join("pg_wal")).unwrap();
        for number in first..20 {
            std::fs::write(data.path().join(format!("pg_wal/00000001{number:016X}")), vec![0; 1 << 20]).unwrap();
        }
        let mut shipper = Shipper::new(history.clone(), data.path().to_owned());
        shipper.wait_for_replicas(Duration::from_secs(30));
        (data, shipper)
    }

    fn primary(epoch: u64, segment: u64, second: i64) -> PrimaryInfo {
        PrimaryInfo {
            reign: EpochId { generation: 0, epoch: Epoch(epoch) },
            member: format!("m{epoch}"),
            held: Position::Postgres(WalPosition { timeline: 1, lsn: Lsn(segment * SEGMENT + 100), ancestors: Vec::new() }),
            asked: Timestamp::from_second(second).unwrap(),
            appointed: BTreeMap::new(),
            promotions: Vec::new(),
            last_loss: None,
            archived_until: None,
        }
    }

    /// A history that ends in segment 0.
    async fn history() -> BackupHistory {
        let repo = Repository::from_object_store(Arc::new(object_store::memory::InMemory::new()), None);
        let history = BackupHistory::open(&repo, "shop", "id");
        member(&history, 0).1.round(&primary(1, 0, 0)).await.unwrap();
        history
    }

    /// Whether the round left a gap. `None` while the primary waits.
    async fn gap(shipper: &mut Shipper, second: i64) -> Option<bool> {
        match shipper.round(&primary(2, 4, second)).await {
            Err(Error::Invalid(problem)) if problem.ends_with("[ArchiveCatchingUp]") => None,
            shipped => Some(shipped.unwrap().gap),
        }
    }

    async fn upload(history: &BackupHistory, first: u64, last: u64) -> u64 {
        let (_data, mut replica) = member(history, first);
        replica.upload_for_primary(&primary(2, 4, 10), &primary(2, last, 0).held).await.unwrap()
    }

    #[tokio::test]
    async fn primary_waits_while_replicas_make_progress_and_continues_after_them() {
        let history = history().await;
        let (_data, mut clone) = member(&history, 3);
        assert_eq!(gap(&mut clone, 10).await, None);
        assert_eq!([upload(&history, 1, 4).await, upload(&history, 0, 1).await, upload(&history, 0, 1).await], [0, 1, 0]);
        assert_eq!(gap(&mut clone, 60).await, None);
        assert_eq!(upload(&history, 1, 3).await, 1);
        assert_eq!(gap(&mut clone, 61).await, Some(false));
        assert_eq!(upload(&history, 0, 4).await, 0, "after a piece of the primary");
    }

    #[tokio::test]
    async fn primary_accepts_the_gap_if_no_replica_uploads() {
        let history = history().await;
        let (_data, mut clone) = member(&history, 3);
        assert_eq!([gap(&mut clone, 10).await, gap(&mut clone, 39).await, gap(&mut clone, 40).await], [None, None, Some(true)]);
        assert_eq!(upload(&history, 0, 4).await, 0);
    }

    #[tokio::test]
    async fn primary_continues_an_interrupted_upload() {
        let (history, primary) = (history().await, primary(2, 19, 10));
        let (data, mut replica) = member(&history, 0);
        std::fs::remove_file(data.path().join(format!("pg_wal/00000001{:016X}", 18))).unwrap();
        replica.upload_for_primary(&primary, &primary.held).await.unwrap_err();
        let (_data, mut clone) = member(&history, 3);
        assert!(!clone.round(&primary).await.unwrap().gap);
    }

    #[tokio::test]
    async fn piece_that_a_replica_stores_first_is_no_fork() {
        let history = history().await;
        let (_data, mut shipper) = member(&history, 0);
        shipper.run = Some(shipper.begin(&primary(2, 4, 10)).await.unwrap());
        assert_eq!(upload(&history, 0, 2).await, 1);
        assert_eq!(gap(&mut shipper, 11).await, Some(false));
    }
}
