//! The backups of one data incarnation, as retention sees them. Each restore of a cluster starts a new incarnation.

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::{BackupHistory, Outline};
use crate::catalogue::{BaseBackup, Catalogue, Span};
use crate::damage::Damage;
use crate::error::Error;
use crate::layout::BaseId;
use crate::retention::{Expired, RetentionPeriods, RetentionPolicy};

/// The base backups of a data incarnation, without its WAL or binlog archive.
#[derive(Clone, Debug)]
pub struct Incarnation {
    /// The incarnation's backup history.
    pub place: BackupHistory,
    /// The names of all base backups, finished or not.
    pub names: Vec<BaseId>,
    /// The finished base backups.
    pub bases: Vec<BaseBackup>,
}

/// What a listing shows of one data incarnation.
#[derive(Clone, Debug, PartialEq)]
pub struct Overview {
    /// See [`Catalogue::bases`].
    pub bases: Vec<BaseBackup>,
    /// See [`Catalogue::window`]. It leaves out the times that need a transaction that cannot be replayed.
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
            catalogue.bases().iter().filter(|base| !catalogue.is_usable(base)).map(|base| (base.id.clone(), DIVERGED.to_owned()));
        let log_end = catalogue.lineage().last().map(|piece| piece.complete);
        Self {
            bases: catalogue.bases().to_vec(),
            window: catalogue.replayable_window(),
            log_end,
            log_bytes: catalogue.log_bytes(),
            damage: catalogue.damage.clone(),
            unusable: diverged.chain(catalogue.unusable.clone()).collect(),
        }
    }
}

impl Outline {
    #[must_use]
    pub fn overview(&self) -> Overview {
        Overview::from(&self.catalogue)
    }

    /// See [`RetentionPeriods::expired`].
    #[must_use]
    pub fn expired(&self, periods: &RetentionPeriods, names: &[BaseId], is_current: bool) -> Expired {
        periods.expired(&self.catalogue, names, is_current)
    }

    /// The time that retention uses instead of `now` to compute the age of backups. Long pauses in archiving do not count towards
    /// that age, whether downtime or a forward clock jump caused them.
    #[must_use]
    pub fn retention_clock(&self, policy: &RetentionPolicy, now: Timestamp) -> Timestamp {
        policy.retention_time(&self.catalogue.pauses(now), now)
    }
}

impl Incarnation {
    /// Reads the manifests of the base backups in `history`. `names` lists all its base backups, finished or not.
    pub async fn read(history: BackupHistory, names: Vec<BaseId>) -> Result<Self, Error> {
        let bases = history.bases().await?;
        Ok(Self { place: history, names, bases })
    }

    /// Returns the overview and what has expired, and updates the archive summary. `is_current`: no restore has replaced this
    /// incarnation.
    pub async fn survey(&self, periods: &RetentionPeriods, is_current: bool) -> Result<(Overview, Expired), Error> {
        let outline = self.outline().await?;
        Ok((outline.overview(), outline.expired(periods, &self.names, is_current)))
    }

    /// Reads the archive's summary, and updates it.
    pub async fn outline(&self) -> Result<Outline, Error> {
        let outline = self.place.outline_of(self.bases.clone()).await?;
        // Only warn: a full repository refuses this upload, and must still get its expired backups deleted.
        if let Err(error) = outline.save().await {
            tracing::warn!(%error, "Cannot replace the archive summary: planning a restore may take longer");
        }
        Ok(outline)
    }

    /// Like [`Incarnation::survey`], but it writes nothing, and passes the full catalog to `visit`. That can take gigabytes.
    pub async fn inspect(
        &self,
        periods: &RetentionPeriods,
        is_current: bool,
        visit: impl FnOnce(&Catalogue),
    ) -> Result<Expired, Error> {
        let catalogue = self.place.catalogue_of(self.bases.clone()).await?;
        visit(&catalogue);
        Ok(periods.expired(&catalogue, &self.names, is_current))
    }
}
