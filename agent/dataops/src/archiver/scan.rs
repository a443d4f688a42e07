//! Reads all backup histories of the cluster, and plans the restore of the latest state as `regent restore --latest` would.

use jiff::Timestamp;
use regent_archive::catalogue::BaseBackup;
use regent_archive::retention::{Expired, RetentionPeriods};
use regent_archive::{
    BackupHistory, Dumps, Error, Incarnation, Outline, Overview, RecoveryTarget, Repository, Schedule, Scrub, Unreplayable,
};
use regent_node::config::Backup;

use super::inventory::{CurrentHistory, HistoryContents, Inventory};
use crate::repository::related::{self, RelatedHistory};

/// The cluster whose backups are scanned, and its backup settings.
pub(super) struct BackupScope {
    pub(super) store: Repository,
    /// The cluster's name.
    pub(super) cluster: String,
    /// The backup history that the cluster writes to.
    pub(super) history_id: String,
    pub(super) backup: Backup,
}

pub(super) struct Scan {
    pub(super) inventory: Inventory,
    /// The current time for retention. It stops advancing while nothing is archived.
    pub(super) retention_time: Timestamp,
    /// The histories to which this archiver applies the disposal deadline.
    pub(super) owned_histories: Vec<String>,
    expiries: Vec<ExpiryPlan>,
    dumps: Vec<BaseBackup>,
}

struct ExpiryPlan {
    history: BackupHistory,
    expired: Expired,
    unreplayable: Vec<Unreplayable>,
    dumps: Dumps,
    keeps_newest_dump: bool,
}

/// The base backups, dumps and last integrity check of a backup history. Its WAL or binlog archive is read separately, because
/// that listing takes the most memory.
struct ListedHistory {
    incarnation: Incarnation,
    scrub: Scrub,
    dumps: Dumps,
    stored_dumps: Overview,
}

impl ListedHistory {
    async fn read(history: BackupHistory) -> Result<Self, Error> {
        let ((scrub, names), dumps) = (tokio::try_join!(history.last_scrub(), history.base_names())?, history.dumps());
        history.assume_damaged(&scrub.damage);
        let (incarnation, stored_dumps) = tokio::try_join!(Incarnation::read(history, names), dumps.overview(&scrub.damage))?;
        Ok(Self { incarnation, scrub, dumps, stored_dumps })
    }

    async fn read_outline(&self) -> Result<Outline, Error> {
        let mut outline = self.incarnation.outline().await?;
        outline.skip_undecryptable();
        Ok(outline)
    }

    fn contents<'a>(&'a self, id: &'a str, outline: &Outline) -> HistoryContents<'a> {
        HistoryContents { id, backups: outline.overview(), dumps: &self.stored_dumps, scrub: &self.scrub }
    }
}

impl BackupScope {
    pub(super) fn new(store: &Repository, cluster: &str, history_id: &str, backup: &Backup) -> Self {
        Self { store: store.clone(), cluster: cluster.to_owned(), history_id: history_id.to_owned(), backup: backup.clone() }
    }

    pub(super) fn open_history(&self, history: &str) -> BackupHistory {
        BackupHistory::open(&self.store, &self.cluster, history)
    }

    pub(super) fn schedule(&self) -> Option<Schedule> {
        Schedule::parse(self.backup.at.as_deref(), &self.cluster).ok()
    }

    /// Builds the inventory of all the cluster's histories and determines which backups have expired. `forks` are the IDs of the
    /// current history's forks that no operator has abandoned.
    pub(super) async fn scan(&self, forks: &[String], now: Timestamp) -> Result<Scan, Error> {
        let (own, others) = tokio::try_join!(ListedHistory::read(self.open_history(&self.history_id)), self.other_histories())?;
        let mut outline = own.read_outline().await?;
        let refusal = Box::pin(outline.check(&RecoveryTarget::Latest, &[])).await?.err().map(|refusal| refusal.why);
        let current = CurrentHistory {
            restore_blocker: refusal,
            unreplayable: outline.unreplayable_after_newest_base().cloned(),
            failures: own.incarnation.place.failures().await?,
            forks,
        };
        let retention_time = outline.retention_clock(&self.backup.keep, now);
        let owned = || others.iter().filter(|(related, ..)| related.is_owned).map(|(_, listed, _)| listed).chain([&own]);
        // Future-dated backups must not take a weekly or monthly retention slot from the others.
        let bases = owned().flat_map(|listed| &listed.incarnation.bases).filter(|base| base.manifest.at <= retention_time);
        let (periods, dumps) =
            (self.backup.keep.periods(bases, retention_time), owned().flat_map(|listed| listed.stored_dumps.bases.clone()));
        let mut scan = Scan {
            inventory: Inventory::default(),
            retention_time,
            owned_histories: Vec::new(),
            expiries: Vec::new(),
            dumps: dumps.collect(),
        };
        let is_restorable = current.restore_blocker.is_none();
        for (related, listed, is_auto_selected) in &others {
            let outline = listed.read_outline().await?;
            let history = listed.contents(&related.id, &outline);
            // Expire a history only if it was replaced before the retention window began. Otherwise it alone may cover part of
            // that window.
            let is_superseded =
                related.superseded_at.or(history.backups.log_end) <= Some(self.backup.keep.window_start(retention_time));
            scan.inventory.add_other_history(&history, related.is_owned, *is_auto_selected, self, now);
            scan.owned_histories.extend(related.is_owned.then(|| related.id.clone()));
            if related.is_owned && is_restorable && is_superseded {
                scan.expiries.push(self.plan_expiry(&related.id, listed, &outline, &periods, own.stored_dumps.bases.is_empty()));
            }
        }
        scan.inventory.add_current(&own.contents("", &outline), &current, self, now);
        scan.expiries.push(self.plan_expiry(&self.history_id, &own, &outline, &periods, true));
        scan.owned_histories.push(self.history_id.clone());
        if forks != [self.history_id.clone()] {
            // A disposal deadline holds meanwhile, except in the histories that the other copies write to.
            scan.owned_histories.retain(|id| forks.contains(&self.history_id) && (*id == self.history_id || !forks.contains(id)));
            scan.expiries.clear();
        }
        Ok(scan)
    }

    fn plan_expiry(
        &self,
        id: &str,
        listed: &ListedHistory,
        outline: &Outline,
        periods: &RetentionPeriods,
        keeps_newest_dump: bool,
    ) -> ExpiryPlan {
        let expired = outline.expired(periods, &listed.incarnation.names, id == self.history_id);
        ExpiryPlan {
            history: self.open_history(id),
            expired,
            unreplayable: outline.obsolete_unreplayable(),
            dumps: listed.dumps.clone(),
            keeps_newest_dump,
        }
    }

    /// Lists the cluster's histories except the current one. The flag says whether a restore to a time before the current history
    /// selects that history automatically.
    async fn other_histories(&self) -> Result<Vec<(RelatedHistory, ListedHistory, bool)>, Error> {
        let (forks, mut others) = (self.store.fork_chain(&self.cluster, &self.history_id).await?, Vec::new());
        let own = regent_archive::layout::split_history_id(&self.history_id);
        for related in related::list(&self.store, &self.cluster, &self.history_id).await? {
            let (mut history, (cluster_id, incarnation)) =
                (self.open_history(&related.id), regent_archive::layout::split_history_id(&related.id));
            // A history with a higher number belongs to a restore that was rolled back, so it is not selected automatically.
            let mut is_auto_selected = cluster_id == own.0 && incarnation < own.1;
            if let Some(fork) = forks.iter().find(|fork| fork.parent == related.id) {
                (history, is_auto_selected) = (history.before_fork(fork), true);
            }
            others.push((related, ListedHistory::read(history).await?, is_auto_selected));
        }
        Ok(others)
    }
}

impl Scan {
    /// Deletes expired backups. A failure in one history does not stop the others.
    pub(super) async fn expire(&self, backup: &Backup) -> Result<(), Error> {
        let mut result = Ok(());
        for ExpiryPlan { history, expired, unreplayable, dumps, keeps_newest_dump } in &self.expiries {
            result = result.and(history.expire(expired).await);
            for record in unreplayable {
                result = result.and(history.forget_unreplayable(record).await);
            }
            result = result.and(dumps.expire(&backup.keep, &self.dumps, self.retention_time, *keeps_newest_dump).await);
        }
        result
    }
}
