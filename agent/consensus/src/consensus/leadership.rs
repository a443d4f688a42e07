//! One agent's view of the Raft leadership.

use openraft::{Instant as _, ServerState};
use regent_core::MemberId;
use tokio::time::Instant;

use crate::raft::Types;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    pub leader: Option<MemberId>,
    /// The newest Raft term that this agent knows.
    pub term: u64,
    /// This agent is the leader *and* has applied an entry of its own term, so it sees all that earlier leaders committed. Stays
    /// true after a loss of quorum; see [`Leadership::last_quorum_acked_ms`].
    pub is_leader: bool,
    /// When `leader`, `term` or `is_leader` last changed.
    pub since: Instant,
    /// On the leader: when a majority last acknowledged it. A change of this field alone wakes no watcher.
    pub last_quorum_acked: Option<Instant>,
}

impl Leadership {
    #[must_use]
    pub fn unknown() -> Self {
        Self { leader: None, term: 0, is_leader: false, since: Instant::now(), last_quorum_acked: None }
    }

    /// The time since a majority last acknowledged this leader. `None` on other members, and before the first acknowledgement.
    #[must_use]
    pub fn last_quorum_acked_ms(&self) -> Option<u64> {
        self.last_quorum_acked.map(|at| u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    /// From openraft's metrics and the term of the newest entry applied.
    pub(crate) fn from_metrics(metrics: &openraft::RaftMetrics<Types>, applied_term: u64) -> Self {
        let elected = metrics.vote.committed && metrics.vote.leader_id.voted_for == metrics.id;
        let leads = metrics.state == ServerState::Leader && elected;
        Self {
            leader: metrics.current_leader.map(MemberId),
            term: metrics.current_term,
            is_leader: leads && applied_term == metrics.current_term,
            since: Instant::now(),
            last_quorum_acked: metrics.last_quorum_acked.and_then(|at| Instant::now().checked_sub(at.elapsed())),
        }
    }

    /// Applies `new`. Returns whether watchers must be woken.
    pub(crate) fn update(&mut self, new: Self) -> bool {
        self.last_quorum_acked = new.last_quorum_acked;
        let same = (self.leader, self.term, self.is_leader) == (new.leader, new.term, new.is_leader);
        if !same {
            *self = new;
        }
        !same
    }
}
