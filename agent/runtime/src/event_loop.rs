//! The agent's event loop, which owns all decisions. Slow work runs in tasks, and the results return as events.
//!
//! ```text
//!   peers, probes, supervisor, Raft ── Event ──► [ loop: Member, Coordinator ] ── outputs ──► tasks: SQL, RPC, disk
//! ```
//!
//! The loop waits only for its queue, so a hung disk, server or peer cannot delay a decision.

mod dispatch;
mod event;
mod execute;
mod handler;
mod leadership;
mod listener;
mod outage;
mod power_fencing;
mod proxy_view;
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
pub(crate) use power_fencing::FencingEvent;
use regent_core::coordinator::{self, Coordinator};
use regent_core::member::{self, Member, Record};
use regent_core::message::{Answer, Renew, RenewReply};
use regent_core::power_fencing::{FencingState, HEARTBEAT_INTERVAL};
use regent_core::view::{ClusterView, ProbeView};
use regent_core::{Ballot, Clocks, Epoch, MemberId, pace};
use regent_engine::traits::DatabaseEngine;
use regent_node::clock;
use routing::Routing;
use span::FailoverSpan;
pub(crate) use status::is_recent;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::frontend::metrics::Metrics;
use crate::membership::leaving;
use crate::shared::Shared;
use crate::standby;

/// The most events that one iteration handles from `local_events`, the queue of events that the loop sends to itself.
const MAX_LOCAL_EVENTS_PER_STEP: usize = 64;
const QUEUE_LEN: usize = 1024;
/// The most coordinator commands ("orders"), and the most lease renewals, that may await a reply.
const MAX_PENDING_REPLIES: usize = 256;
/// A longer gap between steps means that the process was stalled, because the loop normally ticks at least twice in this time.
const STALL_THRESHOLD: Duration = pace::IDLE_TICK.saturating_mul(3);

/// The state machines, and the channels that carry their inputs and outputs.
pub(crate) struct Runtime {
    shared: Arc<Shared>,
    config: Arc<regent_node::config::Config>,
    member: Member,
    /// The Raft term and the coordinator, while this agent is the Raft leader.
    coordinator: Option<(u64, Coordinator)>,
    engine: Option<Arc<dyn DatabaseEngine>>,
    standby: Option<Arc<standby::Standby>>,
    other_site: watch::Receiver<coordinator::SiteCheck>,
    state: watch::Receiver<regent_consensus::AppliedState>,
    state_tx: watch::Sender<Arc<regent_core::ClusterState>>,
    leadership: watch::Receiver<regent_consensus::Leadership>,
    record_tx: watch::Sender<(u64, Record)>,
    dead_man_tx: mpsc::Sender<execute::DeadManRequest>,
    local_events: VecDeque<Event>,
    next_token: u64,
    pending_orders: BTreeMap<u64, OrderCaller>,
    pending_renewals: BTreeMap<u64, RenewCaller>,
    /// The newest order to each other member.
    sent_orders: BTreeMap<MemberId, execute::SentOrder>,
    /// Renewals that arrived before this leader's coordinator started.
    early_renewals: Vec<(Box<Renew>, RenewCaller)>,
    /// The Raft leader and term last passed to the member state machine.
    leader: Option<(MemberId, u64)>,
    server_exited: CancellationToken,
    /// Cancelled when the running operation's goal is superseded.
    op_superseded: CancellationToken,
    routing: Routing,
    /// `None` without a `fencing_file`.
    fencing: Option<power_fencing::PowerFencing>,
    proxy_view: proxy_view::ProxyView,
    router: regent_router::RouterHandle,
    probes: BTreeMap<String, ProbeView>,
    /// The Unix time at which the server's position was last queried.
    position_polled_ms: Option<u64>,
    reclone_progress: Option<f64>,
    leader_view: Option<ClusterView>,
    bootstrap_proposed_at: Option<Clocks>,
    member_info_proposed_at: Option<Clocks>,
    /// Since when the local Raft timings have differed from the cluster settings.
    timings_differ_since: Option<Clocks>,
    last_step_at: Clocks,
    published_epoch: Option<Epoch>,
    /// Handles this member's shutdown or removal from the cluster. Only in a pod.
    departure: Option<Arc<leaving::Departure>>,
    kube: Option<crate::kubernetes::KubernetesReporter>,
    metrics: Arc<Metrics>,
    span: FailoverSpan,
    outage: outage::OutageLog,
    journal: Arc<crate::journal::Journal>,
    status_published_at: Option<Clocks>,
    leader_view_fetched_at: Option<Clocks>,
    done: bool,
}

/// Where the reply to a coordinator command goes.
enum OrderCaller {
    Peer(oneshot::Sender<Answer>),
    Local(Ballot),
}

/// Where the reply to a lease renewal goes.
enum RenewCaller {
    Peer(oneshot::Sender<RenewReply>),
    Local(Instant),
}

impl Runtime {
    /// Runs until the agent may exit.
    pub(crate) async fn run(mut self, mut events: mpsc::Receiver<Event>) {
        let mut next_tick = tokio::time::Instant::now();
        self.on_state();
        self.on_leadership();
        // Keep running until the member has left the cluster, because a Raft leader renews no lease once its loop has stopped.
        while !self.done || self.departure.as_ref().is_some_and(|departure| !departure.may_exit()) || self.waits_for_votes() {
            // Events never postpone a tick.
            next_tick = next_tick.min(tokio::time::Instant::now() + self.tick_interval());
            tokio::select! {
                () = std::future::ready(()), if !self.local_events.is_empty() => {}
                Some(event) = events.recv() => {
                    // An idle agent wakes up to poll its server, and uses the same wakeup to tick.
                    let is_poll = matches!(event, Event::StatusPolled(_));
                    self.handle(event);
                    if is_poll {
                        next_tick = self.tick();
                    }
                }
                Ok(()) = self.state.changed() => self.on_state(),
                Ok(()) = self.leadership.changed() => self.on_leadership(),
                () = tokio::time::sleep_until(next_tick) => next_tick = self.tick(),
            }
            // Bounded, so that self-sent events cannot starve events from other sources.
            for _ in 0..MAX_LOCAL_EVENTS_PER_STEP {
                let Some(event) = self.local_events.pop_front() else { break };
                self.handle(event);
            }
            self.after_step();
        }
    }

    /// How long the loop may wait for events before it ticks.
    fn tick_interval(&self) -> Duration {
        let interval = pace::next_tick(&self.member, self.coordinator.as_ref().map(|(_, coordinator)| coordinator), clock::now());
        if self.routing.is_holding_clients() || self.shared.fencing.borrow().status.state == FencingState::Fencing {
            return interval.min(pace::TICK);
        }
        let interval = if self.fencer().is_some() { interval.min(HEARTBEAT_INTERVAL) } else { interval };
        if self.is_status_watched() { interval.min(status::FETCH_INTERVAL) } else { interval }
    }

    /// Runs the timers, and returns the deadline for the next tick.
    fn tick(&mut self) -> tokio::time::Instant {
        self.member_step(member::Input::Tick);
        if self.coordinator.is_some() {
            self.coordinator_step(coordinator::Input::Tick { wall_ms: clock::wall_ms() });
            self.propose_bootstrap();
        }
        self.on_fencing_event(FencingEvent::Input(regent_core::power_fencing::Input::Tick));
        self.outage.update(&self.member, &self.metrics);
        self.fetch_leader_view();
        self.propose_member_info();
        self.update_raft_timings();
        tokio::time::Instant::now() + pace::IDLE_TICK
    }

    pub(crate) fn member_step(&mut self, input: member::Input) {
        let now = clock::now();
        let gap = now.at_most_since(std::mem::replace(&mut self.last_step_at, now));
        if gap > STALL_THRESHOLD {
            tracing::warn!(ms = gap.as_millis(), "The agent did not run for a while: the host was paused or is overloaded");
            self.member_step(member::Input::AgentResumed);
        }
        if self.member.is_server_exit(&input) {
            self.server_exited.cancel();
            self.server_exited = CancellationToken::new();
        }
        self.proxy_view.note_input(self.member.state(), &input);
        let before = self.member.pending_epoch();
        let outputs = self.member.step(clock::now(), input);
        let span = self.span.for_epoch(self.member.pending_epoch().or(before));
        let _entered = span.enter();
        for output in outputs {
            self.proxy_view.note_output(&output);
            self.execute(output);
        }
    }

    pub(crate) fn coordinator_step(&mut self, input: coordinator::Input) {
        let Some((term, coordinator)) = &mut self.coordinator else { return };
        let term = *term;
        let consensus = self.shared.consensus();
        coordinator.observe_network(consensus.connected_members(), consensus.is_slow());
        coordinator.observe_other_site(self.other_site.borrow().clone());
        let before = coordinator.pending_epoch();
        let outputs = coordinator.step(clock::now(), input);
        let span = self.span.for_epoch(coordinator.pending_epoch().or(before));
        let _entered = span.enter();
        for output in outputs {
            self.execute_coordinator_output(term, output);
        }
    }

    /// Returns a new key for `pending_orders` or `pending_renewals`, and drops the oldest beyond [`MAX_PENDING_REPLIES`].
    pub(crate) fn new_token(&mut self) -> u64 {
        self.next_token += 1;
        while self.pending_orders.len() > MAX_PENDING_REPLIES {
            self.pending_orders.pop_first();
        }
        while self.pending_renewals.len() > MAX_PENDING_REPLIES {
            self.pending_renewals.pop_first();
        }
        self.next_token
    }

    /// Publishes the results of a step: flags for the probes, the route and the cached status.
    fn after_step(&mut self) {
        let now = clock::now();
        self.shared.last_loop_ms.store(u64::try_from(now.raw.as_millis()).unwrap_or(0), Ordering::Relaxed);
        let up = self.member.wants_probes();
        let update = |flag: &AtomicBool, value| flag.swap(value, Ordering::Relaxed) != value;
        let shared = &self.shared;
        if update(&shared.server_up, up)
            | update(&shared.serving, self.member.is_serving())
            | update(&shared.suspended, self.member.is_suspended())
        {
            shared.wake_probes.notify_waiters();
        }
        let interval = self.member.poll_interval(now);
        self.shared.poll_interval.send_if_modified(|before| std::mem::replace(before, interval) != interval);
        let delay = self.member.commit_delay().unwrap_or_default();
        self.shared.commit_delay.send_if_modified(|before| std::mem::replace(before, delay) != delay);
        let draining = up && self.member.is_draining();
        self.shared.draining.send_if_modified(|before| std::mem::replace(before, draining) != draining);
        self.shared.unattached_replicas.store(self.member.unattached_replicas(now), Ordering::Relaxed);
        self.shared.may_add_voter.store(self.member.may_add_voter(), Ordering::Relaxed);
        self.shared.wrote_last.store(self.member.record().wrote_last, Ordering::Relaxed);
        self.shared.startup_action.send_replace(self.member.startup_action());
        self.update_route(now);
        if let Some(kube) = &self.kube {
            kube.update_role(&self.member, now);
        }
        self.journal.observe_writability(&self.member, now);
        self.refresh_cached_status(now);
    }
}
