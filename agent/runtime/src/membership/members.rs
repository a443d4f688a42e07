//! Membership changes on the Raft leader: admits members and reconciles Raft's membership with the replicated state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use regent_consensus::MembershipError;
use regent_core::membership::{self, InactiveVoters, Next, Roster, Step};
use regent_core::message::{Join, JoinReply, PeerReply, PeerRequest};
use regent_core::power_fencing::VoteStep;
use regent_core::state::{Applied, Command};
use regent_core::{ClusterState, MemberId};
use regent_node::clock;
use tokio::time::{sleep, timeout};

use crate::power_fencing::Published;
use crate::shared::Shared;
use crate::tick;

/// The timeout of a proposal or Raft membership change. If it expires, the outcome is unknown.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the leader may take to handle a join request.
const JOIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The poll interval while a change is blocked.
const BLOCKED_POLL: Duration = Duration::from_millis(300);
/// The poll interval while no change is needed.
const IDLE_POLL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// A peer whose Raft log lacks at most this many entries counts as caught up, because that many may be in flight.
const MAX_LAG_ENTRIES: u64 = 16;

/// Handles a join request. The member that receives it refuses one that can never succeed. The Raft leader decides all others.
pub(crate) async fn handle_join(shared: &Arc<Shared>, from: MemberId, join: Join) -> JoinReply {
    let consensus = shared.consensus();
    let state = Arc::clone(&consensus.state().borrow().state);
    if let Some(refusal) = permanent_refusal(&state, &join) {
        return refusal;
    }
    let leadership = *consensus.leadership().borrow();
    match leadership.leader {
        Some(leader) if leader == shared.me && leadership.is_leader => admit(shared, &state, join).await,
        // Only a request that comes directly from the joining member is forwarded, so there is at most one hop.
        Some(leader) if leader != shared.me && (from == MemberId::default() || join.id == Some(from)) => {
            match consensus.call(leader, PeerRequest::Join(Box::new(join)), JOIN_TIMEOUT).await {
                Ok(PeerReply::Join(reply)) => reply,
                Ok(other) => JoinReply::NotYet(format!("{leader} answered {other:?}")),
                Err(error) => JoinReply::NotYet(error.to_string()),
            }
        }
        None if !consensus.is_admitted() && state.created.is_none() => JoinReply::NoCluster,
        _ => JoinReply::NotYet("there is no leader".to_owned()),
    }
}

/// Refuses a removed ID, or one bound to another Raft directory. Neither ever changes, so any member can decide this.
fn permanent_refusal(state: &ClusterState, join: &Join) -> Option<JoinReply> {
    let id = join.id?;
    if state.is_removed(id) || state.is_declared_lost(id) {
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

/// Decides a join request on the leader.
async fn admit(shared: &Shared, state: &ClusterState, join: Join) -> JoinReply {
    let Some(created) = &state.created else { return JoinReply::NotYet("the cluster is being created".to_owned()) };
    if created.engine != join.engine {
        return JoinReply::Never(format!("this cluster is {}, the member is {}", created.engine, join.engine));
    }
    if (!state.settings.are_backward_compatible() && !join.reads_all_settings)
        || (state.settings.max_backlog_ms > 0 && !join.brakes)
        || (state.settings.stall_tolerance_ms > 0 && !join.knows_stall_tolerance)
    {
        let reason = "its agent is too old for the settings in this cluster's Raft log: upgrade the agent";
        return JoinReply::NotYet(reason.to_owned());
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
        (None, requested) => {
            if let Some(reason) =
                shared.stateful_set.as_deref().and_then(|set| other_stateful_set_error(set, &join.info.name, join.info.witness))
            {
                return JoinReply::Never(reason);
            }
            if let Some(reason) = name_conflict(shared, state, &join) {
                return JoinReply::NotYet(reason);
            }
            requested.unwrap_or_else(|| MemberId(state.highest_id().0 + 1))
        }
    };
    let known = state.members.get(&id) == Some(&join.info) && bound == Some(id);
    if !known {
        let command = Command::AddMember { id, info: join.info, directory: Some(join.directory) };
        match shared.consensus().propose_local(command, JOIN_TIMEOUT).await {
            Ok(Applied::Rejected(rejection)) => return JoinReply::NotYet(rejection.to_string()),
            Ok(_) => tracing::info!(member = %id, name = %shared.name_of(id), "Added a member"),
            Err(error) => return JoinReply::NotYet(error.to_string()),
        }
    }
    let peers: BTreeMap<MemberId, String> = state.members.iter().map(|(id, info)| (*id, info.peer_address.clone())).collect();
    JoinReply::Taken { id, cluster_id: created.cluster_id.clone(), peers }
}

/// The name of the database members' StatefulSet, given the name of a pod's `own` StatefulSet. A witness's StatefulSet has the
/// same name plus `-witness`.
pub(crate) fn database_stateful_set(own: &str, witness: bool) -> &str {
    own.strip_suffix("-witness").filter(|_| witness).unwrap_or(own)
}

/// Refuses a pod of another StatefulSet. If that StatefulSet were deleted, its pods would remain members, and the cluster could
/// lose its quorum.
fn other_stateful_set_error(set: &str, name: &str, witness: bool) -> Option<String> {
    let pod_set = name.rsplit_once('-').map_or(name, |(pod_set, _)| pod_set);
    (database_stateful_set(pod_set, witness) != set).then(|| {
        format!(
            "this cluster belongs to StatefulSet {set}: give {pod_set} another cluster name in the pod label regent.dev/cluster"
        )
    })
}

/// Refuses a joining member whose name or address belongs to a connected member.
fn name_conflict(shared: &Shared, state: &ClusterState, join: &Join) -> Option<String> {
    let elected = shared.consensus().leadership().borrow().since;
    if elected.elapsed() < state.settings.suspicion_timeout() * 2 {
        return Some("the Raft leader was just elected and does not know yet which members are reachable".to_owned());
    }
    let connected = connected_members(shared, state);
    let other = state.members.iter().find(|(id, info)| connected.contains(id) && info.is_same_node(&join.info));
    other.map(|(id, info)| {
        format!("{id} ({}) has this name or address and is connected: stop it, or choose another name", info.name)
    })
}

/// The members that have recently responded to this leader, including itself.
fn connected_members(shared: &Shared, state: &ClusterState) -> std::collections::BTreeSet<MemberId> {
    let max_age = state.settings.suspicion_timeout() * 2;
    let fresh = |age: Option<u64>| age.is_some_and(|age| Duration::from_millis(age) < max_age);
    let raft = shared.consensus().metrics();
    let mut connected: std::collections::BTreeSet<MemberId> =
        raft.peers.iter().filter(|(_, peer)| fresh(peer.last_ack_ms)).map(|(id, _)| *id).collect();
    connected.insert(shared.me);
    connected
}

/// Marks a member for removal, on the leader. `Obstacle(None)` means that it will be removed, or in a dry run that it could be.
pub(crate) async fn mark_for_removal(shared: &Shared, member: MemberId, force: bool, dry_run: bool) -> PeerReply {
    let consensus = shared.consensus();
    let leadership = *consensus.leadership().borrow();
    if !leadership.is_leader {
        return PeerReply::NotLeader(leadership.leader);
    }
    let state = Arc::clone(&consensus.state().borrow().state);
    if let Some(reason) = membership::removal_obstacle(&state, &roster(shared, &state), member, force) {
        return PeerReply::Obstacle(Some(reason));
    }
    if dry_run {
        return PeerReply::Obstacle(None);
    }
    match consensus.propose_local(Command::RetireMember { id: member }, CHANGE_TIMEOUT).await {
        Ok(Applied::Rejected(rejection)) => PeerReply::Obstacle(Some(rejection.to_string())),
        Ok(_) => PeerReply::Obstacle(None),
        Err(error) => PeerReply::Failed(error.to_string()),
    }
}

/// Spawns the task that reconciles Raft's membership with the replicated state while this agent is the leader.
pub(crate) fn start(shared: &Arc<Shared>) {
    let shared = Arc::clone(shared);
    crate::task::spawn(async move {
        let (mut state, mut leadership) = (shared.consensus().state(), shared.consensus().leadership());
        let mut fencing = shared.fencing.subscribe();
        let mut inactive_voters = InactiveVoters::default();
        loop {
            let is_leader = leadership.borrow_and_update().is_leader;
            let current = Arc::clone(&state.borrow_and_update().state);
            if !is_leader {
                inactive_voters = InactiveVoters::default();
            }
            let pause = if is_leader { reconcile(&shared, &current, &mut inactive_voters).await } else { Duration::MAX };
            tokio::select! {
                changed = state.changed() => if changed.is_err() { return },
                changed = leadership.changed() => if changed.is_err() { return },
                Ok(()) = fencing.changed() => {}
                () = tick::sleep(pause), if is_leader => {}
            }
        }
    });
}

/// Makes at most one change. Returns the time until the next check.
async fn reconcile(shared: &Shared, state: &ClusterState, inactive_voters: &mut InactiveVoters) -> Duration {
    let roster = roster(shared, state);
    let lost = inactive_voters.check(clock::now(), state, &roster);
    let (status, pause) = match next_step(shared, state, &roster) {
        Ok(None) => (String::new(), IDLE_POLL),
        Err(reason) => (reason, BLOCKED_POLL),
        Ok(Some(VoteStep::Membership(Step::Promote(_))))
            if roster.voters.len() == 1 && !shared.may_add_voter.load(Ordering::Relaxed) =>
        {
            ("waiting for the primary's supervisor to enforce the lease".to_owned(), BLOCKED_POLL)
        }
        Ok(Some(step)) => match apply_step(shared, state, &step).await {
            Ok(()) => {
                tracing::info!(?step, "Changed the membership");
                (String::new(), Duration::from_millis(1))
            }
            Err(reason) => {
                tracing::warn!(?step, reason, "The membership was not changed");
                sleep(RETRY_DELAY).await;
                (reason, BLOCKED_POLL)
            }
        },
    };
    let status = match lost {
        Some(lost) if status.is_empty() => lost,
        Some(lost) => format!("{status}; {lost}"),
        None => status,
    };
    let mut slot = shared.membership_status.write().unwrap_or_else(std::sync::PoisonError::into_inner);
    if *slot != status {
        if !status.is_empty() {
            tracing::info!(why = shared.with_names(&status), "The Raft membership differs from the desired membership");
        }
        *slot = status;
    }
    pause
}

/// The next change, or why it must wait. With power fencing, the second member votes although there is no third.
fn next_step(shared: &Shared, state: &ClusterState, roster: &Roster) -> Result<Option<VoteStep>, String> {
    let Published { peer, vote_goal, .. } = *shared.fencing.borrow();
    let peer = peer.filter(|peer| !state.retiring.contains(peer));
    let vote_step = peer.zip(vote_goal).and_then(|(peer, goal)| goal.next_step(peer, roster));
    match membership::next(state, roster) {
        Next::Do(step) => Ok(Some(VoteStep::Membership(step))),
        Next::Blocked(reason) if vote_step.is_none() && (peer.is_none() || state.members.len() > 2) => Err(reason),
        _ => Ok(vote_step),
    }
}

/// Raft's membership as this leader sees it.
pub(crate) fn roster(shared: &Shared, state: &ClusterState) -> Roster {
    let raft = shared.consensus().metrics();
    let caught_up = raft.peers.iter().filter(|(_, peer)| peer.matched + MAX_LAG_ENTRIES >= raft.last_log).map(|(id, _)| *id);
    Roster {
        me: shared.me,
        caught_up: caught_up.collect(),
        connected: connected_members(shared, state),
        voters: raft.voters.iter().copied().collect(),
        learners: raft.learners.iter().copied().collect(),
        joint: raft.joint,
    }
}

async fn apply_step(shared: &Shared, state: &ClusterState, step: &VoteStep) -> Result<(), String> {
    let consensus = shared.consensus();
    let text = |error: MembershipError| error.to_string();
    let step = match step {
        VoteStep::Membership(step) => step,
        VoteStep::Demote(id) => return consensus.demote_voter(*id, CHANGE_TIMEOUT).await.map_err(text),
        other => return Err(format!("{other:?} is not supported")),
    };
    match step {
        Step::Settle => consensus.finish_joint_consensus(CHANGE_TIMEOUT).await.map_err(text),
        Step::AddLearner(id) => {
            let address = state.members.get(id).map(|info| info.peer_address.clone()).unwrap_or_default();
            consensus.add_learner(*id, &address, CHANGE_TIMEOUT).await.map_err(text)
        }
        Step::Promote(id) => consensus.promote_voter(*id, CHANGE_TIMEOUT).await.map_err(text),
        Step::Replace { old, new } => consensus.replace_voter(*old, *new, CHANGE_TIMEOUT).await.map_err(text),
        Step::HandOver(to) => consensus.transfer_leadership(*to, CHANGE_TIMEOUT).await.map_err(text),
        Step::Remove(id) => consensus.remove(*id, CHANGE_TIMEOUT).await.map_err(text),
        Step::Forget(id) => {
            let proposal = consensus.propose_local(Command::RemoveMember { id: *id }, CHANGE_TIMEOUT);
            match timeout(CHANGE_TIMEOUT, proposal).await {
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
    fn only_pods_of_the_clusters_stateful_set_are_admitted() {
        assert_eq!(other_stateful_set_error("db", "db-3", false), None);
        assert_eq!(other_stateful_set_error("db", "db-witness-0", true), None);
        assert!(other_stateful_set_error("db", "db-witness-0", false).is_some());
        assert!(other_stateful_set_error("db", "db-new-0", false).is_some_and(|reason| reason.contains("StatefulSet db:")));
        assert!(other_stateful_set_error("db-new", "db-0", false).is_some());
    }
}
