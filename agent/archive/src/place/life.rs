//! The backups of one data incarnation, as retention sees them.

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::{Outline, Place};
use crate::catalogue::{Base, Catalogue, Span};
use crate::damage::Damage;
use crate::error::Error;
use crate::layout::BaseId;
use crate::retention::{Expired, Keep, Spans};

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
    /// The objects that are known to be unreadable.
    pub damage: Vec<Damage>,
    /// The base backups that no restore can start from, and why.
    pub unusable: BTreeMap<BaseId, String>,
}

impl From<&Catalogue> for Overview {
    fn from(catalogue: &Catalogue) -> Self {
        const DIVERGED: &str = "it has transactions that a failover discarded, or that another copy of the cluster wrote";
        let diverged =
            catalogue.bases().iter().filter(|base| !catalogue.is_good(base)).map(|base| (base.id.clone(), DIVERGED.to_owned()));
        let log_end = catalogue.line().last().map(|piece| piece.complete);
        Self {
            bases: catalogue.bases().to_vec(),
            window: catalogue.window(),
            log_end,
            log_bytes: catalogue.log_bytes(),
            damage: catalogue.damage.clone(),
            unusable: diverged.chain(catalogue.unusable.clone()).collect(),
        }
    }
}

impl Outline {
    /// What a listing shows.
    #[must_use]
    pub fn overview(&self) -> Overview {
        Overview::from(&self.catalogue)
    }

    /// See [`Spans::expired`].
    #[must_use]
    pub fn expired(&self, spans: &Spans, names: &[BaseId], goes_on: bool) -> Expired {
        spans.expired(&self.catalogue, names, goes_on)
    }

    /// The time by which backups age. A clock that jumps ahead looks like a stopped cluster, so neither counts.
    #[must_use]
    pub fn retention_clock(&self, keep: &Keep, now: Timestamp) -> Timestamp {
        keep.clock(&self.catalogue.pauses(now), now)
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
        let outline = self.outline().await?;
        Ok((outline.overview(), outline.expired(spans, &self.names, goes_on)))
    }

    /// Reads the archive's summary, and updates it.
    pub async fn outline(&self) -> Result<Outline, Error> {
        let outline = self.place.outline_of(self.bases.clone()).await?;
        // A full repository refuses the upload, and needs expiry most.
        if let Err(error) = outline.save().await {
            tracing::warn!(%error, "Cannot replace the archive summary: planning a restore may take longer");
        }
        Ok(outline)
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
