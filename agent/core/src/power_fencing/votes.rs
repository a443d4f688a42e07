//! Decides which of the two members vote. These are ordinary Raft membership changes, which need no fencing.
//!
//! Both vote in normal operation, so every committed entry is in both logs. A member gives up its vote before it shuts down.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Fencer, Observation};
use crate::membership::{Roster, Step};
use crate::{ClusterState, MemberId};

/// The newest membership entry in a member's Raft log, committed or not.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voters {
    pub(super) term: u64,
    /// Two sets during joint consensus, otherwise one.
    sets: Vec<BTreeSet<MemberId>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum VoteGoal {
    Both,
    Only(MemberId),
    /// In a standby cluster, which has no primary to prefer.
    OnlyLeader,
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum VoteStep {
    Membership(Step),
    /// Make the voter a learner.
    Demote(MemberId),
}

impl Voters {
    #[must_use]
    pub fn new(term: u64, sets: Vec<BTreeSet<MemberId>>) -> Self {
        Self { term, sets }
    }

    #[must_use]
    pub fn sole_voter(&self) -> Option<MemberId> {
        only(self.all())
    }

    /// The second of exactly two voters, if `me` is not gaining or losing its vote. Nothing can then be committed without `me`.
    #[must_use]
    pub fn other_voter(&self, me: MemberId) -> Option<MemberId> {
        only(self.all().filter(|id| *id != me)).filter(|_| self.sets.iter().all(|set| set.contains(&me)))
    }

    /// The member that `me` might have to fence. There is none once a third member votes.
    #[must_use]
    pub fn peer(&self, me: MemberId, state: &ClusterState) -> Option<MemberId> {
        let others = state.active_databases().map(|(id, _)| id).chain(self.all()).filter(|id| *id != me);
        self.other_voter(me).or_else(|| only(others))
    }

    pub(super) fn is_known(&self) -> bool {
        self.all().next().is_some()
    }

    fn all(&self) -> impl Iterator<Item = MemberId> {
        self.sets.iter().flatten().copied()
    }
}

/// The member, if all `ids` are the same.
fn only(mut ids: impl Iterator<Item = MemberId>) -> Option<MemberId> {
    ids.next().filter(|first| ids.all(|id| id == *first))
}

impl VoteGoal {
    /// The Raft leader's next change towards this goal.
    #[must_use]
    pub fn next_step(self, peer: MemberId, roster: &Roster) -> Option<VoteStep> {
        let is_ready = !roster.joint && roster.connected.contains(&peer) && roster.caught_up.contains(&peer);
        let needs_vote = self == Self::Both || self == Self::Only(peer);
        let step = match roster.voters.len() {
            1 if needs_vote => VoteStep::Membership(Step::Promote(peer)),
            2 if self == Self::Only(peer) => VoteStep::Membership(Step::HandOver(peer)),
            2 if !needs_vote => VoteStep::Demote(peer),
            _ => return None,
        };
        is_ready.then_some(step)
    }
}

impl Fencer {
    /// Who should vote. `None` leaves the votes as they are.
    #[must_use]
    pub fn vote_goal(&self, own: &Observation) -> Option<VoteGoal> {
        let peer = self.last_heartbeat.as_ref().filter(|_| !self.suspects_peer())?;
        let Some(primary) = own.primary else { return Some(VoteGoal::OnlyLeader) };
        let replica = if primary == own.me { self.peer } else { own.me };
        let is_leaving = |id| if id == own.me { own.is_leaving } else { peer.is_leaving };
        if !peer.voters.is_known() && primary == self.peer {
            // The peer has no fencing file, so it would not complete a transfer of the only vote.
            None
        } else if !peer.has_devices || self.devices.is_empty() || own.is_paused || is_leaving(replica) {
            Some(VoteGoal::Only(primary))
        } else if is_leaving(primary) {
            Some(VoteGoal::Only(if own.has_candidate { replica } else { primary }))
        } else {
            // The vote of a replica that cannot be promoted would only add a way to lose the quorum.
            let is_useful = own.has_candidate || own.voters.sole_voter() == Some(replica);
            (is_useful && peer.is_armed && self.is_armed).then_some(VoteGoal::Both)
        }
    }

    /// Whether an agent that is shutting down has nothing left to wait for.
    #[must_use]
    pub fn may_exit(&self, own: &Observation) -> bool {
        // A member can continue alone once its own log says so.
        let peer_is_alone = self.last_heartbeat.as_ref().is_some_and(|peer| peer.voters.sole_voter() == Some(self.peer));
        match self.vote_goal(own) {
            Some(VoteGoal::Only(keeper)) if keeper == self.peer => peer_is_alone,
            Some(VoteGoal::Only(keeper)) => own.voters.sole_voter() == Some(keeper),
            _ => true,
        }
    }
}
