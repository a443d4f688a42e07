//! Faults of processes: killed, frozen, in a crash loop.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use regent_core::MemberId;
use regent_core::state::AppointReason;
use rustix::process::Signal;
use tokio::time::sleep;

use super::Round;
use crate::cluster::Part;
use crate::ensure_in_time;

/// For a process that was told to stop to end: only ends a hang.
const ENDED: Duration = Duration::from_secs(60);

/// SIGKILL to all processes of the server: another takes over.
pub(super) async fn server_killed(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    let killed = round.cluster.kill_server(primary)?;
    round.struck(primary, killed.at);
    round.successor(primary).await.map(drop)
}

/// The loss of the database's container, which is started again a moment later; the agent goes on.
pub(super) async fn supervisor_killed(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    let killed = round.cluster.kill_supervisor(primary, Duration::from_secs(2))?;
    round.struck(primary, killed.at);
    round.successor(primary).await.map(drop)
}

/// The database's container is lost again while its server starts: nobody is left to tell the agent how that start ended.
pub(super) async fn supervisor_killed_at_start(round: &mut Round<'_>) -> Result<()> {
    let replicas = round.replicas()?;
    let replica = round.any(&replicas)?;
    let killed = round.cluster.kill_server(replica)?;
    round.struck(replica, killed.at);
    round.restarted(replica, &killed).await?;
    round.cluster.kill_supervisor(replica, Duration::from_millis(100))?;
    round.writes_go_on(Duration::from_secs(20)).await?;
    round.unchanged().await
}

/// The loss of a pod, which comes back a moment later.
pub(super) async fn member_killed(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    // As long as a pod takes at least; the others must not need it.
    let killed = round.cluster.kill_member(primary, Duration::from_secs(4))?;
    round.struck(primary, killed.at);
    round.successor(primary).await.map(drop)
}

/// The agent beside the primary dies and is started again within the lease: nothing happens to the server.
pub(super) async fn primary_agent_killed(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    agent_killed(round, primary).await
}

/// The coordinator dies: an election, and nothing happens to the server.
pub(super) async fn coordinator_killed(round: &mut Round<'_>) -> Result<()> {
    let coordinator = round.coordinator().await?;
    agent_killed(round, coordinator).await
}

async fn agent_killed(round: &mut Round<'_>, member: MemberId) -> Result<()> {
    let primary = round.primary()?;
    let server = round.cluster.server_pids(primary)?;
    let killed = round.cluster.kill_agent(member)?;
    round.struck(member, killed.at);
    // A lease that was lost would be over by now, and the server killed.
    sleep(round.cluster.settings().lease() + Duration::from_secs(1)).await;
    round.unchanged().await?;
    ensure!(round.cluster.server_pids(primary)?.first() == server.first(), "the server was restarted");
    round.writes_go_on(Duration::from_secs(10)).await.map(drop)
}

/// SIGTERM to the agent or the supervisor of the primary: it hands over first, stops its server, ends, and comes back as a replica.
pub(super) async fn primary_told_to_stop(round: &mut Round<'_>, part: Part) -> Result<()> {
    let primary = round.primary()?;
    let starts = round.cluster.starts(primary, part)?;
    let told = round.cluster.signal(primary, part, Signal::TERM)?;
    round.struck(primary, told.at);
    let view = round.successor(primary).await?;
    let reason = view.history.iter().find(|entry| entry.epoch > round.before.epoch).map(|entry| entry.reason);
    ensure!(reason == Some(AppointReason::Switchover), "{primary} should have handed over; appointed by {reason:?}");
    let deadline = Instant::now() + ENDED;
    while round.cluster.starts(primary, part)? == starts {
        ensure_in_time!(Instant::now() < deadline, "the {part:?} of {primary} has not ended {ENDED:?} after it handed over");
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

/// A replica's server dies: with another in the sync set writes go on.
pub(super) async fn replica_killed(round: &mut Round<'_>) -> Result<()> {
    let replicas = round.replicas()?;
    let replica = round.any(&replicas)?;
    let killed = round.cluster.kill_server(replica)?;
    round.struck(replica, killed.at);
    round.writes_go_on(Duration::from_secs(20)).await?;
    round.restarted(replica, &killed).await?;
    round.unchanged().await
}

/// SIGSTOP to all processes of the server: it hangs, and is found out by its probes.
pub(super) async fn server_frozen(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    let frozen = round.cluster.freeze(primary, Part::Server)?;
    round.struck(primary, frozen.at);
    round.successor(primary).await?;
    // The supervisor has killed it by now, or will at the deadline; if it did not, it must not write when it goes on.
    if round.cluster.thaw(primary, Part::Server).is_ok() {
        sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// SIGSTOP to the agent beside the primary: the supervisor's switch fences the server at the deadline.
pub(super) async fn agent_frozen(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    let server = round.cluster.server_pids(primary)?;
    let frozen = round.cluster.freeze(primary, Part::Agent)?;
    round.struck(primary, frozen.at);
    let lease = round.cluster.settings().lease();
    // The lease was renewed at the latest when the agent froze; a loaded machine is given time to look. Without the switch the server
    // would run for good.
    let deadline = frozen.at + lease + Duration::from_secs(5);
    let ended = loop {
        let running = round.cluster.server_pids(primary)?;
        if running.first() != server.first() || running.iter().all(is_suspended) {
            break true;
        }
        if Instant::now() > deadline {
            break false;
        }
        sleep(Duration::from_millis(10)).await;
    };
    let successor = round.successor(primary).await;
    round.cluster.thaw(primary, Part::Agent)?;
    ensure!(ended, "the server still ran {:?} after its agent froze, past the lease of {lease:?}", deadline - frozen.at);
    successor.map(drop)
}

fn is_suspended(pid: impl std::fmt::Display) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| stat.contains(") T "))
}

/// The server dies again and again as soon as it is started: another takes over, and the loop does not move the primary again.
pub(super) async fn crash_loop(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    let at = Instant::now();
    let looping = round.cluster.crash_loop(primary)?;
    round.struck(primary, at);
    let view = round.successor(primary).await?;
    sleep(Duration::from_secs(2)).await;
    let later = round.cluster.view().await?;
    let kills = looping.stop();
    ensure!(kills > 0, "the crash loop found nothing to kill");
    ensure!(later.epoch == view.epoch, "the loop of a former primary moved the primary again: {} to {}", view.epoch, later.epoch);
    Ok(())
}
