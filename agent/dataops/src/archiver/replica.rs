//! The archiver's work on a replica: it follows the primary's progress, and uploads the log that a new primary lacks.

use std::time::Duration;

use anyhow::Context as _;
use jiff::Timestamp;
use regent_archive::{Agent, BackupHistory, PrimaryInfo, Shipper, fork};
use regent_core::view::ClusterView;
use regent_core::{Reason, Reasons};
use regent_node::state::backup_history;
use tokio::time::Instant;

use super::{Archiver, primary_position};

/// How often a replica's archiver polls the primary's backup status.
const PRIMARY_POLL_INTERVAL: Duration = Duration::from_secs(10);

impl Archiver {
    /// Polls the position up to which the primary has archived. A replica retains the WAL or binlog after that position, because
    /// it may be promoted and must then archive it.
    pub(super) async fn poll_primary(&mut self, view: &ClusterView) {
        if self.polled_at.is_some_and(|at| at.elapsed() < PRIMARY_POLL_INTERVAL) {
            return;
        }
        self.polled_at = Some(Instant::now());
        let primary =
            view.members.iter().find(|member| Some(member.id) == view.primary && member.name != self.config.member.name);
        let Some(Ok(agent)) = primary.map(|primary| Agent::at(&primary.api_address)) else { return };
        let (Ok(report), own) = (agent.backups().await, self.history_id(view)) else { return };
        if report.history != own
            && fork::is_fork_of(&report.history, fork::root(&own))
            && let Err(error) = backup_history::switch_to_fork(self.config.exchange(), &report.history)
        {
            tracing::warn!(%error, "Cannot record the primary's new backup history");
        }
        let is_needed = report.history == own && Reasons::parse(&report.trouble).has(Reason::ArchiveCatchingUp);
        self.status.copy_from_primary(report);
        self.waiting_primary.take_if(|primary| !is_needed || primary.reign.epoch != view.epoch);
        if is_needed && let Err(error) = Box::pin(self.upload_for_primary(view, &agent)).await {
            tracing::warn!("Cannot upload the WAL or binlog that the primary lacks: {error:#}");
        }
    }

    /// How long a new primary waits for each upload of a replica, which polls only between its rounds.
    pub(super) fn replica_timeout(&self, view: &ClusterView) -> Duration {
        let has_replicas = view.members.iter().filter(|member| !member.database_address.is_empty()).count() > 1;
        if has_replicas { 3 * PRIMARY_POLL_INTERVAL + Duration::from_secs(self.backup.interval_s) } else { Duration::ZERO }
    }

    async fn upload_for_primary(&mut self, view: &ClusterView, primary_agent: &Agent) -> anyhow::Result<()> {
        let primary = match self.waiting_primary.take() {
            Some(primary) => primary,
            None => self.describe_primary(view, primary_agent).await?,
        };
        // Keep its first position, which a replica that lags behind each later one still reaches.
        let primary = self.waiting_primary.insert(primary).clone();
        // The log of any other member may have transactions that the failover discarded.
        let me = view.named(&self.config.member.name).filter(|me| me.is_current_replica(view.epoch));
        let Some(held) = me.and_then(|me| me.held.as_ref()) else { return Ok(()) };
        let history = BackupHistory::open(&self.store, &view.name, &self.history_id(view));
        let chunks = Shipper::new(history, self.data_dir.clone()).upload_for_primary(&primary, held).await?;
        if chunks > 0 {
            tracing::info!(chunks, "Uploaded WAL or binlog that the primary lacks");
        }
        Ok(())
    }

    /// Only a member's own agent reports its position.
    async fn describe_primary(&self, view: &ClusterView, agent: &Agent) -> anyhow::Result<PrimaryInfo> {
        let (polled_at, theirs) = (Timestamp::now(), agent.cluster().await?);
        let primary = theirs.members.iter().find(|member| Some(member.id) == view.primary && member.epoch == view.epoch);
        let primary = primary.filter(|primary| primary.writable).context("the primary has changed")?;
        let (position, at) = primary_position(&theirs, primary, polled_at).context("the primary has no position")?;
        Ok(PrimaryInfo { member: primary.name.clone(), ..self.primary_info(view, view.epoch, position, at) })
    }
}
