//! The archiver's work on the primary: it uploads the WAL or binlog. If a copy of the cluster writes to the same backup history
//! (a fork), it switches to a new history.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use jiff::Timestamp;
use regent_archive::fork::{self, Fork, Promotion};
use regent_archive::{BackupHistory, EpochId, Error, HistoryRecord, PrimaryInfo, Shipped, Shipper};
use regent_core::state::PromotionReason;
use regent_core::view::ClusterView;
use regent_core::{Epoch, Position};
use regent_node::state::{backup_history, exchange, saved_configuration};
use tokio::time::Instant;

use super::Archiver;
use super::catalog::CatalogRecorder;
use super::disposals::Disposals;
use super::host_monitor::HostMonitor;
use super::retention::Retention;
use super::scan::BackupScope;
use crate::backup::identity::promotions;
use crate::repository::related;

/// How often the archive is searched for epochs that another copy of the cluster wrote.
const FORK_CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// How long a suspected fork must persist to be confirmed. The archiver of a deposed primary mistakes the new primary's epoch for
/// a fork. The delay gives its agent time to report the lost lease.
const FORK_CONFIRM_DELAY: Duration = Duration::from_secs(3);

pub(super) struct PrimaryTasks {
    record: HistoryRecord,
    history: BackupHistory,
    pub(super) shipper: Shipper,
    /// The task that deletes expired backups. It starts after the first upload, so that a cloned cluster deletes nothing before
    /// it detects the fork.
    pub(super) retention: Option<Retention>,
    pub(super) backup_host_monitor: HostMonitor,
    next_fork_check: Instant,
    suspected_fork: Option<SuspectedFork>,
    /// The configuration that this process has stored in `history`.
    configuration: Vec<u8>,
    catalog: Option<CatalogRecorder>,
}

/// A fork that is not confirmed yet.
struct SuspectedFork {
    epoch_id: EpochId,
    detected_at: Instant,
    /// ID of the new history. It stays the same if creating it takes several attempts.
    new_history_id: String,
}

impl Archiver {
    /// Describes this member, the primary of `epoch`, for the log uploader.
    pub(super) fn primary_info(&self, view: &ClusterView, epoch: Epoch, position: Position, read_at: Timestamp) -> PrimaryInfo {
        let name = |id| view.members.iter().find(|member| member.id == id).map(|member| member.name.clone());
        let loss = view
            .history
            .iter()
            .rfind(|entry| entry.lost > 0 || entry.has_uncounted_loss() || entry.reason == PromotionReason::Forced);
        PrimaryInfo {
            reign: EpochId { generation: view.generation, epoch },
            member: self.config.member.name.clone(),
            held: position,
            asked: read_at,
            appointed: view.history.iter().filter_map(|entry| Some((entry.epoch, name(entry.member)?))).collect(),
            promotions: promotions(view).collect(),
            last_loss: loss.map(|entry| entry.epoch),
            archived_until: self.status.archive_end(),
        }
    }

    /// Uploads new WAL or binlog and checks for a fork. Call it only while this primary holds its lease.
    pub(super) async fn primary_round(&mut self, view: &ClusterView, primary: &PrimaryInfo) -> anyhow::Result<()> {
        let mut result = self.upload(view, primary).await;
        let Some(tasks) = &mut self.primary else { return Ok(result?) };
        if result.is_ok() {
            result = tasks.check_fork(primary).await;
        }
        if let Err(Error::Forked(fork)) = result {
            let Some(id) = tasks.confirm_fork(primary.reign) else { return Ok(()) };
            // Stop retention: its next scan would see the new history and treat the other copy's history as this cluster's.
            (tasks.retention, tasks.catalog) = (None, None);
            return Box::pin(self.fork_history(view, primary, *fork, id)).await;
        }
        tasks.suspected_fork.take_if(|_| result.is_ok());
        tasks.retention.get_or_insert_with(|| {
            let scope = BackupScope::new(&self.store, &view.name, &tasks.record.id, &self.backup);
            Retention::start(scope, Disposals::new(&self.config_source, &self.config))
        });
        result?;
        tasks.catalog.get_or_insert_with(|| CatalogRecorder::start(&self.config, &tasks.history, self.backup.keep));
        tasks.store_configuration(self.config.exchange()).await.context("cannot store the cluster configuration")
    }

    pub(super) async fn upload(&mut self, view: &ClusterView, primary: &PrimaryInfo) -> Result<(), Error> {
        let replica_timeout = self.replica_timeout(view);
        self.status.set_primary();
        let id = self.history_id(view);
        if self.primary.as_ref().is_none_or(|tasks| tasks.record.id != id) {
            self.primary = Some(self.start_primary_tasks(self.history_record(view, id)).await?);
        }
        let Some(tasks) = &mut self.primary else { return Ok(()) };
        if let Some(sampler) = self.replica_sampler.take() {
            tasks.shipper.adopt_sampler(primary.reign, sampler);
        }
        tasks.shipper.wait_for_replicas(replica_timeout);
        let shipped @ Shipped { gap, .. } = Box::pin(tasks.shipper.round(primary)).await?;
        if gap {
            tasks.rescan();
        }
        self.status.record_upload(&shipped);
        Ok(())
    }

    pub(super) fn history_id(&self, view: &ClusterView) -> String {
        backup_history::current(self.config.exchange(), &view.cluster_id, view.life)
    }

    fn history_record(&self, view: &ClusterView, id: String) -> HistoryRecord {
        HistoryRecord { cluster: view.name.clone(), id, engine: self.config.engine, at: Timestamp::now() }
    }

    async fn start_primary_tasks(&self, record: HistoryRecord) -> Result<PrimaryTasks, Error> {
        let history = BackupHistory::open(&self.store, &record.cluster, &record.id);
        history.initialize(&record).await?;
        if let Some(predecessor) = related::read_predecessor(&self.data_dir) {
            history.record_predecessor(&predecessor).await?;
        }
        let (shipper, backup_host_monitor) =
            (Shipper::new(history.clone(), self.data_dir.clone()), HostMonitor::from_config(&self.backup));
        Ok(PrimaryTasks {
            record,
            history,
            shipper,
            retention: None,
            backup_host_monitor,
            next_fork_check: Instant::now(),
            suspected_fork: None,
            configuration: Vec::new(),
            catalog: None,
        })
    }

    /// Continues in a new backup history. The next round reports the fork and requests a full backup.
    async fn fork_history(
        &mut self,
        view: &ClusterView,
        primary: &PrimaryInfo,
        mut fork: Fork,
        new_id: String,
    ) -> anyhow::Result<()> {
        fork.parent = self.history_id(view);
        let id = self.find_existing_fork(view, primary, &fork.parent).await?.unwrap_or(new_id);
        let history = BackupHistory::open(&self.store, &view.name, &id);
        if history.fork().await?.is_none() {
            history.record_fork(&fork).await?;
        }
        history.initialize(&self.history_record(view, id.clone())).await?;
        tracing::error!(left = fork.parent, history = id, "The backup history has forked: {}", fork.reason);
        backup_history::switch_to_fork(self.config.exchange(), &id).context("cannot record the new backup history")
    }

    /// Finds a history that an earlier primary of this cluster forked from `parent`, possibly while this member was down.
    async fn find_existing_fork(&self, view: &ClusterView, primary: &PrimaryInfo, parent: &str) -> Result<Option<String>, Error> {
        let is_ours = |promotion: Promotion| promotion.epoch_id < primary.reign && primary.promotions.contains(&promotion);
        for id in self.store.open_forks(&view.name, parent).await? {
            let fork = BackupHistory::open(&self.store, &view.name, &id).fork().await?;
            if fork.is_some_and(|fork| fork.parent == parent && fork.detected_in.is_some_and(is_ours)) {
                return Ok(Some(id));
            }
        }
        Ok(None)
    }
}

impl PrimaryTasks {
    pub(super) fn rescan(&self) {
        self.retention.iter().for_each(Retention::rescan);
    }

    pub(super) fn suspects_fork(&self) -> bool {
        self.suspected_fork.is_some()
    }

    async fn store_configuration(&mut self, exchange: &Path) -> Result<(), Error> {
        // An older agent writes none, and neither does one in a pod.
        let Ok(current) = exchange::read(&exchange.join(saved_configuration::FILE)) else { return Ok(()) };
        if current != self.configuration {
            self.history.record_configuration(&current).await?;
            self.configuration = current;
        }
        Ok(())
    }

    async fn check_fork(&mut self, primary: &PrimaryInfo) -> Result<(), Error> {
        if Instant::now() < self.next_fork_check {
            return Ok(());
        }
        if self.shipper.check_epochs(primary).await? {
            tracing::warn!("Objects were deleted from the backup repository");
            self.history.initialize(&self.record).await?;
            self.configuration.clear();
            self.catalog = None;
            self.rescan();
        }
        self.next_fork_check = Instant::now() + FORK_CHECK_INTERVAL;
        Ok(())
    }

    /// Records that a fork was detected. Returns the ID of the new history once the fork is confirmed.
    fn confirm_fork(&mut self, epoch_id: EpochId) -> Option<String> {
        self.suspected_fork.take_if(|suspicion| suspicion.epoch_id != epoch_id);
        let suspicion = self.suspected_fork.get_or_insert_with(|| {
            let id = fork::new_id(&self.record.id, regent_node::random::number() as u32);
            SuspectedFork { epoch_id, detected_at: Instant::now(), new_history_id: id }
        });
        (suspicion.detected_at.elapsed() >= FORK_CONFIRM_DELAY).then(|| suspicion.new_history_id.clone())
    }
}
