//! PostgreSQL major upgrade of a running cluster. It works like an in-place restore, but the new data are built from the
//! primary's own, after its server has stopped.
//!
//! ```text
//!   rehearse ──► copy files while serving ──► become primary ──► Raft commit ──► stop
//!            ──► `regent archive` copies the rest and upgrades ──► swap the data ──► it serves, the others reclone
//!                 └ cancelled or failed ──► a member that holds all writes serves
//! ```

use std::sync::Arc;
use std::time::Duration;

use regent_api::ActError;
use regent_core::ClusterState;
use regent_core::backup::{RestoreAction, UpgradeStep};
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::restore::{UPGRADE_MIN_TIMEOUT_S, is_upgrade_due};
use regent_core::state::{Applied, Command};
use regent_core::view::{ClusterView, MemberView};
use regent_supervisor::protocol::{FileContent, Rpc};
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use super::restore;
use crate::event_loop::Event;
use crate::shared::Shared;

/// The part of an upgrade's time limit that is for copying changed files. The rest is derived from the duration of the rehearsal,
/// a trial upgrade of a copy of the data.
const COPY_ALLOWANCE_S: u64 = 300;
const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// Attempts to empty the PID file, one per second. The supervisor runs one job at a time, and may be probing the volume.
const WRITE_ATTEMPTS: u32 = 10;

/// Checks the preconditions that an upgrade has in addition to those of a restore.
pub(crate) fn validate(shared: &Shared, cluster: &ClusterView, target: &RestoreAction) -> Result<(), ActError> {
    let state = shared.state();
    let is_upgrade = match target {
        RestoreAction::Upgrade(UpgradeStep::End) => {
            return Err(ActError::Invalid("a running upgrade finishes automatically".to_owned()));
        }
        RestoreAction::Upgrade(_) => true,
        RestoreAction::Undo => state.before.is_some_and(|before| state.is_of_other_version(before.life)),
        _ => false,
    };
    if is_upgrade { check_agents(&cluster.members, true) } else { Ok(()) }
}

/// Fails if any agent cannot read the Raft command for the upgrade or restore. A member without a report counts as too old.
pub(crate) fn check_agents(members: &[MemberView], is_upgrade: bool) -> Result<(), ActError> {
    let supports = |view: &MemberView| if is_upgrade { view.upgrades } else { view.life.is_some() };
    let older = members.iter().filter(|view| !view.id.is_source() && !supports(view));
    let names: Vec<&str> = older.map(|view| view.name.as_str()).collect();
    if names.is_empty() {
        return Ok(());
    }
    let (operation, names) = (if is_upgrade { "an upgrade of the data" } else { "a restore" }, names.join(", "));
    let message = format!("an older agent cannot take part in {operation}: start or upgrade the agents of {names} first");
    Err(ActError::Conflict(message))
}

/// Repeats [`check_agents`] just before the proposal. With `grace_over`, members without a report are skipped: they are down, and
/// were checked at the time of the request.
pub(crate) async fn recheck_agents(shared: &Shared, is_upgrade: bool, grace_over: bool) -> Result<(), ActError> {
    let view = leader_view(shared).await.ok_or_else(|| ActError::Unavailable("the Raft leader does not answer".to_owned()))?;
    let members = view.members.into_iter().filter(|member| !grace_over || member.age_ms.is_some());
    check_agents(&members.collect::<Vec<_>>(), is_upgrade)
}

pub(crate) async fn leader_view(shared: &Shared) -> Option<ClusterView> {
    let leader = shared.consensus().leadership().borrow().leader?;
    let view = if leader == shared.me {
        let (sender, receiver) = oneshot::channel();
        let request = async {
            shared.send(Event::GetCluster(sender)).await;
            receiver.await.ok()
        };
        timeout(RPC_TIMEOUT, request).await.ok()??
    } else {
        match shared.consensus().call(leader, PeerRequest::ClusterStatus, RPC_TIMEOUT).await {
            Ok(PeerReply::Cluster(view)) => *view,
            _ => return None,
        }
    };
    Some(view).filter(|view| view.leader == Some(leader))
}

/// The time limit of the requested upgrade, or `None` for any other target. Blocking I/O.
pub(crate) fn time_limit_s(shared: &Shared, target: &RestoreAction) -> Option<u32> {
    let RestoreAction::Upgrade(UpgradeStep::Begin) = target else { return None };
    let status = restore::status(&shared.agent_dir, &shared.exchange_dir);
    let seconds = status.and_then(|status| status.rehearsal).map_or(0, |rehearsal| rehearsal.seconds);
    Some(u32::try_from(seconds.saturating_mul(3).saturating_add(COPY_ALLOWANCE_S)).unwrap_or(u32::MAX).max(UPGRADE_MIN_TIMEOUT_S))
}

/// Has the archiver upgrade a copy of the stopped server's data. Does not swap the result in.
pub(crate) async fn finish(shared: &Shared, state: &watch::Receiver<Arc<ClusterState>>) -> Result<(), String> {
    // Write an empty PID file, which tells the archiver that the server has stopped. Each server start removes that file. The
    // write also replaces the PID that a killed server leaves behind. The copy of a killed server's data needs WAL replay.
    let clear_pid = Rpc::Write { files: vec![FileContent { path: "postmaster.pid".into(), text: String::new() }] };
    let mut attempts = 1..WRITE_ATTEMPTS;
    while let Err(error) = shared.host().call_supervisor(clear_pid.clone(), RPC_TIMEOUT).await {
        if attempts.next().is_none() {
            return Err(format!("cannot record that the server has stopped: {error}"));
        }
        sleep(Duration::from_secs(1)).await;
    }
    let request = restore::new_request(shared, Some(RestoreAction::Upgrade(UpgradeStep::End)), false);
    let output = restore::run_in_archiver_while(shared, &request, || is_upgrade_due(&state.borrow(), shared.me)).await?;
    // After a cancellation, the restore job has the archiver remove the partial copy.
    output.map(drop).ok_or_else(|| "the upgrade was cancelled".to_owned())
}

/// Cancels the upgrade on an operator's request. A member that holds all writes then serves, and the task that drives the upgrade
/// sees the cancellation.
///
/// # Errors
/// The upgrade has already ended, or Raft cannot commit.
pub(crate) async fn cancel(shared: &Shared) -> Result<(), ActError> {
    let number = shared.state().restoring.as_ref().map_or(0, |restoring| restoring.number);
    match shared.consensus().propose(Command::EndRestore { number }, RPC_TIMEOUT).await {
        Ok(Applied::Changed) => Ok(()),
        Ok(_) => Err(ActError::Conflict("the upgrade has just ended: GET /restore shows the result".to_owned())),
        Err(error) => Err(ActError::Unknown(format!("cannot confirm that the upgrade was cancelled: {error}"))),
    }
}
