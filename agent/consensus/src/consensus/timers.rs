//! Sends a leader's heartbeats, and starts a follower's elections.
//!
//! openraft has one set of timeouts for two purposes: when to suspect the leader, and when to give up on a reply. The first must
//! be short and the second long. So openraft gets the long ones (`Timings::config`), its ticker stays off, and this module
//! suspects the leader, sooner or later according to the measured [`Delays`].

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use openraft::{Instant as _, ServerState};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::peer::{Delays, Peers};
use crate::raft::{Metrics, Raft, Types, Vote};

/// No member has this ID.
const NOBODY: u64 = 0;

/// The pause between elections doubles at most this often.
const BACKOFF_STEPS_MAX: u32 = 4;

/// Runs until Raft stops.
pub(super) struct RaftTimers {
    pub(super) raft: Raft,
    pub(super) peers: Arc<Peers>,
    /// When the last message from a leader arrived.
    pub(super) leader_contact: watch::Receiver<Instant>,
}

impl RaftTimers {
    pub(super) async fn run(mut self) {
        let (mut metrics, mut server) = (self.raft.metrics(), self.raft.server_metrics());
        let mut leader_term = server.borrow_watched().vote.leader_id.term;
        loop {
            let (state, vote) = {
                let server = server.borrow_and_update();
                (server.state, server.vote)
            };
            if vote.committed {
                leader_term = vote.leader_id.term;
            }
            let failed_elections = u32::try_from(vote.leader_id.term.saturating_sub(leader_term + 1)).unwrap_or(u32::MAX);
            let timers = async {
                match state {
                    ServerState::Leader => self.send_heartbeats(&mut metrics).await,
                    _ => self.start_elections(vote, failed_elections).await,
                }
            };
            tokio::select! {
                Ok(()) = server.changed() => {}
                _stopped = timers => return,
            }
        }
    }

    /// Each renewal of the database primary's lease also contacts all followers, and postpones the next heartbeat.
    async fn send_heartbeats(&self, metrics: &mut Metrics) -> Option<()> {
        let interval = self.peers.delays.timings().heartbeat_interval();
        loop {
            self.raft.trigger().heartbeat().await.ok()?;
            let mut sent = Instant::now();
            while sent.elapsed() < interval {
                sleep_until(sent + interval).await;
                sent = sent.max(acked_by_all(metrics).unwrap_or(sent));
            }
        }
    }

    /// Asks for pre-votes whenever no leader is heard. They change nothing until a majority misses the leader too.
    async fn start_elections(&mut self, vote: Vote, failed_elections: u32) -> Option<()> {
        let delays = &self.peers.delays;
        let mut leader_may_live = vote.committed;
        loop {
            let now = Instant::now();
            // An election must have the time to end before the next one replaces it.
            let grace = if leader_may_live { delays.leader_timeout(now) } else { delays.call_timeout(Duration::ZERO, now) };
            let timings = delays.timings();
            let pause = Duration::from_millis(rand::random_range(timings.election_min_ms..timings.election_max_ms));
            let due = now + grace + pause * (1 << failed_elections.min(BACKOFF_STEPS_MAX));
            leader_may_live = tokio::select! {
                biased;
                changed = self.leader_contact.changed() => changed.ok().map(|()| true)?,
                () = sleep_until(due) => false,
            };
            if !leader_may_live {
                give_up_on_leader(&self.raft).await.ok()?;
                self.raft.trigger().elect(true).await.ok()?;
            }
        }
    }
}

/// Answers a request for a vote or a pre-vote. A member that still hears its leader grants none, unless that leader hands over.
pub(crate) async fn answer_candidate(
    raft: &Raft,
    (delays, leader_contact): (&Delays, Instant),
    request: VoteRequest<Types>,
    is_pre_vote: bool,
) -> Result<VoteResponse<Types>, RaftError<Types>> {
    if !request.leadership_transfer {
        let vote = raft.server_metrics().borrow_watched().vote;
        if vote.committed && leader_contact.elapsed() < delays.leader_timeout(Instant::now()) {
            return Ok(VoteResponse::new(vote, None, false));
        }
        give_up_on_leader(raft).await?;
    }
    if is_pre_vote { raft.pre_vote(request).await } else { raft.vote(request).await }
}

/// Ends the time in which openraft refuses to vote against its leader, as if that leader handed over to nobody. No read relies on
/// that time.
async fn give_up_on_leader(raft: &Raft) -> Result<(), Fatal<Types>> {
    let (state, vote) = {
        let server = raft.server_metrics();
        let server = server.borrow_watched();
        (server.state, server.vote)
    };
    if state != ServerState::Leader && vote.committed {
        let _no_target = raft.handle_transfer_leader(TransferLeaderRequest::new(vote, NOBODY, None)).await?;
    }
    Ok(())
}

/// The send time of the newest message that all other members acknowledged: a heartbeat, entries or a lease renewal round.
fn acked_by_all(metrics: &mut Metrics) -> Option<Instant> {
    let metrics = metrics.borrow_and_update();
    let others = metrics.heartbeat.as_ref()?.iter().filter(|(id, _)| **id != metrics.id);
    let oldest =
        others.map(|(_, sent)| sent.map(|sent| sent.elapsed())).try_fold(Duration::ZERO, |oldest, age| Some(oldest.max(age?)))?;
    Instant::now().checked_sub(oldest)
}
