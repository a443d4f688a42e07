//! Process faults: kills, suspensions and crash loops.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use regent_core::MemberId;
use regent_core::state::PromotionReason;
use rustix::process::Signal;
use tokio::time::sleep;

use super::Round;
use crate::cluster::Component;
use crate::ensure_in_time;

/// Time for a process to exit after SIGTERM. Only guards against a hang.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);

/// SIGKILL to all processes of the primary's server: a replica is promoted.
pub(super) async fn server_killed(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    let killed = round.cluster.kill_server(primary)?;
    round.mark_fault(primary, killed.signalled_at);
    round.wait_failover(primary).await.map(drop)
}

/// The database container is lost and restarts shortly after. The agent keeps running.
pub(super) async fn supervisor_killed(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    let killed = round.cluster.kill_supervisor(primary, Duration::from_secs(2))?;
    round.mark_fault(primary, killed.signalled_at);
    round.wait_failover(primary).await.map(drop)
}

/// The database container is lost while its server starts, so the agent never receives the result of that start.
pub(super) async fn supervisor_killed_at_start(round: &mut Round<'_>) -> Result<()> {
    let replicas = round.replicas()?;
    let replica = round.random_member(&replicas)?;
    let killed = round.cluster.kill_server(replica)?;
    round.mark_fault(replica, killed.signalled_at);
    round.wait_restarted(replica, &killed).await?;
    round.cluster.kill_supervisor(replica, Duration::from_millis(100))?;
    round.wait_for_write(Duration::from_secs(20)).await?;
    round.ensure_same_primary().await
}

/// All processes of the primary are killed and restart a few seconds later, as when its pod is lost.
pub(super) async fn member_killed(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    // The downtime is the minimum that a pod needs to restart. The failover must succeed while the member is down.
    let killed = round.cluster.kill_member(primary, Duration::from_secs(4))?;
    round.mark_fault(primary, killed.signalled_at);
    round.wait_failover(primary).await.map(drop)
}

/// The primary's agent dies and restarts within the lease. The server is unaffected.
pub(super) async fn primary_agent_killed(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    agent_killed(round, primary).await
}

/// The agent of the coordinator (Raft leader) dies, which causes an election. The server is unaffected.
pub(super) async fn coordinator_killed(round: &mut Round<'_>) -> Result<()> {
    let coordinator = round.coordinator().await?;
    agent_killed(round, coordinator).await
}

async fn agent_killed(round: &mut Round<'_>, member: MemberId) -> Result<()> {
    let primary = round.primary()?;
    let server = round.cluster.server_pids(primary)?;
    let killed = round.cluster.kill_agent(member)?;
    round.mark_fault(member, killed.signalled_at);
    // Wait until an unrenewed lease would have expired and the server been killed.
    sleep(round.cluster.settings().lease() + Duration::from_secs(1)).await;
    round.ensure_same_primary().await?;
    ensure!(round.cluster.server_pids(primary)?.first() == server.first(), "the server was restarted");
    round.wait_for_write(Duration::from_secs(10)).await.map(drop)
}

/// SIGTERM to the primary's agent or supervisor: it switches over, stops its server, exits, and rejoins as a replica.
pub(super) async fn primary_terminated(round: &mut Round<'_>, component: Component) -> Result<()> {
    let primary = round.primary()?;
    let starts = round.cluster.start_count(primary, component)?;
    let signalled = round.cluster.signal(primary, component, Signal::TERM)?;
    round.mark_fault(primary, signalled.signalled_at);
    let view = round.wait_failover(primary).await?;
    let reason = view.history.iter().find(|entry| entry.epoch > round.initial_view.epoch).map(|entry| entry.reason);
    ensure!(
        reason == Some(PromotionReason::Switchover),
        "{primary} should have switched over; the promotion's reason is {reason:?}"
    );
    let deadline = Instant::now() + EXIT_TIMEOUT;
    while round.cluster.start_count(primary, component)? == starts {
        ensure_in_time!(
            Instant::now() < deadline,
            "the {component:?} of {primary} has not ended {EXIT_TIMEOUT:?} after it handed over"
        );
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

/// A replica's server dies. Writes continue, because another synchronous replica acknowledges them.
pub(super) async fn replica_killed(round: &mut Round<'_>) -> Result<()> {
    let replicas = round.replicas()?;
    let replica = round.random_member(&replicas)?;
    let killed = round.cluster.kill_server(replica)?;
    round.mark_fault(replica, killed.signalled_at);
    round.wait_for_write(Duration::from_secs(20)).await?;
    round.wait_restarted(replica, &killed).await?;
    round.ensure_same_primary().await
}

/// SIGSTOP to all processes of the primary's server. Health probes detect the hang.
pub(super) async fn server_frozen(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    let frozen = round.cluster.freeze(primary, Component::Server)?;
    round.mark_fault(primary, frozen.signalled_at);
    round.wait_failover(primary).await?;
    // The supervisor has killed the server by now, or will at the lease deadline. If it still exists, resume it: it must not
    // accept writes.
    if round.cluster.thaw(primary, Component::Server).is_ok() {
        sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// SIGSTOP to the primary's agent: the supervisor fences the server at the lease deadline.
pub(super) async fn agent_frozen(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    let server = round.cluster.server_pids(primary)?;
    let frozen = round.cluster.freeze(primary, Component::Agent)?;
    round.mark_fault(primary, frozen.signalled_at);
    let lease = round.cluster.settings().lease();
    // The lease was last renewed before the SIGSTOP, so it expires within `lease` of the signal. The extra 5 s allow for a loaded
    // machine. They cannot hide a failure to fence, because the server would then run forever.
    let deadline = frozen.signalled_at + lease + Duration::from_secs(5);
    let is_fenced = loop {
        let running = round.cluster.server_pids(primary)?;
        if running.first() != server.first() || running.iter().all(is_suspended) {
            break true;
        }
        if Instant::now() > deadline {
            break false;
        }
        sleep(Duration::from_millis(10)).await;
    };
    let successor = round.wait_failover(primary).await;
    round.cluster.thaw(primary, Component::Agent)?;
    ensure!(
        is_fenced,
        "the server still ran {:?} after its agent froze, past the lease of {lease:?}",
        deadline - frozen.signalled_at
    );
    successor.map(drop)
}

fn is_suspended(pid: impl std::fmt::Display) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| stat.contains(") T "))
}

/// The primary's server is killed after every start. This causes exactly one failover.
pub(super) async fn crash_loop(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    let at = Instant::now();
    let looping = round.cluster.crash_loop(primary)?;
    round.mark_fault(primary, at);
    let view = round.wait_failover(primary).await?;
    sleep(Duration::from_secs(2)).await;
    let later = round.cluster.view().await?;
    let kills = looping.stop();
    ensure!(kills > 0, "the crash loop found nothing to kill");
    ensure!(later.epoch == view.epoch, "the loop of a former primary moved the primary again: {} to {}", view.epoch, later.epoch);
    Ok(())
}
