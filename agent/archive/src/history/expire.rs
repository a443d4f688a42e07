//! Deletes expired base backups and archived WAL or binlog.

use super::BackupHistory;
use crate::error::Error;
use crate::layout::{EpochId, name};
use crate::retention::Expired;

/// Pieces (archived WAL or binlog chunks) per bulk delete.
const DELETE_BATCH: usize = 1000;

impl BackupHistory {
    /// Deletes expired objects and the leftovers of aborted runs. Idempotent.
    pub async fn expire(&self, expired: &Expired) -> Result<(), Error> {
        // Newest first: an incremental backup without its parent would look like damage.
        for base in expired.bases.iter().rev() {
            self.delete_base(base).await?;
        }
        let Some(from) = &expired.log_before else { return Ok(()) };
        for epoch in self.archived_epochs().await?.into_iter().filter(|epoch| *epoch <= from.0) {
            let ranges = self.index_ranges(epoch).await?.into_iter();
            // Deletes the index first, because every piece that an index lists must exist.
            for (first, last) in ranges.filter(|(_, last)| epoch < from.0 || *last < from.1) {
                if first > 1 && self.repo.exists(&name::piece(epoch, first - 1)).await? {
                    self.delete_pieces_before(epoch, first).await?;
                }
                self.repo.delete(&name::index(epoch, first, last)).await?;
                self.delete_pieces(epoch, &Vec::from_iter(first..=last)).await?;
            }
            if epoch < from.0 {
                self.delete_pieces_before(epoch, u64::MAX).await?;
            }
        }
        Ok(())
    }

    /// Deletes an epoch's pieces numbered below `before`. It lists the directory, so it also finds pieces that are in no index.
    async fn delete_pieces_before(&self, epoch: EpochId, before: u64) -> Result<(), Error> {
        let rest = self.repo.numbered_before(&format!("{}/{epoch}", name::LOG), before).await?;
        self.delete_pieces(epoch, &Vec::from_iter(rest.into_iter().map(|(number, _)| number))).await
    }

    /// The first and last piece of each index of an epoch, in order.
    pub(super) async fn index_ranges(&self, epoch: EpochId) -> Result<Vec<(u64, u64)>, Error> {
        Ok(self.indexes(epoch).await?.into_iter().map(|(first, last, _)| (first, last)).collect())
    }

    pub(super) async fn delete_pieces(&self, epoch: EpochId, numbers: &[u64]) -> Result<(), Error> {
        for batch in numbers.chunks(DELETE_BATCH) {
            self.repo.delete_all(batch.iter().map(|number| name::piece(epoch, *number)).collect()).await?;
        }
        Ok(())
    }
}
