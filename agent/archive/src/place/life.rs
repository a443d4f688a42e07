//! The backups of one data incarnation, as retention sees them.

use jiff::Timestamp;

use super::Place;
use crate::catalogue::{Base, Catalogue, Span};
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

/// What a listing shows of one data incarnation.
#[derive(Clone, Debug, PartialEq)]
pub struct Overview {
    /// See [`Catalogue::bases`].
    pub bases: Vec<Base>,
    /// See [`Catalogue::window`].
    pub window: Vec<Span>,
    /// The time of the newest archived WAL or binlog.
    pub log_end: Option<Timestamp>,
    /// The size of the archived WAL or binlog in the repository.
    pub log_bytes: u64,
}

impl From<&Catalogue> for Overview {
    fn from(catalogue: &Catalogue) -> Self {
        let log_end = catalogue.line().last().map(|piece| piece.complete);
        Self { bases: catalogue.bases().to_vec(), window: catalogue.window(), log_end, log_bytes: catalogue.log_bytes() }
    }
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

    /// Returns what there is and what has expired, and updates the archive's summary. `goes_on` says that these are the
    /// cluster's current data.
    ///
    /// # Errors
    ///
    /// The repository cannot be read.
    pub async fn survey(&self, spans: &Spans, goes_on: bool) -> Result<(Overview, Expired), Error> {
        let outline = self.place.outline_of(self.bases.clone()).await?;
        // A full repository refuses the upload, and needs expiry most.
        if let Err(error) = outline.save().await {
            tracing::warn!(%error, "Cannot replace the archive summary: planning a restore may take longer");
        }
        Ok((Overview::from(&outline.catalogue), spans.expired(&outline.catalogue, &self.names, goes_on)))
    }

    /// Like [`Life::survey`], but it writes nothing, and shows `see` every piece header. That can take gigabytes.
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
