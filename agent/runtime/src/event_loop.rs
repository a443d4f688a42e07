//! The agent's event loop, which owns all decisions. Slow work runs in tasks, and the results return as events.
//!
//! ```text
//!   peers, probes, supervisor, Raft ── Event ──► [ loop: Member, Coordinator ] ── outputs ──► tasks: SQL, RPC, disk
//! ```
//!
//! The loop waits only for its queue, so a hung disk, server or peer cannot delay a decision.

mod act;
mod event;
mod handler;
mod leadership;
mod listener;
mod outage;
mod proxy_view;
mod react;
mod replicated_state;
mod routing;
mod span;
pub(crate) mod start;
mod status;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

pub(crate) use event::Event;
use regent_core::coordinator::{self, Coordinator};
use regent_core::member::{self, Member, Record};
use regent_core::message::{Answer, Renew, RenewReply};
use regent_core::view::{ClusterView, ProbeView};
use regent_core::{Ballot, Clocks, Epoch, MemberId, pace};
use regent_engine::traits::DatabaseEngine;
use regent_node::clock;
use routing::Routing;
use span::FailoverSpan;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::frontend::metrics::Metrics;
use crate::membership::leaving;
use crate::shared::Shared;
use crate::standby;

/// Events of this member to itself that are taken in one turn of the loop.
const LOCAL_MAX: usize = 64;
/// Events that may wait for the loop.
const QUEUE: usize = 1024;
/// Orders and renewals that may wait for their answers.
const WAITING_MAX: usize = 256;
/// The loop ticks at least twice in this time while the process runs.
const OWN_STALL: Duration = pace::REST.saturating_mul(3);

/// The loop's own state.
pub(crate) struct Runtime {
    shared: Arc<Shared>,
    config: Arc<regent_node::config::Config>,
    member: Member,
    coordinator: Option<(u64, Coordinator)>,
    engine: Option<Arc<dyn DatabaseEngine>>,
    stand_by: Option<Arc<standby::Standby>>,
    state: watch::Receiver<regent_consensus::Agreed>,
    plain_state: watch::Sender<Arc<regent_core::ClusterState>>,
    leadership: watch::Receiver<regent_consensus::Leadership>,
    records: watch::Sender<(u64, Record)>,
    switch: mpsc::Sender<act::SwitchRequest>,
    local: VecDeque<Event>,
    next_token: u64,
    answers: BTreeMap<u64, AnswerTo>,
    renewals: BTreeMap<u64, RenewTo>,
    /// Renewals that came before this leader could coordinate.
    early: Vec<(Box<Renew>, RenewTo)>,
    /// The leader that the member was told of, and its term.
    leader: Option<(MemberId, u64)>,
    exited: CancellationToken,
    /// Cancelled when the running operation's goal is given up.
    superseded: CancellationToken,
    routing: Routing,
    proxy_view: proxy_view::ProxyView,
    router: regent_router::RouterHandle,
    probes: BTreeMap<String, ProbeView>,
    /// See [`regent_core::view::MemberView::held_ms`].
    held_ms: Option<u64>,
    reclone_progress: Option<f64>,
    leader_view: Option<ClusterView>,
    create_proposed: Option<Clocks>,
    described: Option<Clocks>,
    /// Since when Raft has run with other timings than the cluster's.
    raft_timings_differ: Option<Clocks>,
    /// When the member took its last event.
    stepped: Clocks,
    published: Option<Epoch>,
    /// How a pod's member leaves; none elsewhere.
    departure: Option<Arc<leaving::Departure>>,
    /// What is told to Kubernetes; none elsewhere.
    outside: Option<crate::kubernetes::KubernetesReporter>,
    metrics: Arc<Metrics>,
    span: FailoverSpan,
    outage: outage::OutageLog,
    journal: Arc<crate::journal::Journal>,
    wanted: Option<Clocks>,
    fetched: Option<Clocks>,
    done: bool,
}

/// Who waits for the answer to an order.
enum AnswerTo {
    Peer(oneshot::Sender<Answer>),
    Own(Ballot),
}

/// Who waits for the answer to a renewal.
enum RenewTo {
    Peer(oneshot::Sender<RenewReply>),
    Own(Instant),
}

// === impl Runtime ===

impl Runtime {
    /// Turns until the agent may end.
    pub(crate) async fn turn(mut self, mut events: mpsc::Receiver<Event>) {
        let mut next = tokio::time::Instant::now();
        self.take_state();
        self.take_leadership();
        // A leader whose loop has ended would renew nobody's lease: the loop goes on until the member has left the cluster.
        while !self.done || self.departure.as_ref().is_some_and(|departure| !departure.is_over()) {
            // No event puts a look at the clocks off.
            next = next.min(tokio::time::Instant::now() + self.pace());
            tokio::select! {
                () = std::future::ready(()), if !self.local.is_empty() => {}
                Some(event) = events.recv() => {
                    // An idle agent wakes to look at its server, and looks at the clocks with it.
                    let has_looked = matches!(event, Event::StatusOf(_));
                    self.handle(event);
                    if has_looked {
                        next = self.tick();
                    }
                }
                Ok(()) = self.state.changed() => self.take_state(),
                Ok(()) = self.leadership.changed() => self.take_leadership(),
                () = tokio::time::sleep_until(next) => next = self.tick(),
            }
            // Not without end: whatever this member tells itself, others are heard too.
            for _ in 0..LOCAL_MAX {
                let Some(event) = self.local.pop_front() else { break };
                self.handle(event);
            }
            self.after();
        }
    }

    /// How long the loop may wait for events before it looks at the clocks.
    fn pace(&self) -> Duration {
        let pace = pace::of(&self.member, self.coordinator.as_ref().map(|(_, coordinator)| coordinator), clock::now());
        if self.routing.holds_crowd() {
            return pace.min(pace::TICK);
        }
        if self.is_looked_at() { pace.min(status::FETCH) } else { pace }
    }

    /// Looks at the clocks; when that is due again at the latest.
    fn tick(&mut self) -> tokio::time::Instant {
        self.member_step(member::Input::Tick);
        if self.coordinator.is_some() {
            self.coordinator_step(coordinator::Input::Tick { wall_ms: clock::wall_ms() });
            self.create();
        }
        self.outage.update(&self.member, &self.metrics);
        self.fetch_leader_view();
        self.describe();
        self.update_raft_timings();
        tokio::time::Instant::now() + pace::REST
    }

    pub(crate) fn member_step(&mut self, input: member::Input) {
        let now = clock::now();
        let gap = now.at_most_since(std::mem::replace(&mut self.stepped, now));
        if gap > OWN_STALL {
            tracing::warn!(ms = gap.as_millis(), "The agent did not run for a while: the host was paused or is overloaded");
            self.member_step(member::Input::AgentResumed);
        }
        if self.member.is_end(&input) {
            self.exited.cancel();
            self.exited = CancellationToken::new();
        }
        self.proxy_view.note_input(self.member.state(), &input);
        let before = self.member.begins();
        let outputs = self.member.step(clock::now(), input);
        let span = self.span.of(self.member.begins().or(before));
        let _in_it = span.enter();
        for output in outputs {
            self.proxy_view.note_output(&output);
            self.act(output);
        }
    }

    pub(crate) fn coordinator_step(&mut self, input: coordinator::Input) {
        let Some((term, coordinator)) = &mut self.coordinator else { return };
        let term = *term;
        let before = coordinator.begins();
        let outputs = coordinator.step(clock::now(), input);
        let span = self.span.of(coordinator.begins().or(before));
        let _in_it = span.enter();
        for output in outputs {
            self.coordinate(term, output);
        }
    }

    pub(crate) fn token(&mut self) -> u64 {
        self.next_token += 1;
        while self.answers.len() > WAITING_MAX {
            self.answers.pop_first();
        }
        while self.renewals.len() > WAITING_MAX {
            self.renewals.pop_first();
        }
        self.next_token
    }

    /// What follows from every step: flags for the probes, the router's target, the pictures for the outside.
    fn after(&mut self) {
        let now = clock::now();
        self.shared.turned_ms.store(u64::try_from(now.raw.as_millis()).unwrap_or(0), Ordering::Relaxed);
        let up = self.member.wants_probes();
        let changes = |flag: &AtomicBool, value| flag.swap(value, Ordering::Relaxed) != value;
        let shared = &self.shared;
        if changes(&shared.server_up, up)
            | changes(&shared.serving, self.member.is_serving())
            | changes(&shared.suspended, self.member.is_suspended())
        {
            shared.probe_now.notify_waiters();
        }
        let pace = self.member.status_pace(now);
        self.shared.status_pace.send_if_modified(|before| std::mem::replace(before, pace) != pace);
        let delay = self.member.commit_delay().unwrap_or_default();
        self.shared.commit_delay.send_if_modified(|before| std::mem::replace(before, delay) != delay);
        let draining = up && self.member.is_draining();
        self.shared.draining.send_if_modified(|before| std::mem::replace(before, draining) != draining);
        self.shared.shut_out.store(self.member.shut_out(now), Ordering::Relaxed);
        self.shared.may_add_voter.store(self.member.may_add_voter(), Ordering::Relaxed);
        self.shared.wrote_last.store(self.member.record().wrote_last, Ordering::Relaxed);
        self.shared.aid.send_replace(self.member.aid());
        self.route(now);
        if let Some(outside) = &self.outside {
            outside.member(&self.member, now);
        }
        self.journal.observe(&self.member, now);
        self.picture(now);
    }
}
