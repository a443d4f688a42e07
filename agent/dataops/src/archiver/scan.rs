//! Reads all backup histories of the cluster, and plans the restore of the latest state as `regent restore --latest` would.

use jiff::Timestamp;
use regent_archive::catalogue::Base;
use regent_archive::retention::{Expired, Spans};
use regent_archive::{Dumps, Error, Life, Outline, Overview, Place, Schedule, Scrub, Store, Wish};
use regent_node::config::Backup;

use super::inventory::{Current, History, Inventory};
use crate::repository::related::{self, Related};

/// Whose backups are read, and by which settings.
pub(super) struct Scope {
    pub(super) store: Store,
    /// The cluster's name, and the history that it writes to.
    pub(super) cluster: String,
    pub(super) founding: String,
    pub(super) backup: Backup,
}

pub(super) struct Scan {
    pub(super) inventory: Inventory,
    /// The time by which backups age. It stands still while nothing is archived.
    pub(super) clock: Timestamp,
    /// The histories in which this archiver may delete. None while a fork is open.
    pub(super) owned: Vec<String>,
    expiries: Vec<Expiry>,
    dumps: Vec<Base>,
}

struct Expiry {
    place: Place,
    expired: Expired,
    dumps: Dumps,
    keeps_newest_dump: bool,
}

/// A history without its archive, which takes the most memory.
struct Listed {
    life: Life,
    scrub: Scrub,
    dumps: Dumps,
    stored_dumps: Overview,
}

impl Listed {
    async fn read(place: Place) -> Result<Self, Error> {
        let ((scrub, names), dumps) = (tokio::try_join!(place.last_scrub(), place.base_names())?, place.dumps());
        place.assume(&scrub.damage);
        let (life, stored_dumps) = tokio::try_join!(Life::read(place, names), dumps.overview(&scrub.damage))?;
        Ok(Self { life, scrub, dumps, stored_dumps })
    }

    async fn outline(&self) -> Result<Outline, Error> {
        let mut outline = self.life.outline().await?;
        outline.skip_other_keys();
        Ok(outline)
    }

    fn history<'a>(&'a self, id: &'a str, outline: &Outline) -> History<'a> {
        History { id, backups: outline.overview(), dumps: &self.stored_dumps, scrub: &self.scrub }
    }
}

impl Scope {
    pub(super) fn new(store: &Store, cluster: &str, founding: &str, backup: &Backup) -> Self {
        Self { store: store.clone(), cluster: cluster.to_owned(), founding: founding.to_owned(), backup: backup.clone() }
    }

    pub(super) fn place(&self, history: &str) -> Place {
        Place::open(&self.store, &self.cluster, history)
    }

    pub(super) fn schedule(&self) -> Option<Schedule> {
        Schedule::read(self.backup.at.as_deref(), &self.cluster).ok()
    }

    /// `forks` are the open forks of the current history.
    pub(super) async fn scan(&self, forks: &[String], now: Timestamp) -> Result<Scan, Error> {
        let (own, others) = tokio::try_join!(Listed::read(self.place(&self.founding)), self.others())?;
        let mut outline = own.outline().await?;
        let refusal = Box::pin(outline.check(&Wish::Latest, &[])).await?.err().map(|refusal| refusal.why);
        let current = Current { refusal, failures: own.life.place.failures().await?, forks };
        let clock = outline.retention_clock(&self.backup.keep, now);
        let owned = || others.iter().filter(|(related, ..)| related.is_owned).map(|(_, listed, _)| listed).chain([&own]);
        // A backup that a wrong clock has dated takes no week or month from the others.
        let bases = owned().flat_map(|listed| &listed.life.bases).filter(|base| base.manifest.at <= clock);
        let (spans, dumps) = (self.backup.keep.spans(bases, clock), owned().flat_map(|listed| listed.stored_dumps.bases.clone()));
        let mut scan =
            Scan { inventory: Inventory::default(), clock, owned: Vec::new(), expiries: Vec::new(), dumps: dumps.collect() };
        let is_restorable = current.refusal.is_none();
        for (related, listed, is_past) in &others {
            let outline = listed.outline().await?;
            let history = listed.history(&related.id, &outline);
            // Until then its backups may be the only ones for a part of the recovery window.
            let is_superseded = related.superseded_at.or(history.backups.log_end) <= Some(self.backup.keep.window_start(clock));
            scan.inventory.add(&history, related.is_owned, *is_past, self, now);
            scan.owned.extend(related.is_owned.then(|| related.id.clone()));
            if related.is_owned && is_restorable && is_superseded {
                scan.expiries.push(self.expiry(&related.id, listed, &outline, &spans, own.stored_dumps.bases.is_empty()));
            }
        }
        scan.inventory.complete(&own.history("", &outline), &current, self, now);
        scan.expiries.push(self.expiry(&self.founding, &own, &outline, &spans, true));
        scan.owned.push(self.founding.clone());
        if forks != [self.founding.clone()] {
            (scan.owned, scan.expiries) = Default::default();
        }
        Ok(scan)
    }

    fn expiry(&self, id: &str, listed: &Listed, outline: &Outline, spans: &Spans, keeps_newest_dump: bool) -> Expiry {
        let expired = outline.expired(spans, &listed.life.names, id == self.founding);
        Expiry { place: self.place(id), expired, dumps: listed.dumps.clone(), keeps_newest_dump }
    }

    /// The other histories, and whether a restore reads each by itself for earlier times.
    async fn others(&self) -> Result<Vec<(Related, Listed, bool)>, Error> {
        let (mut fork, mut others) = (self.place(&self.founding).fork().await?, Vec::new());
        let own = regent_archive::layout::cluster_and_life(&self.founding);
        for related in related::of(&self.store, &self.cluster, &self.founding).await?.into_iter().rev() {
            let (mut place, (cluster_id, life)) =
                (self.place(&related.id), regent_archive::layout::cluster_and_life(&related.id));
            // Later incarnations were rolled back.
            let mut is_past = cluster_id == own.0 && life < own.1;
            if let Some(left) = fork.take_if(|fork| fork.of == related.id) {
                (fork, place, is_past) = (place.fork().await?, place.before(&left), true);
            }
            others.insert(0, (related, Listed::read(place).await?, is_past));
        }
        Ok(others)
    }
}

impl Scan {
    /// Deletes what has expired. A failure in one history does not spare the others.
    pub(super) async fn expire(&self, backup: &Backup) -> Result<(), Error> {
        let mut result = Ok(());
        for Expiry { place, expired, dumps, keeps_newest_dump } in &self.expiries {
            result = result.and(place.expire(expired).await);
            result = result.and(dumps.expire(&backup.keep, &self.dumps, self.clock, *keeps_newest_dump).await);
        }
        result
    }
}
