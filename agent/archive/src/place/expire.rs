//! Deletes expired base backups and archived WAL or binlog.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::{MANY, Place};
use crate::error::Error;
use crate::layout::{Reign, name};
use crate::retention::Expired;

// === impl Place ===

impl Place {
    /// Removes what is not kept any more, and what runs that died have left.
    ///
    /// # Errors
    ///
    /// The store refuses, or is away; may be repeated.
    pub async fn expire(&self, expired: &Expired) -> Result<(), Error> {
        for base in &expired.bases {
            self.delete_base(base).await?;
        }
        let Some(from) = &expired.log_before else { return Ok(()) };
        for reign in self.store.folders(name::LOG).await?.iter().filter_map(|folder| folder.parse::<Reign>().ok()) {
            if reign > from.0 {
                continue;
            }
            let spans = self.index_ranges(reign).await?.into_iter();
            // The index first: what it names must be there.
            for (first, last) in spans.filter(|(_, last)| reign < from.0 || *last < from.1) {
                self.store.delete(&name::index(reign, first, last)).await?;
                self.delete_pieces(reign, first..=last).await?;
            }
            if reign < from.0 {
                let rest = self.store.list(&format!("{}/{reign}", name::LOG), None).await?;
                self.delete_pieces(reign, rest.iter().filter_map(|(name, _)| name.parse::<u64>().ok())).await?;
            }
        }
        Ok(())
    }

    /// The first and last piece of each index of an epoch, in order.
    pub(super) async fn index_ranges(&self, reign: Reign) -> Result<Vec<(u64, u64)>, Error> {
        let range = |(name, _): &(String, u64)| {
            let (first, last) = name.split_once('-')?;
            Some((first.parse().ok()?, last.parse().ok()?))
        };
        Ok(self.store.list(&format!("{}/{reign}", name::INDEX), None).await?.iter().filter_map(range).collect())
    }

    async fn delete_pieces(&self, reign: Reign, numbers: impl IntoIterator<Item = u64>) -> Result<(), Error> {
        let delete = |number| async move { self.store.delete(&name::piece(reign, number)).await };
        stream::iter(numbers).map(delete).buffer_unordered(MANY).try_collect::<Vec<()>>().await.map(|_| ())
    }
}
