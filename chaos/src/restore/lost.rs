//! The member that restores is lost while it exchanges its data: it goes on when it is back, or the others go on without it.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use regent_core::MemberId;
use regent_core::backup::RestoreStatus;
use regent_core::message::Role;
use regent_core::state::{Phase, SyncMode};
use regent_core::view::{ClusterView, MemberView};
use tokio::time::sleep;

use super::{HEALTH, STORED, Scene, say};
use crate::ensure_in_time;

/// What its agent says then.
const EXCHANGES: &str = "swapping the data directories";
const LOOK: Duration = Duration::from_millis(20);
/// All have agreed on it by then, and no server has stopped and started.
const AGREED: Duration = Duration::from_millis(100);
/// Much shorter than others wait for it.
const SHORT: Duration = Duration::from_secs(2);

/// For how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Lost {
    /// It is back soon, and the restore goes on.
    Shortly,
    /// It stays away until another member serves, with the data of before.
    Long,
}

// === impl Scene ===

impl Scene {
    /// A member that can restore, for it could become primary: its id and name.
    pub(super) async fn restorer(&self) -> Result<(MemberId, String)> {
        let view = self.cluster.wait_healthy(HEALTH).await?;
        let fits =
            |member: &&MemberView| member.role == Role::Replica && (member.in_sync_set || view.sync.mode == SyncMode::Async);
        let replica = view.members.iter().find(fits).context("a replica of the sync set")?;
        Ok((replica.id, replica.name.clone()))
    }

    /// Kills the machine of member `by` in the middle of the exchange.
    pub(super) async fn lose(&self, by: MemberId, lost: Lost) -> Result<()> {
        let until = Instant::now() + STORED;
        loop {
            let answer = self.cluster.get(by, "/restore").await;
            let told = answer.ok().and_then(|(_, body)| serde_json::from_slice::<RestoreStatus>(&body).ok()).unwrap_or_default();
            if told.doing == EXCHANGES {
                break;
            }
            ensure!(!told.over, "the data were never exchanged: {told:?}");
            ensure_in_time!(Instant::now() < until, "the exchange has not begun: {told:?}");
            sleep(LOOK).await;
        }
        sleep(AGREED).await;
        let began = Instant::now();
        if lost == Lost::Shortly {
            self.cluster.kill_member(by, SHORT)?;
            return Ok(());
        }
        self.cluster.stop_member(by)?;
        let serves = |view: &ClusterView| view.phase == Some(Phase::Serving) && view.primary != Some(by);
        self.cluster.wait_until("another primary", HEALTH, serves).await?;
        say("the member that restored is lost, and another one serves", began);
        self.cluster.start_member(by)
    }

    /// The restore was called off, and the cluster has what it had.
    pub(super) async fn see_called_off(&self) -> Result<()> {
        let ended = self.restored().await.err().map(|error| error.to_string()).unwrap_or_default();
        ensure!(ended.contains("cancelled"), "the restore ended otherwise: {ended:?}");
        self.cluster.wait_healthy(HEALTH).await?;
        self.see_the_copy().await
    }
}
