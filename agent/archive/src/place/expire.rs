//! Deletes expired base backups and archived WAL or binlog.

use super::Place;
use crate::error::Error;
use crate::layout::{Reign, name};
use crate::retention::Expired;

/// Pieces in one bulk delete.
const BULK: usize = 1000;

// === impl Place ===

impl Place {
    /// Removes what is not kept any more, and what runs that died have left.
    ///
    /// # Errors
    ///
    /// The store refuses, or is away; may be repeated.
    pub async fn expire(&self, expired: &Expired) -> Result<(), Error> {
        // Newest first: an incremental backup without its parent would look like damage.
        for base in expired.bases.iter().rev() {
            self.delete_base(base).await?;
        }
        let Some(from) = &expired.log_before else { return Ok(()) };
        for reign in self.reigns().await?.into_iter().filter(|reign| *reign <= from.0) {
            let spans = self.index_ranges(reign).await?.into_iter();
            // The index first: what it names must be there.
            for (first, last) in spans.filter(|(_, last)| reign < from.0 || *last < from.1) {
                if first > 1 && self.store.exists(&name::piece(reign, first - 1)).await? {
                    self.delete_pieces_before(reign, first).await?;
                }
                self.store.delete(&name::index(reign, first, last)).await?;
                self.delete_pieces(reign, &Vec::from_iter(first..=last)).await?;
            }
            if reign < from.0 {
                self.delete_pieces_before(reign, u64::MAX).await?;
            }
        }
        Ok(())
    }

    /// For the pieces that no index lists.
    async fn delete_pieces_before(&self, reign: Reign, before: u64) -> Result<(), Error> {
        let rest = self.store.numbered_before(&format!("{}/{reign}", name::LOG), before).await?;
        self.delete_pieces(reign, &Vec::from_iter(rest.into_iter().map(|(number, _)| number))).await
    }

    /// The first and last piece of each index of an epoch, in order.
    pub(super) async fn index_ranges(&self, reign: Reign) -> Result<Vec<(u64, u64)>, Error> {
        Ok(self.indexes(reign).await?.into_iter().map(|(first, last, _)| (first, last)).collect())
    }

    pub(super) async fn delete_pieces(&self, reign: Reign, numbers: &[u64]) -> Result<(), Error> {
        for some in numbers.chunks(BULK) {
            self.store.delete_all(some.iter().map(|number| name::piece(reign, *number)).collect()).await?;
        }
        Ok(())
    }
}
