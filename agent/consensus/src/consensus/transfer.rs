//! Hands the leadership to another member.
//!
//! From then on openraft's leader takes no proposals and sends no heartbeats, and would stay so if nobody took over: the others
//! would elect one of them in their own time, later than the primary's lease allows if their logs are behind. It must step down
//! and stand for election itself.

use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::VoteRequest;
use regent_core::MemberId;

use super::{Consensus, MembershipError};
use crate::raft::{LogId, Raft, Vote};

// === impl Consensus ===

impl Consensus {
    /// Hands the leadership to `to`, and waits until this agent sees it lead.
    ///
    /// # Errors
    ///
    /// This agent does not lead, `to` does not vote, or it did not take over in time. There is an election then, in which this
    /// agent stands.
    pub async fn transfer_leadership(&self, to: MemberId, timeout: Duration) -> Result<(), MembershipError> {
        let view = self.metrics();
        if view.state != "leader" {
            return Err(MembershipError::NotLeader(view.leader));
        }
        if !view.voters.contains(&to) {
            return Err(MembershipError::Refused(format!("{to} is not a voter")));
        }
        let mut leadership = self.leadership();
        let stopped = |error: String| MembershipError::Unknown(error);
        self.raft().trigger().transfer_leader(to.0).await.map_err(|error| stopped(error.to_string()))?;
        // A task of its own: whoever asked may not wait so long.
        tokio::spawn(take_back(self.raft(), view.term, to, self.timings().silence_max()));
        let seen = tokio::time::timeout(timeout, leadership.wait_for(|leadership| leadership.leader == Some(to))).await;
        let unknown = || MembershipError::Unknown(format!("{to} did not become Raft leader within {} ms", timeout.as_millis()));
        seen.map_err(|_| unknown())?.map(drop).map_err(|error| stopped(error.to_string()))
    }
}

/// Ends a leadership that nobody took over `within` this time, and stands for election.
async fn take_back(raft: Raft, term: u64, to: MemberId, within: Duration) {
    tokio::time::sleep(within).await;
    // Copied at once: openraft waits for this lock.
    let metrics = raft.metrics().borrow_watched().clone();
    if metrics.state != ServerState::Leader || metrics.current_term != term {
        return;
    }
    tracing::info!(%to, term, "No member took over the Raft leadership: starting an election");
    // As if `to` had asked for the vote that it was to ask for. A vote given in vain harms nobody, and if `to` leads by now,
    // this changes nothing.
    let asked = VoteRequest {
        vote: Vote::new(term + 1, to.0),
        last_log_id: Some(LogId::new_term_index(term + 1, 0)),
        leadership_transfer: true,
    };
    if raft.vote(asked).await.is_ok() {
        // Whoever still hears another leader refuses. An error says that Raft has ended.
        let _ended = raft.trigger().elect(true).await;
    }
}
