//! Membership changes on the Raft leader: admits members and reconciles Raft's membership with the replicated state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use regent_consensus::MembershipError;
use regent_core::membership::{self, Missing, Next, Roster, Step};
use regent_core::message::{Join, JoinReply, PeerReply, PeerRequest};
use regent_core::state::{Applied, Command};
use regent_core::{ClusterState, MemberId};
use regent_node::clock;
use tokio::time::{sleep, timeout};

use crate::shared::Shared;
use crate::tick;

/// A proposal or a change of Raft's membership is agreed on within this, or its outcome is unknown.
const CHANGE: Duration = Duration::from_secs(5);
/// The leader answers for a newcomer within this.
const FORWARD: Duration = Duration::from_secs(1);
/// Between two looks, while nothing happens.
const LOOK: Duration = Duration::from_millis(300);
/// The same while the membership is as it should be.
const REST: Duration = Duration::from_secs(1);
/// Pause after a change that failed.
const RETRY: Duration = Duration::from_secs(1);
/// A log that lacks no more than this has caught up: what it lacks is on its way.
const CAUGHT_UP: u64 = 16;

// === a member asks ===

/// Answers a member that asks to take part. Any member can say that it never will; the leader decides the rest.
pub(crate) async fn take_in(shared: &Arc<Shared>, from: MemberId, join: Join) -> JoinReply {
    let consensus = shared.consensus();
    let state = Arc::clone(&consensus.state().borrow().state);
    if let Some(never) = never(&state, &join) {
        return never;
    }
    let leadership = *consensus.leadership().borrow();
    match leadership.leader {
        Some(leader) if leader == shared.me && leadership.is_leader => decide(shared, &state, join).await,
        // Asked by the one who wants to join: the leader is asked for it, once.
        Some(leader) if leader != shared.me && (from == MemberId::default() || join.id == Some(from)) => {
            match consensus.call(leader, PeerRequest::Join(Box::new(join)), FORWARD).await {
                Ok(PeerReply::Join(reply)) => reply,
                Ok(other) => JoinReply::NotYet(format!("{leader} answered {other:?}")),
                Err(error) => JoinReply::NotYet(error.to_string()),
            }
        }
        None if !consensus.is_admitted() && state.created.is_none() => JoinReply::NoCluster,
        _ => JoinReply::NotYet("there is no leader".to_owned()),
    }
}

/// What will never change: ids are spent, and bound to directories, for good.
fn never(state: &ClusterState, join: &Join) -> Option<JoinReply> {
    let id = join.id?;
    if state.is_spent(id) || state.is_given_up(id) {
        return Some(JoinReply::Removed(format!(
            "{id} was removed from the cluster, or its id cannot be reused (ids up to {} cannot): empty this member's \
             `directory`, and let it join as a new member, with a certificate for a new id if it has one of its own",
            state.highest_id()
        )));
    }
    let bound = state.directories.get(&id)?;
    (*bound != join.directory).then(|| {
        JoinReply::Never(format!(
            "{id} is bound to a different Raft directory: this one was emptied or copied, and must not vote as {id}; let it \
             join as a new member (`regentctl member remove {id}` removes the old one)"
        ))
    })
}

/// As leader.
async fn decide(shared: &Shared, state: &ClusterState, join: Join) -> JoinReply {
    let Some(created) = &state.created else { return JoinReply::NotYet("the cluster is being created".to_owned()) };
    if created.engine != join.engine {
        return JoinReply::Never(format!("this cluster is {}, the member is {}", created.engine, join.engine));
    }
    if (!state.settings.are_plain() && !join.reads_all_settings)
        || (state.settings.max_backlog_ms > 0 && !join.brakes)
        || (state.settings.stall_tolerance_ms > 0 && !join.knows_stall_tolerance)
    {
        let why = "its agent is too old for the settings in this cluster's Raft log: upgrade the agent";
        return JoinReply::NotYet(why.to_owned());
    }
    let raft = shared.consensus().metrics();
    let bound = state.directories.iter().find(|(_, directory)| **directory == join.directory).map(|(id, _)| *id);
    let id = match (bound, join.id) {
        (Some(bound), Some(id)) if bound != id => {
            return JoinReply::Never(format!("this member's directory is bound to {bound}, not {id}: correct its `member.id`"));
        }
        (Some(bound), _) => bound,
        (None, Some(id)) if raft.voters.contains(&id) || raft.learners.contains(&id) => {
            return JoinReply::Never(format!("{id} is active with another Raft directory: let this one join as a new member"));
        }
        (None, Some(id)) if state.members.contains_key(&id) => id,
        (None, asked) => {
            if let Some(why) =
                shared.stateful_set.as_deref().and_then(|set| of_another_set(set, &join.info.name, join.info.witness))
            {
                return JoinReply::Never(why);
            }
            if let Some(why) = place_taken(shared, state, &join) {
                return JoinReply::NotYet(why);
            }
            asked.unwrap_or_else(|| MemberId(state.highest_id().0 + 1))
        }
    };
    let known = state.members.get(&id) == Some(&join.info) && bound == Some(id);
    if !known {
        let command = Command::AddMember { id, info: join.info, directory: Some(join.directory) };
        match shared.consensus().propose_local(command, FORWARD).await {
            Ok(Applied::Rejected(rejection)) => return JoinReply::NotYet(rejection.to_string()),
            Ok(_) => tracing::info!(member = %id, "Added a member"),
            Err(error) => return JoinReply::NotYet(error.to_string()),
        }
    }
    let peers: BTreeMap<MemberId, String> = state.members.iter().map(|(id, info)| (*id, info.peer_address.clone())).collect();
    JoinReply::Taken { id, cluster_id: created.cluster_id.clone(), peers }
}

/// The StatefulSet of the database members, given a pod's own. That of a witness is named after it.
pub(crate) fn database_set(own: &str, witness: bool) -> &str {
    own.strip_suffix("-witness").filter(|_| witness).unwrap_or(own)
}

/// Nobody would take such a member out again when its pods go: the majority could go with them.
fn of_another_set(set: &str, name: &str, witness: bool) -> Option<String> {
    let its = name.rsplit_once('-').map_or(name, |(its, _)| its);
    (database_set(its, witness) != set).then(|| {
        format!("this cluster belongs to StatefulSet {set}: give {its} another cluster name in the pod label regent.dev/cluster")
    })
}

/// Whose name or address a newcomer claims, though that one is there.
fn place_taken(shared: &Shared, state: &ClusterState, join: &Join) -> Option<String> {
    let elected = shared.consensus().leadership().borrow().since;
    if elected.elapsed() < state.settings.silence() * 2 {
        return Some("the Raft leader was just elected and does not know yet which members are reachable".to_owned());
    }
    let connected = connected(shared, state);
    let other = state.members.iter().find(|(id, info)| connected.contains(id) && info.is_same_place(&join.info));
    other.map(|(id, info)| {
        format!("{id} ({}) has this name or address and is connected: stop it, or choose another name", info.name)
    })
}

/// Who answers this leader, by Raft or by its reports.
fn connected(shared: &Shared, state: &ClusterState) -> std::collections::BTreeSet<MemberId> {
    let within = state.settings.silence() * 2;
    let fresh = |age: Option<u64>| age.is_some_and(|age| Duration::from_millis(age) < within);
    let raft = shared.consensus().metrics();
    let mut connected: std::collections::BTreeSet<MemberId> =
        raft.peers.iter().filter(|(_, peer)| fresh(peer.last_ack_ms)).map(|(id, _)| *id).collect();
    connected.insert(shared.me);
    connected
}

// === a person asks ===

/// Marks a member for removal, as leader. `Obstacle(None)`: it will go, or could (dry run).
pub(crate) async fn retire(shared: &Shared, member: MemberId, force: bool, dry_run: bool) -> PeerReply {
    let consensus = shared.consensus();
    let leadership = *consensus.leadership().borrow();
    if !leadership.is_leader {
        return PeerReply::NotLeader(leadership.leader);
    }
    let state = Arc::clone(&consensus.state().borrow().state);
    if let Some(why) = membership::removal_obstacle(&state, &roster(shared, &state), member, force) {
        return PeerReply::Obstacle(Some(why));
    }
    if dry_run {
        return PeerReply::Obstacle(None);
    }
    match consensus.propose_local(Command::RetireMember { id: member }, CHANGE).await {
        Ok(Applied::Rejected(rejection)) => PeerReply::Obstacle(Some(rejection.to_string())),
        Ok(_) => PeerReply::Obstacle(None),
        Err(error) => PeerReply::Failed(error.to_string()),
    }
}

// === the leader keeps the membership ===

/// Keeps Raft's membership as the state says, whenever this agent leads.
pub(crate) fn keep(shared: &Arc<Shared>) {
    let shared = Arc::clone(shared);
    tokio::spawn(async move {
        let (mut state, mut leadership) = (shared.consensus().state(), shared.consensus().leadership());
        let mut missing = Missing::default();
        loop {
            let leads = leadership.borrow_and_update().is_leader;
            let seen = Arc::clone(&state.borrow_and_update().state);
            if !leads {
                missing = Missing::default();
            }
            let pause = if leads { turn(&shared, &seen, &mut missing).await } else { Duration::MAX };
            tokio::select! {
                changed = state.changed() => if changed.is_err() { return },
                changed = leadership.changed() => if changed.is_err() { return },
                () = tick::rest(pause), if leads => {}
            }
        }
    });
}

/// One look, and at most one change. Returns how long nothing needs to be looked at.
async fn turn(shared: &Shared, state: &ClusterState, missing: &mut Missing) -> Duration {
    let roster = roster(shared, state);
    let lost = missing.look(clock::now(), state, &roster);
    let next = membership::next(state, &roster);
    let (words, pause) = match next {
        Next::Settled => (String::new(), REST),
        Next::Blocked(why) => (why, LOOK),
        Next::Do(Step::Promote(_)) if roster.voters.len() == 1 && !shared.may_add_voter.load(Ordering::Relaxed) => {
            ("waiting for the primary's supervisor to enforce the lease".to_owned(), LOOK)
        }
        Next::Do(step) => match perform(shared, state, &step).await {
            Ok(()) => {
                tracing::info!(?step, "Changed the membership");
                (String::new(), Duration::from_millis(1))
            }
            Err(why) => {
                tracing::warn!(?step, why, "The membership was not changed");
                sleep(RETRY).await;
                (why, LOOK)
            }
        },
    };
    let words = match lost {
        Some(lost) if words.is_empty() => lost,
        Some(lost) => format!("{words}; {lost}"),
        None => words,
    };
    let mut slot = shared.membership.write().unwrap_or_else(std::sync::PoisonError::into_inner);
    if *slot != words {
        if !words.is_empty() {
            tracing::info!(why = words, "The Raft membership differs from the desired membership");
        }
        *slot = words;
    }
    pause
}

/// Raft's membership as this leader sees it.
pub(crate) fn roster(shared: &Shared, state: &ClusterState) -> Roster {
    let raft = shared.consensus().metrics();
    let caught_up = raft.peers.iter().filter(|(_, peer)| peer.matched + CAUGHT_UP >= raft.last_log).map(|(id, _)| *id);
    Roster {
        me: shared.me,
        caught_up: caught_up.collect(),
        connected: connected(shared, state),
        voters: raft.voters.iter().copied().collect(),
        learners: raft.learners.iter().copied().collect(),
        joint: raft.joint,
    }
}

async fn perform(shared: &Shared, state: &ClusterState, step: &Step) -> Result<(), String> {
    let consensus = shared.consensus();
    let words = |error: MembershipError| error.to_string();
    match step {
        Step::Settle => consensus.settle(CHANGE).await.map_err(words),
        Step::AddLearner(id) => {
            let address = state.members.get(id).map(|info| info.peer_address.clone()).unwrap_or_default();
            consensus.add_learner(*id, &address, CHANGE).await.map_err(words)
        }
        Step::Promote(id) => consensus.promote_voter(*id, CHANGE).await.map_err(words),
        Step::Replace { old, new } => consensus.replace_voter(*old, *new, CHANGE).await.map_err(words),
        Step::HandOver(to) => consensus.transfer_leadership(*to, CHANGE).await.map_err(words),
        Step::Remove(id) => consensus.remove(*id, CHANGE).await.map_err(words),
        Step::Forget(id) => {
            let proposal = consensus.propose_local(Command::RemoveMember { id: *id }, CHANGE);
            match timeout(CHANGE, proposal).await {
                Ok(Ok(Applied::Rejected(rejection))) => Err(rejection.to_string()),
                Ok(Ok(_)) => Ok(()),
                Ok(Err(error)) => Err(error.to_string()),
                Err(_) => Err("the Raft commit timed out".to_owned()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pods_of_the_clusters_own_stateful_set_are_taken_in() {
        assert_eq!(of_another_set("db", "db-3", false), None);
        assert_eq!(of_another_set("db", "db-witness-0", true), None);
        assert!(of_another_set("db", "db-witness-0", false).is_some());
        assert!(of_another_set("db", "db-new-0", false).is_some_and(|why| why.contains("StatefulSet db:")));
        assert!(of_another_set("db-new", "db-0", false).is_some());
    }
}
