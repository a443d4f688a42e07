//! The decisions for the cluster, while this agent is the Raft leader and has applied an entry of its own term.
//!
//! ```text
//!   Renew{report} ──► [ reports ] ──► anything wrong? ──► Replacement: fence ► freeze ► compare ► appoint
//!                 └─► read-index round ──► [ Grantor ] ──► Granted
//! ```
//!
//! Each term gets a new coordinator. It inherits no grants, reports or answers from an earlier one.

mod appointment;
mod bootstrap;
mod choice;
mod evaluation;
mod events;
mod forced;
mod freeze;
mod housekeeping;
mod mixed_versions;
mod outage;
mod outside;
mod proposal_retry;
mod reasons;
mod renewals;
mod replacement;
mod reports;
mod restart;
mod restoring;
mod silence;
mod stop;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

pub(crate) use choice::enough;
pub use choice::{Candidate, Verdict, choose};
pub use events::{Input, Output};
pub(crate) use replacement::Replacement;
pub use reports::Seen;

use crate::ids::{Ballot, Epoch, MemberId, Nonce};
use crate::lease::Grantor;
use crate::position::Position;
use crate::state::{AppointReason, ClusterState, Command as Proposal, Phase};
use crate::time::Clocks;

/// Decisions of one term.
#[derive(Debug)]
pub struct Coordinator {
    pub(crate) me: MemberId,
    pub(crate) elected_at: Clocks,
    pub(crate) ballot: Ballot,
    pub(crate) state: Arc<ClusterState>,
    pub(crate) grantor: Grantor,
    pub(crate) seen: BTreeMap<MemberId, Seen>,
    /// What the primary held when it last told: a server that has ended tells nothing more.
    pub(crate) held: Option<(Clocks, Position)>,
    pub(crate) reads: BTreeMap<u64, PendingRead>,
    pub(crate) next: u64,
    pub(crate) unsettled: BTreeMap<u64, proposal_retry::PendingProposal>,
    pub(crate) replacement: Option<Replacement>,
    pub(crate) renewed: Option<(Epoch, Clocks)>,
    signs_of_life: silence::SignsOfLife,
    /// How fast the primary's history grows, per second: bounds what is lost where commits wait for nobody.
    pub(crate) growth: f64,
    pub(crate) appointed_at: Option<(Epoch, Clocks)>,
    /// How long the commit of the last appointment took.
    pub(crate) commit_ms: f64,
    pub(crate) promote_sent: Option<Clocks>,
    pub(crate) follow_sent: BTreeMap<MemberId, (Ballot, Epoch, Clocks)>,
    pub(crate) initialise_sent: Option<Clocks>,
    pub(crate) transfer_sent: Option<Clocks>,
    pub(crate) last_replaced: Option<Clocks>,
    pub(crate) switchover_done: Option<u64>,
    /// Since when this request has met an obstacle.
    pub(crate) switchover_waits: Option<(u64, Clocks)>,
    pub(crate) switchover_given_up: Option<Clocks>,
    /// How often the primary has refused the demotion for the present shutdown or data swap.
    pub(crate) demotions_refused: u32,
    /// When a restore in place was called off last.
    pub(crate) restore_ended: Option<Clocks>,
    /// When this coordinator first saw that a stopped cluster is starting.
    starting_since: Option<Clocks>,
    pub(crate) status: String,
    pub(crate) wall_ms: u64,
    pub(crate) out: VecDeque<Output>,
}

/// A renewal that waits for its read-index round.
#[derive(Clone, Debug)]
pub(crate) struct PendingRead {
    pub(crate) token: u64,
    pub(crate) from: MemberId,
    pub(crate) request: u64,
    pub(crate) epoch: Epoch,
    pub(crate) nonce: Nonce,
}

// === impl Coordinator ===

impl Coordinator {
    /// The coordinator of `term`, elected at `now` or before, with the state in which an entry of this term is applied.
    #[must_use]
    pub fn new(me: MemberId, term: u64, state: Arc<ClusterState>, now: Clocks) -> Self {
        let mut coordinator = Self {
            me,
            elected_at: now,
            ballot: Ballot::first(term),
            state: Arc::new(ClusterState::default()),
            grantor: Grantor::new(now),
            seen: BTreeMap::new(),
            held: None,
            reads: BTreeMap::new(),
            next: 0,
            unsettled: BTreeMap::new(),
            replacement: None,
            renewed: None,
            signs_of_life: silence::SignsOfLife::default(),
            growth: 0.0,
            appointed_at: None,
            commit_ms: 0.0,
            promote_sent: None,
            follow_sent: BTreeMap::new(),
            initialise_sent: None,
            transfer_sent: None,
            last_replaced: None,
            switchover_done: None,
            switchover_waits: None,
            switchover_given_up: None,
            demotions_refused: 0,
            restore_ended: None,
            starting_since: None,
            status: String::new(),
            wall_ms: 0,
            out: VecDeque::new(),
        };
        coordinator.take_state(now, state);
        // Orders of this term are sent by the housekeeping, with this term's ballot.
        coordinator.out.clear();
        (coordinator.promote_sent, coordinator.last_replaced) = (None, None);
        coordinator.follow_sent.clear();
        coordinator
    }

    /// Takes one event, returns what is to be done, in order.
    pub fn step(&mut self, now: Clocks, input: Input) -> Vec<Output> {
        self.note_isolation(now);
        match input {
            Input::Tick { wall_ms } => self.wall_ms = wall_ms,
            Input::State(state) => self.take_state(now, state),
            Input::Renew { token, renew } => self.renew(now, token, *renew),
            Input::ReadDone { id, ok } => self.read_done(now, id, ok),
            Input::Notice(notice) => self.notice(now, notice),
            Input::Answered { from, ballot, answer } => self.answered(now, from, ballot, answer),
            Input::Proposed { id, applied } => self.proposed(now, id, applied),
        }
        self.propose_again(now);
        self.decide(now);
        self.out.drain(..).collect()
    }

    fn decide(&mut self, now: Clocks) {
        if self.state.created.is_none() {
            self.status = "the cluster is not created yet".to_owned();
            return;
        }
        if self.state.primary.is_none() {
            self.bootstrap(now);
            return;
        }
        if self.waits_for_start(now) {
            return;
        }
        let wanted = match self.replacement {
            None => self.reason_to_replace(now),
            Some(_) => self
                .forced_anew()
                .filter(|_| self.may_be_forced(now))
                .map(|request| (AppointReason::Forced, request.reason.clone())),
        };
        if let Some((reason, why)) = wanted {
            self.begin_replacement(now, reason, &why);
        }
        if self.replacement.is_some() {
            self.drive_replacement(now);
            self.ask_on(now);
        } else {
            self.housekeep(now);
        }
    }

    fn take_state(&mut self, now: Clocks, state: Arc<ClusterState>) {
        let before = self.state.epoch;
        if (state.epoch, state.lives, state.restoring.is_some()) != (before, self.state.lives, self.state.restoring.is_some()) {
            self.demotions_refused = 0;
        }
        self.state = state;
        let known = Arc::clone(&self.state);
        self.seen.retain(|id, _| !known.is_spent(*id) && (!id.is_outside() || known.stands_by()));
        if self.state.epoch > before {
            self.appointed_at = Some((self.state.epoch, now));
            self.promote_sent = None;
            self.renewed = None;
            self.signs_of_life = silence::SignsOfLife::default();
            let appointed = self.state.primary.as_ref().and_then(|primary| self.seen.get(&primary.member));
            self.held = appointed.and_then(|seen| Some((seen.at, seen.report.position.clone()?)));
            self.appointed(now);
        }
    }

    pub(crate) fn propose(&mut self, proposal: Proposal) -> u64 {
        self.next += 1;
        self.out.push_back(Output::Propose { id: self.next, proposal: Box::new(proposal) });
        self.next
    }

    pub(crate) fn log(&mut self, line: String) {
        self.out.push_back(Output::Log(line));
    }

    /// What it does or why it does nothing, one sentence for people.
    #[must_use]
    pub fn status(&self) -> &str {
        &self.status
    }

    /// The epoch that it is beginning: nobody is appointed to it yet, or nobody serves in it.
    #[must_use]
    pub fn begins(&self) -> Option<Epoch> {
        if let Some(replacement) = &self.replacement {
            return Some(replacement.epoch.next());
        }
        self.state.primary.as_ref().filter(|primary| primary.phase == Phase::Appointed).map(|primary| primary.epoch)
    }

    /// How long the primary may still write by what was granted, the grantor's margin included; `None` if nothing was.
    #[must_use]
    pub fn granted_left(&self, now: Clocks) -> Option<Duration> {
        self.renewed.filter(|(epoch, _)| *epoch == self.state.epoch).map(|_| self.lease_wait(now))
    }
}
