//! Reconciles Raft's membership with the replicated state, one change at a time. No change may cost the quorum.
//!
//! ```text
//!   in the state, taken in ──► learner ──(log caught up)──► voter
//!                                  └─(stands for a lost voter)──► that voter's place, in one change
//!   retiring ──(out of the sync set, not primary)──► out of Raft ──► out of the state
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::ids::MemberId;
use crate::state::ClusterState;
use crate::time::Clocks;

/// Why the second member has no vote yet.
const TOGETHER: &str = "becomes a voter together with a third member: with two voters, the loss of either would stop the cluster";
/// A voter that takes no part for so long is told of: a restart is over by then.
const LONG: Duration = Duration::from_secs(600);

/// Raft's membership as the leader sees it.
#[derive(Clone, Debug, Default)]
pub struct Roster {
    /// The leader itself.
    pub me: MemberId,
    /// Who votes.
    pub voters: BTreeSet<MemberId>,
    /// Who receives the log and has no vote.
    pub learners: BTreeSet<MemberId>,
    /// Who answers the leader now; the leader itself included.
    pub connected: BTreeSet<MemberId>,
    /// Whose log is as long as the leader's, or nearly so.
    pub caught_up: BTreeSet<MemberId>,
    /// A change was left half done by a leader that died.
    pub joint: bool,
}

/// One change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Finish what another leader began.
    Settle,
    /// Let the member receive the log.
    AddLearner(MemberId),
    /// Give it a vote.
    Promote(MemberId),
    /// Give it the vote of a member that is lost.
    Replace {
        /// Who is lost.
        old: MemberId,
        /// Who stands for it.
        new: MemberId,
    },
    /// Hand the leadership over: the leader itself is to go.
    HandOver(MemberId),
    /// Take it out of Raft.
    Remove(MemberId),
    /// Take it out of the state.
    Forget(MemberId),
}

/// What is done next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Nothing is to be done.
    Settled,
    /// This.
    Do(Step),
    /// Something is to be done and cannot be; why, for people.
    Blocked(String),
}

/// Voters that take no part, and since when the leader has seen it so.
#[derive(Clone, Debug, Default)]
pub struct Missing(BTreeMap<MemberId, Clocks>);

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
    for step in wanted(state, roster) {
        match obstacle(state, roster, &step) {
            None => return Next::Do(step),
            Some(why) => blocked = blocked.or(Some(why)),
        }
    }
    blocked.map_or(Next::Settled, Next::Blocked)
}

/// Why `member` cannot be removed now or soon; for the one who asks for it. `force` accepts that the cluster tolerates less.
#[must_use]
pub fn removal_obstacle(state: &ClusterState, roster: &Roster, member: MemberId, force: bool) -> Option<String> {
    if !state.members.contains_key(&member) {
        return Some(format!("there is no member {member}"));
    }
    if state.primary.as_ref().is_some_and(|primary| primary.member == member) {
        return Some(format!("{member} is the primary: switch over first"));
    }
    // The only voter gives its vote to a learner first.
    let is_ready =
        |id: &&MemberId| roster.connected.contains(*id) && roster.caught_up.contains(*id) && !state.retiring.contains(*id);
    let heirs: Vec<MemberId> = match roster.voters.len() {
        1 => roster.learners.iter().filter(is_ready).copied().collect(),
        _ => Vec::new(),
    };
    if let Some(why) = majority_obstacle(roster, &[member], &heirs) {
        return Some(why);
    }
    let stay: Vec<MemberId> = state.staying_databases().map(|(id, _)| id).filter(|id| *id != member).collect();
    let acks = state.settings.required_acks as usize;
    let is_database = state.members.get(&member).is_some_and(|info| !info.witness);
    if !force && is_database && stay.len() < 2 {
        return Some(format!("without {member} no write has a second copy: add a member first, or use --force"));
    }
    if !force && is_database && acks > 0 && stay.len() <= acks {
        return Some(format!("required_acks = {acks} needs {} database members: lower it first, or use --force", acks + 1));
    }
    let voters = roster.voters.iter().filter(|id| **id != member).count();
    if !force && roster.voters.contains(&member) && voters < 3 && roster.voters.len() >= 3 {
        return Some(format!("{voters} voters cannot tolerate a failure: add a member first, or use --force"));
    }
    None
}

/// Changes that are wanted, the most urgent first.
fn wanted(state: &ClusterState, roster: &Roster) -> Vec<Step> {
    let in_raft = |id: &MemberId| roster.voters.contains(id) || roster.learners.contains(id);
    let mut steps = Vec::new();
    for id in state.members.keys().filter(|id| !state.retiring.contains(*id)) {
        if roster.learners.contains(id) {
            steps.push(match lost_voter_of(state, roster, *id) {
                Some(old) => Step::Replace { old, new: *id },
                None => Step::Promote(*id),
            });
        } else if !in_raft(id) && state.directories.contains_key(id) {
            steps.push(Step::AddLearner(*id));
        }
    }
    for id in &state.retiring {
        let heir = roster.voters.iter().find(|other| **other != roster.me && roster.connected.contains(*other));
        steps.push(match heir {
            Some(heir) if *id == roster.me => Step::HandOver(*heir),
            _ if in_raft(id) => Step::Remove(*id),
            _ => Step::Forget(*id),
        });
    }
    let strangers = roster.voters.union(&roster.learners).filter(|id| state.is_spent(**id));
    steps.extend(strangers.map(|id| Step::Remove(*id)));
    steps
}

/// The voter that is lost and that `newcomer` stands for: it has the same name or address.
fn lost_voter_of(state: &ClusterState, roster: &Roster, newcomer: MemberId) -> Option<MemberId> {
    let info = state.members.get(&newcomer)?;
    let same = |id: &&MemberId| state.members.get(*id).is_some_and(|other| other.is_same_place(info));
    state.retiring.iter().filter(|id| roster.voters.contains(*id) && **id < newcomer).find(same).copied()
}

/// Whether one member alone decides, and stays. Of two voters neither may be lost, of one only that one.
fn is_one_vote(state: &ClusterState, roster: &Roster) -> bool {
    roster.voters.len() == 1 && roster.voters.is_disjoint(&state.retiring)
}

/// Why a change must wait.
fn obstacle(state: &ClusterState, roster: &Roster, step: &Step) -> Option<String> {
    let waits = |id: &MemberId| {
        if !roster.connected.contains(id) {
            return Some(format!("{id} does not answer yet"));
        }
        (!roster.caught_up.contains(id)).then(|| format!("{id} has not caught up with the Raft log yet"))
    };
    match step {
        Step::Settle | Step::AddLearner(_) | Step::HandOver(_) => None,
        Step::Promote(id) => {
            let third = || roster.learners.iter().any(|other| other != id && waits(other).is_none());
            let waits = waits(id).or_else(|| (is_one_vote(state, roster) && !third()).then(|| format!("{id} {TOGETHER}")));
            waits.or_else(|| majority_obstacle(roster, &[], &[*id]))
        }
        Step::Replace { old, new } => {
            let alive = roster.connected.contains(old);
            let alive = alive.then(|| format!("{old} is still running, but {new} has the same name: stop one of them"));
            alive.or_else(|| waits(new)).or_else(|| majority_obstacle(roster, &[*old], &[*new]))
        }
        Step::Remove(id) | Step::Forget(id) => {
            if state.primary.as_ref().is_some_and(|primary| primary.member == *id) {
                return Some(format!("cannot remove {id} while it is the primary: switch over first"));
            }
            if state.sync.members.contains(id) {
                return Some(format!("cannot remove {id} until it has left the sync set"));
            }
            let successor = roster.learners.iter().any(|new| lost_voter_of(state, roster, *new) == Some(*id));
            if successor {
                return Some(format!("{id} is transferring its vote to its replacement"));
            }
            majority_obstacle(roster, &[*id], &[])
        }
    }
}

/// Why a change of the voters would leave no majority that answers.
fn majority_obstacle(roster: &Roster, out: &[MemberId], new: &[MemberId]) -> Option<String> {
    let touches = out.iter().any(|id| roster.voters.contains(id)) || !new.is_empty();
    let after: BTreeSet<MemberId> = roster.voters.iter().filter(|id| !out.contains(id)).chain(new.iter()).copied().collect();
    let answer = after.intersection(&roster.connected).count();
    let too_few = touches && answer * 2 <= after.len();
    too_few.then(|| format!("only {answer} of the {} remaining voters are reachable: no majority", after.len()))
}

// === impl Missing ===

impl Missing {
    /// Looks who takes part; says what to do once somebody has not for long. Nobody is removed unasked: they may come back.
    pub fn look(&mut self, now: Clocks, state: &ClusterState, roster: &Roster) -> Option<String> {
        // One that answers may get no log all the same: its directory went back in time.
        let takes_part = |id: &MemberId| *id == roster.me || (roster.connected.contains(id) && roster.caught_up.contains(id));
        let stays = |id: &MemberId| state.members.contains_key(id) && !state.retiring.contains(id);
        let away = roster.voters.iter().copied().filter(|id| stays(id) && !takes_part(id));
        self.0 = away.map(|id| (id, self.0.get(&id).copied().unwrap_or(now))).collect();
        let long = self.0.iter().filter(|(_, since)| now.at_least_since(**since) >= LONG);
        let long: Vec<String> = long.map(|(id, _)| id.to_string()).collect();
        let lost = long.first()?;
        let (all, left) = (roster.voters.len(), roster.voters.iter().copied().filter(takes_part).count());
        Some(format!(
            "{} unreachable for more than {} minutes: {left} of {all} voters are active, and a quorum needs {}; restart the \
             missing members, or remove those that are permanently lost: regentctl member remove {lost}",
            long.join(", "),
            LONG.as_secs() / 60,
            all / 2 + 1
        ))
    }
}
