//! Kills the restoring member while it swaps its data directories. Either the member returns and resumes the restore, or the
//! other members cancel it.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use regent_core::MemberId;
use regent_core::backup::RestoreStatus;
use regent_core::message::Role;
use regent_core::state::{Phase, SyncMode};
use regent_core::view::{ClusterView, MemberView};
use tokio::time::sleep;

use super::{BACKUP_TIMEOUT, HEALTH_TIMEOUT, Scenario, log_step};
use crate::ensure_in_time;

/// The step that the agent reports during the swap.
const SWAP_STEP: &str = "swapping the data directories";
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time from the start of the swap to the kill. Long enough for all members to agree on the swap, but too short for a server
/// restart.
const KILL_DELAY: Duration = Duration::from_millis(100);
/// How long the restoring member stays down with `Outage::Shortly`. The other members wait much longer before they cancel the
/// restore.
const SHORT_DOWNTIME: Duration = Duration::from_secs(2);

/// How long the restoring member stays down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Outage {
    /// It returns soon, and the restore resumes.
    Shortly,
    /// It stays down until another member serves the pre-restore data.
    Long,
}

impl Scenario {
    /// The ID and name of a replica that can run the restore, because it is eligible for promotion.
    pub(super) async fn pick_restorer(&self) -> Result<(MemberId, String)> {
        let view = self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        let is_eligible =
            |member: &&MemberView| member.role == Role::Replica && (member.in_sync_set || view.sync.mode == SyncMode::Async);
        let replica = view.members.iter().find(is_eligible).context("a replica of the sync set")?;
        Ok((replica.id, replica.name.clone()))
    }

    /// Kills all processes of member `id` in the middle of the swap.
    pub(super) async fn kill_during_swap(&self, id: MemberId, outage: Outage) -> Result<()> {
        let deadline = Instant::now() + BACKUP_TIMEOUT;
        loop {
            let reply = self.cluster.api_get(id, "/restore").await;
            let status = reply.ok().and_then(|(_, body)| serde_json::from_slice::<RestoreStatus>(&body).ok()).unwrap_or_default();
            if status.doing == SWAP_STEP {
                break;
            }
            ensure!(!status.over, "the data were never exchanged: {status:?}");
            ensure_in_time!(Instant::now() < deadline, "the exchange has not begun: {status:?}");
            sleep(POLL_INTERVAL).await;
        }
        sleep(KILL_DELAY).await;
        let started = Instant::now();
        if outage == Outage::Shortly {
            self.cluster.kill_member(id, SHORT_DOWNTIME)?;
            return Ok(());
        }
        self.cluster.stop_member(id)?;
        let has_successor = |view: &ClusterView| view.phase == Some(Phase::Serving) && view.primary != Some(id);
        self.cluster.wait_until("another primary", HEALTH_TIMEOUT, has_successor).await?;
        log_step("the member that restored is lost, and another one serves", started);
        self.cluster.start_member(id)
    }

    /// Checks that the restore was cancelled, and that the cluster has its previous data.
    pub(super) async fn check_cancelled(&self) -> Result<()> {
        let message = self.wait_restored().await.err().map(|error| error.to_string()).unwrap_or_default();
        ensure!(message.contains("cancelled"), "unexpected outcome of the restore: {message:?}");
        self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        self.check_copy_readable().await
    }
}
