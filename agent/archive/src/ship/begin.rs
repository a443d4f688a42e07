//! Finds the end of the archive, and the same position in the WAL or binlog of a new primary.
//!
//! ```text
//!   epoch 4, by m1, stored   ▪ ▪ ▪ ▪│▪ discarded: m2 was promoted without it
//!   epoch 5, by m2, nothing         │
//!   epoch 6, by m1                  └ continues here: its binlog has that piece's last transaction, with the same time
//! ```
//!
//! A former primary that is promoted again reuses the GTIDs of transactions that a failover discarded, so commit times are
//! compared too.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;
use regent_core::Epoch;
use regent_core::position::Position;

use super::{EpochRun, PrimaryInfo, Shipper, read_error};
use crate::error::Error;
use crate::history::blocking;
use crate::history::envelope::ReplicaUpload;
use crate::layout::{EpochId, EpochStart, Piece, name};
use crate::lineage::common_prefix;
use crate::tail::{Tail, TailError, find_in_binlogs};

/// How many pieces (archived log chunks) at the end of an epoch are compared with the server's own log.
const COMPARED_PIECES: u64 = 64;
const PARALLEL_READS: usize = 16;

/// The end of the archive, and the same position in the server's WAL or binlog.
pub(super) struct ArchiveEnd {
    pub(super) run: EpochRun,
    /// The epoch's start record, if it must be stored before the first piece.
    new_record: Option<EpochStart>,
    /// There is an earlier epoch, and the primary has stored no piece of its own.
    pub(super) is_open: bool,
}

impl Shipper {
    pub(super) async fn begin(&mut self, primary: &PrimaryInfo) -> Result<EpochRun, Error> {
        let waited = self.replica_wait.interrupt();
        let end = self.find_end(primary).await?;
        self.replica_wait.check(&end, waited, primary.asked)?;
        self.start_at(end).await
    }

    pub(super) async fn start_at(&self, end: ArchiveEnd) -> Result<EpochRun, Error> {
        if let Some(record) = &end.new_record {
            self.history.begin_epoch(record).await?;
        }
        Ok(end.run)
    }

    /// Stores nothing in the archive.
    pub(super) async fn find_end(&mut self, primary: &PrimaryInfo) -> Result<ArchiveEnd, Error> {
        self.history = self.history.without_known_damage();
        let epochs = self.history.epochs().await?;
        self.history.check_access().await?;
        self.check_no_fork(primary, &epochs).await?;
        let recorded = epochs.get(&primary.reign);
        let has_earlier = epochs.range(..primary.reign).next().is_some();
        let Some(number) = self.history.last_piece(primary.reign).await? else {
            let run = self.first_run(primary, &epochs).await?;
            // A damaged epoch record is not overwritten, because the epoch's first piece carries a copy.
            let is_new = recorded.is_none() && !self.history.is_damaged(&name::epoch(primary.reign));
            return Ok(ArchiveEnd { new_record: run.epoch_start.clone().filter(|_| is_new), run, is_open: has_earlier });
        };
        let (piece, envelope) = self.history.find_with_envelope(primary.reign, number).await?.unzip();
        let from_replica = envelope.and_then(|envelope| envelope.from_replica);
        let run = EpochRun { epoch_start: recorded.cloned(), ..self.resume(primary, number, piece, from_replica).await? };
        Ok(ArchiveEnd { run, new_record: None, is_open: has_earlier && from_replica.is_some() })
    }

    /// Starts an epoch that has no piece yet.
    async fn first_run(&self, primary: &PrimaryInfo, epochs: &BTreeMap<EpochId, EpochStart>) -> Result<EpochRun, Error> {
        let recorded = epochs.get(&primary.reign);
        let previous = match recorded {
            Some(recorded) => recorded.follows,
            None => self.find_previous_piece(primary, epochs).await?,
        };
        let stored = match previous {
            Some((epoch, number)) => self.history.find_header(epoch, number).await?.map(|mut piece| {
                if let Some(record) = epochs.get(&epoch) {
                    piece.add_ancestors(&record.position);
                }
                (piece.reaches, piece.complete)
            }),
            None => None,
        };
        let complete = stored.as_ref().map_or(primary.asked, |(_, complete)| *complete);
        // Leave out archived transactions that a failover discarded, because this server does not have them.
        let previous_end = stored.map(|(stored, _)| common_prefix(&stored, &primary.held));
        let (data, position, stored) = (self.data_dir.clone(), primary.held.clone(), previous_end.clone());
        let start = blocking(move || Tail::begin(&data, stored.as_ref(), &position).map_err(read_error)).await?;
        let record = recorded.cloned().unwrap_or_else(|| EpochStart {
            reign: primary.reign,
            position: primary.held.clone(),
            at: primary.asked,
            member: primary.member.clone(),
            follows: previous.filter(|_| start.gap_end.is_none()),
            promoted_ms: primary.promotion(primary.reign).map(|promotion| promotion.at_ms),
        });
        let complete = if start.gap_end.is_some() { primary.asked } else { complete };
        Ok(EpochRun {
            epoch_start: Some(record),
            previous_end,
            ..EpochRun::new(primary.reign, 1, start.tail, start.gap_end, complete)
        })
    }

    /// Continues the current epoch after `piece`: after an archiver restart, a failed round, or a replica's uploads.
    async fn resume(
        &self,
        primary: &PrimaryInfo,
        number: u64,
        piece: Option<Piece>,
        from_replica: Option<ReplicaUpload>,
    ) -> Result<EpochRun, Error> {
        let last = piece.iter().flat_map(|piece| &piece.extents).rfind(|extent| !extent.file.ends_with(".history")).cloned();
        let (previous_end, complete) = piece.map_or((None, primary.asked), |mut piece| {
            if from_replica.is_some() {
                piece.add_ancestors(&primary.held);
            }
            (Some(piece.reaches), piece.complete)
        });
        let (data, position, end) = (self.data_dir.clone(), primary.held.clone(), last.clone().zip(previous_end.clone()));
        let start = blocking(move || {
            let begin = |archived| Tail::begin(&data, archived, &position).map(|start| (start.tail, start.gap_end));
            let resumed = match &end {
                Some(_) if from_replica == Some(ReplicaUpload::Torn) => begin(None),
                Some((_, archived)) if from_replica.is_some() => begin(Some(archived)),
                Some((last, archived)) => Tail::resume(&data, last, archived, &position).map(|tail| (tail, None)),
                None => Err(TailError::Purged("the end of the archive".to_owned())),
            };
            if let Err(TailError::Purged(what)) = resumed {
                tracing::warn!(what, "Cannot continue the WAL or binlog archive: a new base backup is needed");
                return begin(None).map_err(read_error);
            }
            resumed.map_err(read_error)
        });
        let (tail, gap_end) = start.await?;
        let mut run = EpochRun::new(primary.reign, number + 1, tail, gap_end, complete);
        (run.last_extent, run.previous_end) = (last, previous_end);
        // Reload the unindexed pieces, so that the next index leaves no gap in which readers would miss pieces.
        run.unindexed = self.history.unindexed_headers(primary.reign).await?;
        Ok(run)
    }

    /// The newest piece of an older epoch whose position denotes the same transactions on this server.
    async fn find_previous_piece(
        &self,
        primary: &PrimaryInfo,
        epochs: &BTreeMap<EpochId, EpochStart>,
    ) -> Result<Option<(EpochId, u64)>, Error> {
        let mut next = epochs.range(..primary.reign).next_back().map(|(_, record)| record);
        while let Some(record) = next {
            let Some(number) = self.history.last_piece(record.reign).await? else {
                next = record.follows.and_then(|(epoch, _)| epochs.get(&epoch));
                continue;
            };
            if has_unique_positions(record, primary) {
                return Ok(Some((record.reign, number)));
            }
            if matches!(primary.held, Position::Postgres(_)) {
                tracing::warn!(epoch = %record.reign.epoch, "A timeline may have been reused: a new base backup is needed");
                return Ok(None);
            }
            return self.last_common_piece((record.reign, number), epochs).await;
        }
        Ok(None)
    }

    /// The newest piece of an epoch whose last transaction this server has, too.
    async fn last_common_piece(
        &self,
        (epoch_id, newest): (EpochId, u64),
        epochs: &BTreeMap<EpochId, EpochStart>,
    ) -> Result<Option<(EpochId, u64)>, Error> {
        let numbers = (1..=newest).rev().take(usize::try_from(COMPARED_PIECES).unwrap_or(usize::MAX));
        let headers = stream::iter(numbers).map(|number| self.history.find_header(epoch_id, number)).buffered(PARALLEL_READS);
        let pieces: Vec<Option<Piece>> = headers.try_collect().await?;
        let mut ends: Vec<(u64, (String, Timestamp))> =
            pieces.into_iter().flatten().filter_map(|piece| Some((piece.number, piece.last?))).collect();
        if ends.is_empty() {
            ends.extend(self.last_transaction((epoch_id, newest), epochs).await?.map(|last| (newest, last)));
        }
        let (data, candidates) = (self.data_dir.clone(), ends.iter().map(|(_, last)| last.clone()).collect::<Vec<_>>());
        let found = blocking(move || find_in_binlogs(&data, &candidates).map_err(read_error)).await?;
        let common = ends.iter().zip(found).find(|(_, found)| *found).map(|((number, _), _)| (epoch_id, *number));
        if common.is_none() {
            tracing::warn!(epoch = %epoch_id.epoch, "Archived positions may have been reused: a new base backup is needed");
        }
        Ok(common)
    }

    /// The last transaction up to a piece, however long the cluster was idle before that.
    async fn last_transaction(
        &self,
        (mut epoch, mut number): (EpochId, u64),
        epochs: &BTreeMap<EpochId, EpochStart>,
    ) -> Result<Option<(String, Timestamp)>, Error> {
        while let Some(mut first) = self.history.find_header(epoch, number).await? {
            // Bisect for the first piece with this position. An expired one counts as earlier.
            let mut earlier = 0;
            while earlier + 1 < first.number {
                let middle = earlier.midpoint(first.number);
                match self.history.find_header(epoch, middle).await?.filter(|piece| piece.reaches == first.reaches) {
                    Some(piece) => first = piece,
                    None => earlier = middle,
                }
            }
            match epochs.get(&epoch).and_then(|start| start.follows) {
                Some(previous) if first.last.is_none() && first.number == 1 && previous.0 < epoch => (epoch, number) = previous,
                _ => return Ok(first.last),
            }
        }
        Ok(None)
    }
}

/// Whether `existing`, which has the name of `piece`, may be from a previous archiver that died before it got the reply.
pub(super) fn may_be_retry(piece: &Piece, existing: &Piece) -> bool {
    let start = |piece: &Piece| piece.extents.first().map(|extent| (extent.file.clone(), extent.offset));
    let same_lineage = existing.reaches.contains(&piece.reaches) || piece.reaches.contains(&existing.reaches);
    // It suffices that both pieces continue from the same position. Their first file and offset can still differ, if the old
    // archiver found nothing new or the timeline changed.
    existing.previous_end.is_some() && existing.previous_end == piece.previous_end
        || same_lineage && start(existing) == start(piece)
}

/// Whether the positions archived in the epoch `old` are certain to denote the same transactions on the current primary.
fn has_unique_positions(old: &EpochStart, primary: &PrimaryInfo) -> bool {
    let is_same_generation = old.reign.generation == primary.reign.generation;
    // On PostgreSQL, each epoch has its own timeline. Only a recovery from quorum loss can use an epoch's number again.
    if matches!(primary.held, Position::Postgres(_)) {
        let had_other_primary = primary.appointed.get(&old.reign.epoch).is_some_and(|member| *member != old.member);
        return is_same_generation || old.reign.epoch < primary.reign.epoch && !had_other_primary;
    }
    if !is_same_generation {
        return false;
    }
    let between = old.reign.epoch.0 + 1..primary.reign.epoch.0;
    let had_other_primary = |epoch: u64| primary.appointed.get(&Epoch(epoch)).is_some_and(|member| *member != old.member);
    let had_same_primary = |epoch: u64| primary.appointed.get(&Epoch(epoch)) == Some(&old.member);
    // Only a failover to another member discards transactions. A restart or an undone restore keeps them.
    let has_stayed = old.member == primary.member && between.clone().all(had_same_primary);
    between.is_empty() || has_stayed || (old.member != primary.member && between.into_iter().all(had_other_primary))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use regent_core::EngineKind;
    use regent_logformat::binlog::{MAGIC, uuid};

    use super::*;
    use crate::binlog::fixtures::{event, gtid};
    use crate::binlog::kind;
    use crate::{BackupHistory, Repository};

    #[tokio::test]
    async fn idle_primary_that_returns_after_another_continues_the_archive() {
        let repo = Repository::from_object_store(Arc::new(object_store::memory::InMemory::new()), None);
        let data = tempfile::tempdir().unwrap();
        let log = [MAGIC.to_vec(), event(kind::FORMAT, &[0; 6]), gtid(1), event(kind::XID, &[0; 8])];
        std::fs::write(data.path().join("binlog.index"), "binlog.1\n").unwrap();
        std::fs::write(data.path().join("binlog.1"), log.concat()).unwrap();
        let mut shipper = Shipper::new(BackupHistory::open(&repo, "shop", "id"), data.path().to_owned());
        let mut gaps = Vec::new();
        for (minute, epoch) in (1..).zip([1; 70].into_iter().chain([3; 70]).chain([5])) {
            let (promotions, last_loss, archived_until) = Default::default();
            let primary = PrimaryInfo {
                reign: EpochId { generation: 0, epoch: Epoch(epoch) },
                member: "m1".to_owned(),
                held: Position::Mysql(format!("{}:1", uuid(&[0xab; 16])).parse().unwrap()),
                asked: Timestamp::from_second(minute * 60).unwrap(),
                appointed: (1..).map(Epoch).zip(["m1", "m2", "m1", "m2", "m1"].map(str::to_owned)).collect(),
                promotions,
                last_loss,
                archived_until,
            };
            gaps.extend(shipper.round(&primary).await.unwrap().gap.then_some(epoch));
        }
        assert_eq!(gaps, [1], "only the start of the archive");
    }

    /// `members` are the primaries of the epochs 1, 2 and 3.
    fn is_first_epoch_unique(members: [&str; 3]) -> bool {
        let (held, at) = (Position::empty(EngineKind::Mysql), Timestamp::UNIX_EPOCH);
        let epoch = |epoch| EpochId { generation: 0, epoch: Epoch(epoch) };
        let [first, _, last] = members.map(str::to_owned);
        let old = EpochStart { reign: epoch(1), position: held.clone(), at, member: first, follows: None, promoted_ms: None };
        let appointed = (1..).map(Epoch).zip(members.map(str::to_owned)).collect();
        let (promotions, last_loss, archived_until) = Default::default();
        let primary =
            PrimaryInfo { reign: epoch(3), member: last, held, asked: at, appointed, promotions, last_loss, archived_until };
        has_unique_positions(&old, &primary)
    }

    #[test]
    fn only_a_primary_that_returns_after_another_may_reuse_positions() {
        assert_eq!([["m1", "m1", "m1"], ["m1", "m2", "m1"], ["m1", "m2", "m3"]].map(is_first_epoch_unique), [true, false, true]);
    }
}
