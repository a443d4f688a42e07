//! The simulated environment of the state machines, and the event queue that drives it.

mod consensus;
mod coordinators;
mod databases;
mod faults;
mod machines;
mod members;
mod operations;
mod power_fencing;
mod probes;
mod quorum_loss;
mod restores;
mod slowness;
mod stalls;
mod streams;
mod suspension;

use std::collections::BTreeMap;
use std::rc::Rc;

use regent_core::{EngineKind, MemberId, coordinator, member};

use crate::check::one_writer::Writer;
use crate::check::{Checks, one_writer};
use crate::clock::{MS, MachineClock, Micros};
use crate::control::Control;
use crate::coverage::Coverage;
use crate::network::Network;
use crate::node::Node;
use crate::options::Options;
use crate::raft::Raft;
use crate::random::Random;
use crate::server::Server;

/// More events than this at one instant count as a livelock. In such a loop, a real agent would stop responding to its peers.
const MAX_EVENTS_AT_ONCE: u32 = 10_000;

/// An event that happens once.
type Job = Box<dyn FnOnce(&mut World)>;
/// A message, which may be delivered twice.
type Message = Rc<dyn Fn(&mut World)>;

pub struct World {
    /// True simulated time, without clock drift.
    pub now: Micros,
    /// Future events, by time and sequence number.
    queue: BTreeMap<(Micros, u64), Job>,
    /// The number of events ever scheduled.
    scheduled_count: u64,
    /// The number of events since time last advanced.
    events_at_once: u32,
    pub random: Random,
    pub options: Options,
    pub nodes: Vec<Node>,
    pub raft: Raft,
    pub network: Network,
    pub checks: Checks,
    pub coverage: Coverage,
    /// One line per event, if tracing is enabled.
    pub trace: Vec<String>,
    pub faults_off: bool,
    /// The number of events processed.
    pub event_count: u64,
    last_id: u64,
    restores: restores::RestoreState,
    /// The member that remains after a recovery from quorum loss.
    pub survivor: Option<usize>,
    pub fencing: power_fencing::PowerFencing,
    /// How late messages between agents are, while members stay slow.
    slowness: Micros,
}

impl World {
    /// Starts all agents and supervisors. The cluster is not bootstrapped yet.
    #[must_use]
    pub fn new(options: Options) -> Self {
        let mut random = Random::new(options.seed);
        let count = options.database_count + usize::from(options.witness);
        let drift = if options.control == Some(Control::ClocksDrift) { 200_000 } else { 4000 };
        let nodes = (0..count).map(|index| new_node(index, &options, &mut random, drift)).collect();
        let mut world = Self {
            now: 0,
            queue: BTreeMap::new(),
            scheduled_count: 0,
            events_at_once: 0,
            random,
            nodes,
            raft: Raft::new(),
            network: Network::new(count),
            checks: Checks::default(),
            coverage: Coverage::default(),
            trace: Vec::new(),
            faults_off: true,
            event_count: 0,
            last_id: 0,
            restores: restores::RestoreState::default(),
            survivor: None,
            fencing: power_fencing::PowerFencing::default(),
            slowness: 0,
            options,
        };
        for node in 0..count {
            world.start_supervisor(node);
            world.start_agent(node);
            world.schedule(0, move |world| world.server_tick(node));
        }
        world.schedule(0, Self::raft_tick);
        world.schedule(0, Self::client_write_loop);
        world
    }

    /// Runs the next event and checks the invariants. Returns `false` once a check has failed.
    pub fn step(&mut self) -> bool {
        let Some(((at, _), job)) = self.queue.pop_first() else { return false };
        self.events_at_once = if at == self.now { self.events_at_once + 1 } else { 0 };
        self.now = at;
        self.event_count += 1;
        job(self);
        let livelock = self.events_at_once > MAX_EVENTS_AT_ONCE;
        self.checks
            .record("time_goes_on", if livelock { Err(format!("{MAX_EVENTS_AT_ONCE} events at one instant")) } else { Ok(()) });
        let writers = self.writers();
        self.checks.record("one_writer", one_writer::check(&writers));
        self.checks.violation.is_none()
    }

    /// Schedules `job` to run after `delay`.
    pub(crate) fn schedule(&mut self, delay: Micros, job: impl FnOnce(&mut Self) + 'static) {
        self.scheduled_count += 1;
        self.queue.insert((self.now + delay, self.scheduled_count), Box::new(job));
    }

    pub(crate) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(crate) fn has_control(&self, control: Control) -> bool {
        self.options.control == Some(control)
    }

    /// Adds a line to the trace.
    pub(crate) fn log(&mut self, node: usize, kind: &str, detail: impl FnOnce() -> String) {
        if self.options.trace {
            let line = format!("{:>12.3} m{:<2} {kind:<10} {}", self.now as f64 / 1000.0, node + 1, detail());
            self.trace.push(line);
        }
    }

    /// Sends a message, which may be delayed, duplicated or lost.
    pub(crate) fn send(&mut self, from: usize, to: usize, message: impl Fn(&mut Self) + 'static) {
        if from == to {
            self.schedule(0, move |world| message(world));
            return;
        }
        if !self.network.can_send(from, to) || self.random.chance(self.network.loss_percent) {
            return;
        }
        let message: Message = Rc::new(message);
        let copies = if self.random.chance(self.network.duplicate_percent) { 2 } else { 1 };
        for _ in 0..copies {
            let (delay, message) = (self.network.random_delay(&mut self.random), Rc::clone(&message));
            self.schedule(delay, move |world| {
                if world.network.can_send(from, to) {
                    message(world);
                }
            });
        }
    }

    /// Delivers an input to the member state machine, unless agent process number `incarnation` has exited. A paused agent gets
    /// the input when it resumes.
    pub(crate) fn step_member(&mut self, node: usize, incarnation: u64, input: member::Input) {
        let now = self.nodes[node].clock.read(self.now);
        let paused_until = self.nodes[node].paused_until;
        let Some(agent) = self.nodes[node].agent.as_mut().filter(|agent| agent.incarnation == incarnation) else { return };
        if paused_until > self.now {
            self.schedule(paused_until - self.now, move |world| world.step_member(node, incarnation, input));
            return;
        }
        let line = self.options.trace.then(|| format!("{input:?}"));
        agent.exit_count += u64::from(agent.member.is_server_exit(&input));
        let outputs = agent.member.step(now, input);
        if let Some(line) =
            line.filter(|line| !line.starts_with("Tick") && !line.starts_with("State") && !line.starts_with("Status"))
        {
            self.log(node, "in", || line);
        }
        for output in outputs {
            self.on_member_output(node, incarnation, output);
        }
    }

    /// Delivers an input to the coordinator of `term` if it still exists. A paused agent gets it later.
    pub(crate) fn step_coordinator(&mut self, node: usize, incarnation: u64, term: u64, input: coordinator::Input) {
        let now = self.nodes[node].clock.read(self.now);
        // A connection stays open until the news of its end arrives.
        let is_open = |peer: &usize| self.nodes[*peer].agent.is_some() || !self.network.is_connected(node, *peer);
        let connected = (0..self.nodes.len()).filter(is_open).map(id_of).collect();
        let paused_until = self.nodes[node].paused_until;
        let Some(agent) = self.nodes[node].agent.as_mut().filter(|agent| agent.incarnation == incarnation) else { return };
        if paused_until > self.now {
            self.schedule(paused_until - self.now, move |world| world.step_coordinator(node, incarnation, term, input));
            return;
        }
        let Some((_, coordinator)) = agent.coordinator.as_mut().filter(|(current, _)| *current == term) else { return };
        coordinator.observe_network(connected, self.slowness > 0);
        for output in coordinator.step(now, input) {
            self.on_coordinator_output(node, incarnation, term, output);
        }
    }

    /// The servers that can acknowledge a write now.
    pub(crate) fn writers(&self) -> Vec<Writer> {
        let mut writers = Vec::new();
        for (index, node) in self.nodes.iter().enumerate() {
            let Some(process) = &node.server.process else { continue };
            let Some(epoch) = process.writable_epoch.filter(|_| process.is_running(self.now)) else { continue };
            let acking = process.senders.iter().filter(|(replica, sender)| {
                let receiver = self.nodes[**replica].server.process.as_ref().and_then(|process| process.receiver.as_ref());
                sender.acknowledges && receiver.is_some_and(|receiver| receiver.connection == Some(sender.connection))
            });
            if acking.count() as u64 >= u64::from(process.required_acks) {
                writers.push(Writer { member: id_of(index), epoch });
            }
        }
        writers
    }
}

/// The member ID for a node index.
pub(crate) fn id_of(node: usize) -> MemberId {
    MemberId(node as u64 + 1)
}

/// The node index for a member ID.
pub(crate) fn node_of(id: MemberId) -> usize {
    usize::try_from(id.0.saturating_sub(1)).unwrap_or(0)
}

fn new_node(index: usize, options: &Options, random: &mut Random, drift: u64) -> Node {
    let mut ppm = || i64::try_from(random.in_range(0, 2 * drift)).unwrap_or(0) - i64::try_from(drift).unwrap_or(0);
    let (boot_ppm, raw_ppm) = (ppm(), ppm());
    let clock = MachineClock {
        boot_origin: random.in_range(1000, 100_000) * MS * 1000,
        raw_origin: random.in_range(1000, 100_000) * MS * 1000,
        boot_ppm,
        raw_ppm: if options.control == Some(Control::ClocksDrift) { boot_ppm } else { raw_ppm },
        suspended_time: 0,
    };
    let engine = if options.engine == EngineKind::Postgres { EngineKind::Mysql } else { options.engine };
    Node {
        witness: options.witness && index == options.database_count,
        clock,
        agent: None,
        incarnation: 0,
        boot_count: 1,
        paused_until: 0,
        record: member::Record::default(),
        pending_record: None,
        disk_busy_until: 0,
        disk_slowdown: 1,
        running_follows: std::collections::BTreeSet::new(),
        supervisor: None,
        supervisor_paused_until: 0,
        server: Server::new(engine, u32::try_from(index).unwrap_or(0) + 101),
        applied_index: 0,
        term_seen: 0,
        leader_hint: None,
        leader_heard_at: 0,
        election_timeout: random.in_range(100, 200) * MS,
        stale_reply: None,
    }
}
