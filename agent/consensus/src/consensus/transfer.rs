//! Raft leadership transfer.
//!
//! During a transfer, openraft's leader accepts no proposals and sends no heartbeats, even if the target never takes over. If the
//! other members' logs are behind, the database primary's lease would expire before they elect a leader. So when a transfer does
//! not complete, the old leader steps down and starts an election itself.

use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::VoteRequest;
use regent_core::MemberId;

use super::{Consensus, MembershipError};
use crate::raft::{LogId, Raft, Vote};

impl Consensus {
    /// Transfers the leadership to `to`, and waits until this agent sees it as the leader.
    ///
    /// # Errors
    ///
    /// This agent is not the leader, `to` is not a voter, or it did not take over in time. In the last case, this agent starts an
    /// election.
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
        // Abort a stuck transfer from a separate task, because the caller may stop waiting earlier.
        let delay = self.peers().delays.call_timeout(self.timings().max_leader_silence(), tokio::time::Instant::now());
        tokio::spawn(abort_transfer(self.raft(), view.term, to, delay));
        let waited = tokio::time::timeout(timeout, leadership.wait_for(|leadership| leadership.leader == Some(to))).await;
        let unknown = || MembershipError::Unknown(format!("{to} did not become Raft leader within {} ms", timeout.as_millis()));
        waited.map_err(|_| unknown())?.map(drop).map_err(|error| stopped(error.to_string()))
    }
}

/// Steps down and starts an election if the transfer has not completed after `delay`.
async fn abort_transfer(raft: Raft, term: u64, to: MemberId, delay: Duration) {
    tokio::time::sleep(delay).await;
    // Cloned to release the lock, which openraft waits for.
    let metrics = raft.metrics().borrow_watched().clone();
    if metrics.state != ServerState::Leader || metrics.current_term != term {
        return;
    }
    tracing::info!(to_id = %to, term, "No member took over the Raft leadership: starting an election");
    // Step down by simulating the vote request that `to` should have sent. An unused vote is harmless, and if `to` is the leader
    // by now, nothing changes.
    let request = VoteRequest {
        vote: Vote::new(term + 1, to.0),
        last_log_id: Some(LogId::new_term_index(term + 1, 0)),
        leadership_transfer: true,
    };
    if raft.vote(request).await.is_ok() {
        // Members that are in contact with another leader refuse their vote. An error means that Raft has stopped.
        let _stopped = raft.trigger().elect(true).await;
    }
}
