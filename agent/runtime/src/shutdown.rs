//! Times this member's shutdown against those of the others ([`regent_core::shutdown`]).

use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use regent_core::ClusterState;
use regent_core::member::Input;
use regent_core::message::{PeerReply, PeerRequest, Role};
use regent_core::shutdown::{can_switch_over, waits_for_primary};
use regent_core::view::MemberView;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::event_loop::Event;
use crate::server::preflight::Preflight;
use crate::shared::Shared;

const ASK: Duration = Duration::from_millis(500);
pub(crate) const POLL: Duration = Duration::from_millis(100);
/// One unanswered round is no reason to give up a switchover.
const HOPELESS_ROUNDS: u32 = 3;
/// How long a primary delays a switchover that looks hopeless. The rounds above fit into it.
const SIGNAL_SPREAD: Duration = Duration::from_secs(1);

/// Makes the member leave within `patience`.
pub(crate) async fn leave(preflight: Preflight, patience: Duration) {
    let (shared, began) = (Arc::clone(&preflight.shared), Instant::now());
    let tell = |patience| shared.send(Event::Member(Box::new(Input::Leave { patience })));
    let ordinary = async {
        if own_role(&shared) == Role::Primary {
            let _late = timeout(SIGNAL_SPREAD.min(patience / 4), until_switchover_is_possible(&shared)).await;
            return preflight.leave(patience.saturating_sub(began.elapsed())).await;
        }
        let _late = timeout(patience, let_primary_go_first(&shared)).await;
        tell(patience.saturating_sub(began.elapsed())).await;
    };
    // Also on a replica, whose promotion may be under way.
    let shortcut = async {
        if timeout(patience, until_no_switchover(&shared)).await.is_ok() {
            tracing::info!("No member can take over: shutting the primary down without a switchover");
            tell(Duration::ZERO).await;
        }
    };
    tokio::join!(ordinary, shortcut);
}

async fn let_primary_go_first(shared: &Arc<Shared>) {
    let began = Instant::now();
    while waits_for_primary(&state(shared), own_role(shared), &peers(shared).await, began.elapsed()) {
        sleep(POLL).await;
    }
}

/// When all hosts power off, the replicas get their signals moments later. A switchover would then end the primary without a
/// successor, and without archiving its last commit.
async fn until_switchover_is_possible(shared: &Arc<Shared>) {
    sleep(POLL).await;
    while !can_switch_over(&state(shared), shared.me, &peers(shared).await) {
        sleep(POLL).await;
    }
}

async fn until_no_switchover(shared: &Arc<Shared>) {
    let mut rounds = 0;
    while rounds < HOPELESS_ROUNDS {
        sleep(POLL).await;
        let is_hopeless =
            shared.serving.load(Ordering::Relaxed) && !can_switch_over(&state(shared), shared.me, &peers(shared).await);
        rounds = if is_hopeless { rounds + 1 } else { 0 };
    }
}

/// The status of each other member that answers.
pub(crate) async fn peers(shared: &Arc<Shared>) -> Vec<MemberView> {
    let mut calls = JoinSet::new();
    for id in state(shared).members.keys().copied().filter(|id| *id != shared.me) {
        let shared = Arc::clone(shared);
        calls.spawn(async move { shared.consensus().call(id, PeerRequest::MemberStatus, ASK).await });
    }
    let view = |reply| if let Ok(PeerReply::Member(view)) = reply { Some(*view) } else { None };
    calls.join_all().await.into_iter().filter_map(view).collect()
}

fn state(shared: &Shared) -> Arc<ClusterState> {
    Arc::clone(&shared.consensus().state().borrow().state)
}

fn own_role(shared: &Shared) -> Role {
    shared.snapshot.read().unwrap_or_else(PoisonError::into_inner).0.role
}
