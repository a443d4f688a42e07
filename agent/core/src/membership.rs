//! Reconciles Raft's membership with the replicated state, one change at a time. No change may cost the quorum.
//!
//! ```text
//!   in the state, admitted ──► learner ──(log caught up)──► voter
//!                                  └─(replaces a lost voter)──► takes its vote, in one change
//!   retiring ──(out of the sync set, not primary)──► out of Raft ──► out of the state
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub use crate::compat::names::membership::*;
use crate::ids::MemberId;
use crate::state::ClusterState;
use crate::time::Clocks;

/// Why the second member has no vote yet.
const AWAITS_THIRD_VOTER: &str =
    "becomes a voter together with a third member: with two voters, the loss of either would stop the cluster";
/// An inactive voter is reported after this long, which is more than a restart takes.
const INACTIVE_WARN_AFTER: Duration = Duration::from_secs(600);

/// Raft's membership as the leader sees it.
#[derive(Clone, Debug, Default)]
pub struct Roster {
    /// The leader itself.
    pub me: MemberId,
    pub voters: BTreeSet<MemberId>,
    /// Members that receive the Raft log but have no vote.
    pub learners: BTreeSet<MemberId>,
    /// Members that currently respond to the leader, including itself.
    pub connected: BTreeSet<MemberId>,
    /// Members whose Raft log is complete, or nearly so.
    pub caught_up: BTreeSet<MemberId>,
    /// Raft is in joint consensus, because a leader died during a change.
    pub joint: bool,
}

/// One membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Finish the change that an earlier leader began.
    Settle,
    /// Start sending the Raft log to the member.
    AddLearner(MemberId),
    /// Make a learner a voter.
    Promote(MemberId),
    /// Give a learner the vote of a lost member.
    Replace { old: MemberId, new: MemberId },
    /// Transfer the leadership, because the leader itself is being removed.
    HandOver(MemberId),
    /// Remove the member from Raft.
    Remove(MemberId),
    /// Remove the member from the replicated state.
    Forget(MemberId),
}

/// The result of one reconciliation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// No change is needed.
    Settled,
    Do(Step),
    /// A change is needed but must wait, for this reason.
    Blocked(String),
}

/// The inactive voters, and when the leader first found each inactive.
#[derive(Clone, Debug, Default)]
pub struct InactiveVoters(BTreeMap<MemberId, Clocks>);

/// The next change, if one is needed and safe.
#[must_use]
pub fn next(state: &ClusterState, roster: &Roster) -> Next {
    if state.created.is_none() {
        return Next::Settled;
    }
    if roster.joint {
        return Next::Do(Step::Settle);
    }
    let mut blocked = None;
    for step in pending_steps(state, roster) {
        match wait_reason(state, roster, &step) {
            None => return Next::Do(step),
            Some(reason) => blocked = blocked.or(Some(reason)),
        }
    }
    blocked.map_or(Next::Settled, Next::Blocked)
}

/// Why a request to remove `member` is refused. `force` accepts a lower fault tolerance.
#[must_use]
pub fn removal_obstacle(state: &ClusterState, roster: &Roster, member: MemberId, force: bool) -> Option<String> {
    if !state.members.contains_key(&member) {
        return Some(format!("there is no member {member}"));
    }
    if state.primary.as_ref().is_some_and(|primary| primary.member == member) {
        let remedy =
            if state.is_declared_lost(member) { "it is lost, so run `regentctl failover` first" } else { "switch over first" };
        return Some(format!("{member} is the primary: {remedy}"));
    }
    // It would end as a primary that is marked for removal, and can neither stay nor leave.
    let switchover = state.switchover.as_ref().filter(|pending| pending.epoch == state.epoch && pending.heir.is_empty());
    if switchover.is_some_and(|pending| pending.to.is_none_or(|to| to == member)) {
        return Some(format!("a running switchover may make {member} the primary: try again once it has ended"));
    }
    // A sole voter is removed only after a learner has become a voter, so count the ready learners.
    let is_ready =
        |id: &&MemberId| roster.connected.contains(*id) && roster.caught_up.contains(*id) && !state.retiring.contains(*id);
    let successors: Vec<MemberId> = match roster.voters.len() {
        1 => roster.learners.iter().filter(is_ready).copied().collect(),
        _ => Vec::new(),
    };
    if let Some(reason) = quorum_loss_reason(roster, &[member], &successors) {
        return Some(reason);
    }
    let remaining: Vec<MemberId> = state.active_databases().map(|(id, _)| id).filter(|id| *id != member).collect();
    let acks = state.settings.required_acks as usize;
    let is_database = state.members.get(&member).is_some_and(|info| !info.witness);
    if !force && is_database && remaining.len() < 2 {
        return Some(format!("without {member} no write has a second copy: add a member first, or use --force"));
    }
    if !force && is_database && acks > 0 && remaining.len() <= acks {
        return Some(format!("required_acks = {acks} needs {} database members: lower it first, or use --force", acks + 1));
    }
    let voters = roster.voters.iter().filter(|id| **id != member).count();
    if !force && roster.voters.contains(&member) && voters < 3 && roster.voters.len() >= 3 {
        return Some(format!("{voters} voters cannot tolerate a failure: add a member first, or use --force"));
    }
    None
}

/// The needed changes, most urgent first.
fn pending_steps(state: &ClusterState, roster: &Roster) -> Vec<Step> {
    let in_raft = |id: &MemberId| roster.voters.contains(id) || roster.learners.contains(id);
    let mut steps = Vec::new();
    for id in state.members.keys().filter(|id| !state.retiring.contains(*id)) {
        if roster.learners.contains(id) {
            steps.push(match voter_replaced_by(state, roster, *id) {
                Some(old) => Step::Replace { old, new: *id },
                None => Step::Promote(*id),
            });
        } else if !in_raft(id) && state.directories.contains_key(id) {
            steps.push(Step::AddLearner(*id));
        }
    }
    for id in &state.retiring {
        let successor = roster.voters.iter().find(|other| **other != roster.me && roster.connected.contains(*other));
        steps.push(match successor {
            Some(successor) if *id == roster.me => Step::HandOver(*successor),
            _ if in_raft(id) => Step::Remove(*id),
            _ => Step::Forget(*id),
        });
    }
    let removed = roster.voters.union(&roster.learners).filter(|id| state.is_removed(**id));
    steps.extend(removed.map(|id| Step::Remove(*id)));
    steps
}

/// The lost voter that `joiner` replaces, identified by the same name or address.
fn voter_replaced_by(state: &ClusterState, roster: &Roster, joiner: MemberId) -> Option<MemberId> {
    let info = state.members.get(&joiner)?;
    let same = |id: &&MemberId| state.members.get(*id).is_some_and(|other| other.is_same_node(info));
    state.retiring.iter().filter(|id| roster.voters.contains(*id) && **id < joiner).find(same).copied()
}

/// Whether there is a single voter that is not being removed. A second voter would only add another point of failure.
fn has_sole_voter(state: &ClusterState, roster: &Roster) -> bool {
    roster.voters.len() == 1 && roster.voters.is_disjoint(&state.retiring)
}

/// Why a change must wait.
fn wait_reason(state: &ClusterState, roster: &Roster, step: &Step) -> Option<String> {
    let not_ready = |id: &MemberId| {
        if !roster.connected.contains(id) {
            return Some(format!("{id} does not answer yet"));
        }
        (!roster.caught_up.contains(id)).then(|| format!("{id} has not caught up with the Raft log yet"))
    };
    match step {
        Step::Settle | Step::AddLearner(_) | Step::HandOver(_) => None,
        Step::Promote(id) => {
            let has_third = || roster.learners.iter().any(|other| other != id && not_ready(other).is_none());
            let not_ready = not_ready(id)
                .or_else(|| (has_sole_voter(state, roster) && !has_third()).then(|| format!("{id} {AWAITS_THIRD_VOTER}")));
            not_ready.or_else(|| quorum_loss_reason(roster, &[], &[*id]))
        }
        Step::Replace { old, new } => {
            let alive = roster.connected.contains(old);
            let alive = alive.then(|| format!("{old} is still running, but {new} has the same name: stop one of them"));
            alive.or_else(|| not_ready(new)).or_else(|| quorum_loss_reason(roster, &[*old], &[*new]))
        }
        Step::Remove(id) | Step::Forget(id) => {
            if state.primary.as_ref().is_some_and(|primary| primary.member == *id) {
                return Some(format!("cannot remove {id} while it is the primary: switch over first"));
            }
            if state.sync.members.contains(id) {
                return Some(format!("cannot remove {id} until it has left the sync set"));
            }
            let successor = roster.learners.iter().any(|new| voter_replaced_by(state, roster, *new) == Some(*id));
            if successor {
                return Some(format!("{id} is transferring its vote to its replacement"));
            }
            quorum_loss_reason(roster, &[*id], &[])
        }
    }
}

/// Why a change of the voters would leave no reachable majority.
fn quorum_loss_reason(roster: &Roster, removed: &[MemberId], added: &[MemberId]) -> Option<String> {
    let changes_voters = removed.iter().any(|id| roster.voters.contains(id)) || !added.is_empty();
    let after: BTreeSet<MemberId> =
        roster.voters.iter().filter(|id| !removed.contains(id)).chain(added.iter()).copied().collect();
    let reachable = after.intersection(&roster.connected).count();
    let too_few = changes_voters && reachable * 2 <= after.len();
    too_few.then(|| format!("only {reachable} of the {} remaining voters are reachable: no majority", after.len()))
}

impl InactiveVoters {
    /// Returns a warning once a voter has been inactive for long. It is never removed automatically, because it may return.
    pub fn check(&mut self, now: Clocks, state: &ClusterState, roster: &Roster) -> Option<String> {
        // Also require a current Raft log: a reachable voter cannot catch up if its Raft directory was reverted.
        let is_active = |id: &MemberId| *id == roster.me || (roster.connected.contains(id) && roster.caught_up.contains(id));
        let stays = |id: &MemberId| state.members.contains_key(id) && !state.retiring.contains(id);
        let inactive = roster.voters.iter().copied().filter(|id| stays(id) && !is_active(id));
        self.0 = inactive.map(|id| (id, self.0.get(&id).copied().unwrap_or(now))).collect();
        let overdue = self.0.iter().filter(|(_, since)| now.at_least_since(**since) >= INACTIVE_WARN_AFTER);
        let overdue: Vec<String> = overdue.map(|(id, _)| id.to_string()).collect();
        let lost = overdue.first()?;
        let (all, active) = (roster.voters.len(), roster.voters.iter().copied().filter(is_active).count());
        Some(format!(
            "{} unreachable for more than {} minutes: {active} of {all} voters are active, and a quorum needs {}; restart the \
             missing members, or remove those that are permanently lost: regentctl member remove {lost}",
            overdue.join(", "),
            INACTIVE_WARN_AFTER.as_secs() / 60,
            all / 2 + 1
        ))
    }
}
