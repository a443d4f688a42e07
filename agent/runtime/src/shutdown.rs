//! Coordinates this member's shutdown with those of the other members ([`regent_core::shutdown`]).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use regent_core::member::Input;
use regent_core::message::{PeerReply, PeerRequest, Role};
use regent_core::shutdown::{can_switch_over, waits_for_primary};
use regent_core::view::MemberView;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::event_loop::Event;
use crate::server::preflight::Preflight;
use crate::shared::Shared;

const RPC_TIMEOUT: Duration = Duration::from_millis(500);
pub(crate) const POLL: Duration = Duration::from_millis(100);
/// A switchover is abandoned only after this many consecutive polls without a candidate, since a single poll may just go
/// unanswered.
const NO_CANDIDATE_POLLS: u32 = 3;
/// How long a primary delays a switchover that appears impossible. Long enough for `NO_CANDIDATE_POLLS` polls.
const SWITCHOVER_WAIT: Duration = Duration::from_secs(1);

/// Shuts the member down within `budget`, after a switchover if it is the primary and one is possible.
pub(crate) async fn leave(preflight: Preflight, budget: Duration) {
    let (shared, started) = (Arc::clone(&preflight.shared), Instant::now());
    let send_leave = |budget| shared.send(Event::Member(Box::new(Input::Leave { patience: budget })));
    let normal_shutdown = async {
        if own_role(&shared) == Role::Primary {
            let _timed_out = timeout(SWITCHOVER_WAIT.min(budget / 4), until_switchover_is_possible(&shared)).await;
            return preflight.leave_when_ready(budget.saturating_sub(started.elapsed())).await;
        }
        // The step lasts until the agent exits.
        std::mem::forget(shared.proxies.evacuate(shared.switchover_policy().drain_timeout, budget / 2).await);
        let _timed_out = timeout(budget.saturating_sub(started.elapsed()), await_primary_shutdown(&shared)).await;
        send_leave(budget.saturating_sub(started.elapsed())).await;
    };
    // Skip the switchover if no member can take over. This also runs on a replica, whose promotion may be under way.
    let skip_switchover = async {
        if timeout(budget, until_no_candidate(&shared)).await.is_ok() {
            tracing::info!("No member can take over: shutting the primary down without a switchover");
            send_leave(Duration::ZERO).await;
        }
    };
    tokio::join!(normal_shutdown, skip_switchover);
}

async fn await_primary_shutdown(shared: &Arc<Shared>) {
    let started = Instant::now();
    while waits_for_primary(&shared.state(), own_role(shared), &peer_statuses(shared).await, started.elapsed()) {
        sleep(POLL).await;
    }
}

/// Returns once a switchover is possible. The first check is delayed: when all hosts power off, the replicas get their shutdown
/// signals moments after the primary. A switchover begun in that gap would stop the primary without a successor, and without
/// archiving its last commit.
async fn until_switchover_is_possible(shared: &Arc<Shared>) {
    sleep(POLL).await;
    while !can_switch_over(&shared.state(), shared.me, &peer_statuses(shared).await) {
        sleep(POLL).await;
    }
}

async fn until_no_candidate(shared: &Arc<Shared>) {
    let mut rounds = 0;
    while rounds < NO_CANDIDATE_POLLS {
        sleep(POLL).await;
        let no_target =
            shared.serving.load(Ordering::Relaxed) && !can_switch_over(&shared.state(), shared.me, &peer_statuses(shared).await);
        rounds = if no_target { rounds + 1 } else { 0 };
    }
}

/// The status of each other member that answers.
pub(crate) async fn peer_statuses(shared: &Arc<Shared>) -> Vec<MemberView> {
    let mut calls = JoinSet::new();
    for id in shared.state().members.keys().copied().filter(|id| *id != shared.me) {
        let shared = Arc::clone(shared);
        calls.spawn(async move { shared.consensus().call(id, PeerRequest::MemberStatus, RPC_TIMEOUT).await });
    }
    let view = |reply| if let Ok(PeerReply::Member(view)) = reply { Some(*view) } else { None };
    calls.join_all().await.into_iter().filter_map(view).collect()
}

fn own_role(shared: &Shared) -> Role {
    shared.status().0.role
}
