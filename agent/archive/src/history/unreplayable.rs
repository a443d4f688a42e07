//! Stores the records of transactions that cannot be replayed, one object each, so that every member and every restore sees them.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use regent_core::Position;

use super::{BackupHistory, Outline, PARALLEL_DOWNLOADS};
use crate::catalogue::{Plan, RecoveryTarget};
use crate::error::Error;
use crate::layout::{Piece, name};
use crate::unreplayable::Unreplayable;

impl BackupHistory {
    /// Idempotent: all replicas report the same transaction, and the first report stays.
    pub async fn record_unreplayable(&self, record: &Unreplayable) -> Result<(), Error> {
        match self.repo.put_checksummed_json(&name::unreplayable(&record.transaction), record).await {
            Err(Error::Taken { .. }) => Ok(()),
            stored => stored,
        }
    }

    /// Removes a record that is obsolete, or that a successful replay has disproved.
    pub async fn forget_unreplayable(&self, record: &Unreplayable) -> Result<(), Error> {
        self.repo.delete(&name::unreplayable(&record.transaction)).await
    }

    /// Whether a restore by `plan` ends before the transaction of `record`. If a target time falls in the transaction's piece, only
    /// that piece can tell, so the end of the binlog is downloaded.
    pub async fn ends_before(&self, plan: &Plan, record: &Unreplayable) -> Result<bool, Error> {
        let is_time = matches!(plan.wish, RecoveryTarget::At(_));
        if !is_time || record.is_in(&plan.reaches) || matches!(plan.position, Position::Postgres(_)) {
            return Ok(false);
        }
        // Older releases marked no piece as standalone. The start of a file still bounds the download.
        let starts_file = |piece: &Piece| piece.extents.first().is_some_and(|first| first.offset == 0);
        let is_start = |pair: &[Piece]| (pair[1].standalone || starts_file(&pair[1])) && !record.is_in(&pair[0].reaches);
        Ok(!record.is_in(&self.preview(&plan.rest_after(plan.pieces.windows(2).rposition(is_start))).await?.reaches))
    }

    /// All readable records, oldest first.
    pub(super) async fn unreplayable(&self) -> Result<Vec<Unreplayable>, Error> {
        let (files, history) = (self.repo.list(name::UNREPLAYABLE, None).await?, &self.without_known_damage());
        let read = |(file, _)| async move { history.find_record(&format!("{}/{file}", name::UNREPLAYABLE)).await };
        let records: Vec<Option<Unreplayable>> = stream::iter(files).map(read).buffered(PARALLEL_DOWNLOADS).try_collect().await?;
        let mut records: Vec<Unreplayable> = records.into_iter().flatten().collect();
        records.sort_by_key(|record| record.at);
        Ok(records)
    }
}

impl Outline {
    /// A transaction that keeps the latest state from being restored until there is a new base backup.
    #[must_use]
    pub fn unreplayable_after_newest_base(&self) -> Option<&Unreplayable> {
        self.catalogue.unreplayable_after_newest_base()
    }

    /// The unreplayable transactions that a restore by `plan` may meet.
    #[must_use]
    pub fn unreplayable_in(&self, plan: &Plan) -> Vec<Unreplayable> {
        self.catalogue.unreplayable_in(plan)
    }

    /// The records that expire with the last base backup that needed their transaction.
    #[must_use]
    pub fn obsolete_unreplayable(&self) -> Vec<Unreplayable> {
        self.catalogue.obsolete_unreplayable()
    }
}
