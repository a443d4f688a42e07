//! The backups of one data incarnation. A busy server's archive headers take 200 MB, so only one incarnation's are in memory at a
//! time.

use super::Place;
use crate::catalogue::{Base, Catalogue};
use crate::error::Error;
use crate::layout::BaseId;
use crate::retention::{Expired, Spans};

/// What is known of a life without its log.
#[derive(Clone, Debug)]
pub struct Life {
    /// Where its backups are.
    pub place: Place,
    /// The names of all bases, finished or not.
    pub names: Vec<BaseId>,
    /// Those that were finished.
    pub bases: Vec<Base>,
}

// === impl Life ===

impl Life {
    /// Reads what its bases are; `names` were read before.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    pub async fn read(place: Place, names: Vec<BaseId>) -> Result<Self, Error> {
        let bases = place.bases().await?;
        Ok(Self { place, names, bases })
    }

    /// Reads the log's headers, has `see` look at what they make, and forgets them. Returns what is not kept any more; `goes_on`: these are
    /// the data that the cluster has.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    pub async fn look(&self, spans: &Spans, goes_on: bool, see: impl FnOnce(&Catalogue)) -> Result<Expired, Error> {
        let catalogue = self.place.catalogue_of(self.bases.clone()).await?;
        see(&catalogue);
        Ok(spans.expired(&catalogue, &self.names, goes_on))
    }
}
