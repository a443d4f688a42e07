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
use regent_core::backup::{RestoreWish, UpgradeStep};
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::restore::{UPGRADE_LEAST_S, is_upgrade_due};
use regent_core::state::{Applied, Command};
use regent_core::view::{ClusterView, MemberView};
use regent_supervisor::protocol::{Ask, FileContent};
use serde_json::{Value, json};
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use super::restore;
use crate::event_loop::Event;
use crate::shared::Shared;

/// Beside what the rehearsal took: the files that were written since are copied.
const COPIES: u64 = 300;
/// Small requests.
const SHORT: Duration = Duration::from_secs(5);
/// The supervisor takes one at a time, and may be trying the volume: so often it is asked, each second.
const ATTEMPTS: u32 = 10;

/// Refuses what an upgrade needs beside what every restore does.
pub(crate) fn see_able(shared: &Shared, cluster: &ClusterView, wish: &RestoreWish) -> Result<(), ActError> {
    let now = restore::state(shared);
    let is_one = match wish {
        RestoreWish::Upgrade(UpgradeStep::End) => {
            return Err(ActError::Invalid("a running upgrade finishes automatically".to_owned()));
        }
        RestoreWish::Upgrade(_) => true,
        RestoreWish::Undo => now.before.is_some_and(|before| now.is_of_other_version(before.life)),
        _ => false,
    };
    if is_one { see_known(&cluster.members, true) } else { Ok(()) }
}

/// Refuses while there is an agent that cannot read what is to be agreed on, for an upgrade or for another restore. Whoever was not heard
/// may have one.
pub(crate) fn see_known(members: &[MemberView], upgrades: bool) -> Result<(), ActError> {
    let knows = |view: &MemberView| if upgrades { view.upgrades } else { view.life.is_some() };
    let older = members.iter().filter(|view| !view.id.is_outside() && !knows(view));
    let names: Vec<&str> = older.map(|view| view.name.as_str()).collect();
    if names.is_empty() {
        return Ok(());
    }
    let (what, names) = (if upgrades { "an upgrade of the data" } else { "a restore" }, names.join(", "));
    let words = format!("an older agent cannot take part in {what}: start or upgrade the agents of {names} first");
    Err(ActError::Conflict(words))
}

/// The same just before it is proposed. `all_heard`: whoever is silent is away, and was seen when it was asked for.
pub(crate) async fn see_known_still(shared: &Shared, upgrades: bool, all_heard: bool) -> Result<(), ActError> {
    let view = heard(shared).await.ok_or_else(|| ActError::Unavailable("the Raft leader does not answer".to_owned()))?;
    let there = view.members.into_iter().filter(|member| !all_heard || member.age_ms.is_some());
    see_known(&there.collect::<Vec<_>>(), upgrades)
}

/// What the leader has heard of the members.
async fn heard(shared: &Shared) -> Option<ClusterView> {
    let leader = shared.consensus().leadership().borrow().leader?;
    let view = if leader == shared.me {
        let (sender, receiver) = oneshot::channel();
        let ask = async {
            shared.send(Event::ShowCluster(sender)).await;
            receiver.await.ok()
        };
        timeout(SHORT, ask).await.ok()??
    } else {
        match shared.consensus().call(leader, PeerRequest::ClusterStatus, SHORT).await {
            Ok(PeerReply::Cluster(view)) => *view,
            _ => return None,
        }
    };
    Some(view).filter(|view| view.leader == Some(leader))
}

/// How long the upgrade may take that is asked for, s. Blocks.
pub(crate) fn limit_s(shared: &Shared, wish: &RestoreWish) -> Option<u32> {
    let RestoreWish::Upgrade(UpgradeStep::Begin) = wish else { return None };
    let told = restore::told(&shared.home, &shared.exchange);
    let seconds = told.and_then(|told| told.rehearsal).map_or(0, |rehearsal| rehearsal.seconds);
    Some(u32::try_from(seconds.saturating_mul(3).saturating_add(COPIES)).unwrap_or(u32::MAX).max(UPGRADE_LEAST_S))
}

/// Has them made of the data whose server is stopped. Nothing is exchanged yet.
///
/// # Errors
/// Why there are none, for people.
pub(crate) async fn end(shared: &Shared, state: &watch::Receiver<Arc<ClusterState>>) -> Result<(), String> {
    // A server that had to be killed has left its number there: the copy replays what it had logged. Each start removes the file.
    let ended = Ask::Write { files: vec![FileContent { path: "postmaster.pid".into(), text: String::new() }] };
    let mut attempts = 1..ATTEMPTS;
    while let Err(error) = shared.host().ask(ended.clone(), SHORT).await {
        if attempts.next().is_none() {
            return Err(format!("cannot record that the server has stopped: {error}"));
        }
        sleep(Duration::from_secs(1)).await;
    }
    let wanted = restore::wanted(shared, Some(RestoreWish::Upgrade(UpgradeStep::End)), false);
    let ended = restore::run_while(shared, &wanted, || is_upgrade_due(&state.borrow(), shared.me)).await?;
    // Whoever waits for the end of it has what there is removed.
    ended.map(drop).ok_or_else(|| "the upgrade was cancelled".to_owned())
}

/// A person waits no longer: whoever holds everything serves on, and whoever waits for the end of the upgrade sees that.
///
/// # Errors
/// It has ended already, or nobody can agree on anything.
pub(crate) async fn call_off(shared: &Shared) -> Result<Value, ActError> {
    let number = restore::state(shared).restoring.as_ref().map_or(0, |restoring| restoring.number);
    match shared.consensus().propose(Command::EndRestore { number }, SHORT).await {
        Ok(Applied::Changed) => Ok(json!({ "message": "the upgrade is cancelled: the cluster's data are unchanged" })),
        Ok(_) => Err(ActError::Conflict("the upgrade has just ended: GET /restore shows the result".to_owned())),
        Err(error) => Err(ActError::Unknown(format!("cannot confirm that the upgrade was cancelled: {error}"))),
    }
}
