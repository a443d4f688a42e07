//! The coordinator makes cluster-wide decisions while this agent is the Raft leader and has applied an entry of its own term. To
//! "freeze" a replica is to stop its replication for a failover.
//!
//! ```text
//!   Renew{report} ──► [ reports ] ──► anything wrong? ──► Replacement: fence ► freeze ► compare ► promote
//!                 └─► read-index round ──► [ Grantor ] ──► Granted
//! ```
//!
//! Each term gets a new coordinator. It inherits no grants, reports or answers from an earlier one.

mod bootstrap;
mod choice;
mod evaluation;
mod events;
mod forced;
mod freeze;
mod handover;
mod housekeeping;
mod mixed_versions;
mod other_site;
mod outage;
mod patience;
mod promotion;
mod proposal_retry;
mod renewals;
mod replacement;
mod reports;
mod restart;
mod restoring;
mod silence;
mod standby;
mod stop;
mod triggers;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

pub(crate) use choice::enough_answers;
pub use choice::{Candidate, Verdict, choose};
pub use events::{Input, Output};
pub use other_site::SiteCheck;
pub(crate) use replacement::Replacement;
pub use reports::LastReport;
pub(crate) use silence::SERVER_ALIVE_MARGIN;

pub use crate::compat::names::coordinator::*;
use crate::ids::{Ballot, Epoch, MemberId, Nonce};
use crate::lease::Grantor;
use crate::position::Position;
use crate::state::{ClusterState, Command as Proposal, Phase, PromotionReason};
use crate::time::Clocks;

/// The cluster-wide state machine of one Raft term.
#[derive(Debug)]
pub struct Coordinator {
    pub(crate) me: MemberId,
    pub(crate) elected_at: Clocks,
    /// The sequence number on the orders (commands such as `Promote`) that this coordinator sends to members. A member refuses an
    /// order once it has answered one with a newer ballot.
    pub(crate) ballot: Ballot,
    pub(crate) state: Arc<ClusterState>,
    /// Tracks the leases that this leader has granted.
    pub(crate) grantor: Grantor,
    pub(crate) reports: BTreeMap<MemberId, reports::ReceivedReport>,
    /// The primary's last reported position. It is kept because a stopped server reports none.
    pub(crate) last_position: Option<(Clocks, Position)>,
    pub(crate) pending_reads: BTreeMap<u64, PendingRead>,
    /// The last ID given to a proposal or a read-index round.
    pub(crate) last_id: u64,
    pub(crate) proposals: BTreeMap<u64, proposal_retry::PendingProposal>,
    /// The running failover or switchover.
    pub(crate) replacement: Option<Replacement>,
    pub(crate) lease_renewed_at: Option<(Epoch, Clocks)>,
    signs_of_life: silence::SignsOfLife,
    network: patience::Network,
    other_site: SiteCheck,
    /// The epoch in which this coordinator has asked for a handover to the other site.
    handover_requested_in: Option<Epoch>,
    /// The agent run and the request number of each member's newest report.
    newest_requests: BTreeMap<MemberId, (u64, u64)>,
    /// Why this coordinator grants no lease and decides nothing.
    hold_reason: Option<String>,
    /// Growth of the primary's position per second. It bounds the data loss when commits wait for no replica.
    pub(crate) write_rate: f64,
    pub(crate) promoted_at: Option<(Epoch, Clocks)>,
    /// How long Raft took to commit the last promotion.
    pub(crate) promotion_commit_ms: f64,
    pub(crate) promote_sent_at: Option<Clocks>,
    pub(crate) follow_sent: BTreeMap<MemberId, (Ballot, Epoch, Clocks)>,
    pub(crate) initialise_sent_at: Option<Clocks>,
    pub(crate) leadership_transfer_sent_at: Option<Clocks>,
    pub(crate) primary_replaced_at: Option<Clocks>,
    /// The last aborted switchover request. It is ignored while its removal from the cluster state is still being committed.
    pub(crate) ended_switchover_id: Option<u64>,
    /// A switchover request's ID, and since when it has been blocked.
    pub(crate) switchover_blocked: Option<(u64, Clocks)>,
    pub(crate) switchover_aborted_at: Option<Clocks>,
    /// How often the primary has refused the demotion for its current shutdown, or for the current in-place restore or upgrade.
    pub(crate) demotions_refused: u32,
    /// When an in-place restore was last cancelled.
    pub(crate) restore_cancelled_at: Option<Clocks>,
    /// When this coordinator first saw that a stopped cluster is starting.
    starting_since: Option<Clocks>,
    pub(crate) status: String,
    pub(crate) wall_ms: u64,
    pub(crate) outputs: VecDeque<Output>,
}

/// A lease renewal that waits for a Raft read-index round to confirm the leader.
#[derive(Clone, Debug)]
pub(crate) struct PendingRead {
    pub(crate) token: u64,
    pub(crate) from: MemberId,
    pub(crate) request: u64,
    pub(crate) epoch: Epoch,
    pub(crate) nonce: Nonce,
}

impl Coordinator {
    /// The coordinator of `term`, elected no later than `now`. `state` must include an entry of this term.
    #[must_use]
    pub fn new(me: MemberId, term: u64, state: Arc<ClusterState>, now: Clocks) -> Self {
        let mut coordinator = Self {
            me,
            elected_at: now,
            ballot: Ballot::first(term),
            state: Arc::new(ClusterState::default()),
            grantor: Grantor::new(now),
            reports: BTreeMap::new(),
            last_position: None,
            pending_reads: BTreeMap::new(),
            last_id: 0,
            proposals: BTreeMap::new(),
            replacement: None,
            lease_renewed_at: None,
            signs_of_life: silence::SignsOfLife::default(),
            network: patience::Network::default(),
            other_site: SiteCheck::default(),
            handover_requested_in: None,
            newest_requests: BTreeMap::new(),
            hold_reason: None,
            write_rate: 0.0,
            promoted_at: None,
            promotion_commit_ms: 0.0,
            promote_sent_at: None,
            follow_sent: BTreeMap::new(),
            initialise_sent_at: None,
            leadership_transfer_sent_at: None,
            primary_replaced_at: None,
            ended_switchover_id: None,
            switchover_blocked: None,
            switchover_aborted_at: None,
            demotions_refused: 0,
            restore_cancelled_at: None,
            starting_since: None,
            status: String::new(),
            wall_ms: 0,
            outputs: VecDeque::new(),
        };
        coordinator.on_state(now, state);
        // Discard the orders that `on_state` queued. Housekeeping sends them later, with this term's ballot.
        coordinator.outputs.clear();
        (coordinator.promote_sent_at, coordinator.primary_replaced_at) = (None, None);
        coordinator.follow_sent.clear();
        coordinator
    }

    /// Handles one event and returns the actions to perform, in order.
    pub fn step(&mut self, now: Clocks, input: Input) -> Vec<Output> {
        self.discount_isolation(now);
        match input {
            Input::Tick { wall_ms } => self.wall_ms = wall_ms,
            Input::State(state) => self.on_state(now, state),
            Input::Renew { token, renew } => self.on_renew(now, token, *renew),
            Input::ReadDone { id, ok } => self.on_read_done(now, id, ok),
            Input::Notice(notice) => self.on_notice(now, notice),
            Input::Answered { from, ballot, answer } => self.on_answer(now, from, ballot, answer),
            Input::Proposed { id, applied } => self.on_proposed(now, id, applied),
        }
        self.retry_proposals(now);
        self.decide(now);
        self.outputs.drain(..).collect()
    }

    /// While there is a `reason`, grants no lease and decides nothing, so that writes stop.
    pub fn hold(&mut self, reason: Option<String>) {
        self.hold_reason = reason;
    }

    fn decide(&mut self, now: Clocks) {
        if let Some(reason) = &self.hold_reason {
            self.status.clone_from(reason);
            return;
        }
        if self.state.created.is_none() {
            self.status = "the cluster is not created yet".to_owned();
            return;
        }
        if self.state.primary.is_none() {
            self.bootstrap(now);
            return;
        }
        if self.waits_for_cluster_start(now) {
            return;
        }
        let trigger = match self.replacement {
            None => self.reason_to_replace(now),
            Some(_) => self
                .new_forced_request()
                .filter(|_| self.may_force_replacement(now))
                .map(|request| (PromotionReason::Forced, request.reason.clone())),
        };
        if let Some((reason, message)) = trigger {
            self.begin_replacement(now, reason, &message);
        }
        if self.replacement.is_some() {
            self.drive_replacement(now);
            self.poll_appliers(now);
        } else {
            self.housekeep(now);
        }
    }

    fn on_state(&mut self, now: Clocks, state: Arc<ClusterState>) {
        let before = self.state.epoch;
        if (state.epoch, state.lives, state.restoring.is_some()) != (before, self.state.lives, self.state.restoring.is_some()) {
            self.demotions_refused = 0;
        }
        self.state = state;
        let current = Arc::clone(&self.state);
        self.reports.retain(|id, _| !current.is_removed(*id) && (!id.is_source() || current.is_standby()));
        if self.state.epoch > before {
            self.promoted_at = Some((self.state.epoch, now));
            self.promote_sent_at = None;
            self.lease_renewed_at = None;
            self.signs_of_life = silence::SignsOfLife::since(now);
            let primary_report = self.state.primary.as_ref().and_then(|primary| self.reports.get(&primary.member));
            self.last_position = primary_report.and_then(|last| Some((last.at, last.report.position.clone()?)));
            self.on_new_epoch(now);
        }
    }

    pub(crate) fn propose(&mut self, proposal: Proposal) -> u64 {
        self.last_id += 1;
        self.outputs.push_back(Output::Propose { id: self.last_id, proposal: Box::new(proposal) });
        self.last_id
    }

    pub(crate) fn log(&mut self, line: String) {
        self.outputs.push_back(Output::Log(line));
    }

    /// One sentence for operators on what the coordinator is doing or waiting for.
    #[must_use]
    pub fn status(&self) -> &str {
        &self.status
    }

    /// The epoch whose primary is not yet selected, or not yet writable.
    #[must_use]
    pub fn pending_epoch(&self) -> Option<Epoch> {
        if let Some(replacement) = &self.replacement {
            return Some(replacement.epoch.next());
        }
        self.state.primary.as_ref().filter(|primary| primary.phase == Phase::Appointed).map(|primary| primary.epoch)
    }

    /// The remaining time of the primary's lease, including the leader's safety margin. `None` if no lease was granted.
    #[must_use]
    pub fn lease_left(&self, now: Clocks) -> Option<Duration> {
        self.lease_renewed_at.filter(|(epoch, _)| *epoch == self.state.epoch).map(|_| self.lease_expiry_wait(now))
    }
}
