//! Everything around the decisions, and the queue of events that moves it.

mod consensus;
mod coordinators;
mod databases;
mod faults;
mod machines;
mod members;
mod operations;
mod probes;
mod quorum_loss;
mod restores;
mod stalls;
mod streams;
mod suspension;

use std::collections::BTreeMap;
use std::rc::Rc;

use regent_core::{EngineKind, MemberId, coordinator, member};

use crate::check::one_writer::Able;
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

/// More events than this at one instant are an exchange without end: an agent that would hear nobody else any more.
const AT_ONCE_MAX: u32 = 10_000;

/// An event that happens once.
type Job = Box<dyn FnOnce(&mut World)>;
/// A message: may come twice.
type Message = Rc<dyn Fn(&mut World)>;

/// The simulated world.
pub struct World {
    /// True time.
    pub now: Micros,
    /// What is to come, in order.
    queue: BTreeMap<(Micros, u64), Job>,
    /// Events so far, those to come included.
    scheduled: u64,
    /// Events since time went on.
    at_once: u32,
    /// Everything random.
    pub random: Random,
    /// The run.
    pub options: Options,
    /// The machines.
    pub nodes: Vec<Node>,
    /// The log.
    pub raft: Raft,
    /// The network.
    pub network: Network,
    /// The invariants.
    pub checks: Checks,
    /// What happened.
    pub coverage: Coverage,
    /// One line of each event, if it is wanted.
    pub trace: Vec<String>,
    /// Whether faults have ended.
    pub calm: bool,
    /// Events that have happened.
    pub events: u64,
    next: u64,
    restores: restores::Restores,
    /// The member that continues alone.
    pub survivor: Option<usize>,
}

// === impl World ===

impl World {
    /// The world of `options`, everything running, nothing created.
    #[must_use]
    pub fn new(options: Options) -> Self {
        let mut random = Random::new(options.seed);
        let count = options.databases + usize::from(options.witness);
        let drift = if options.control == Some(Control::ClocksDrift) { 200_000 } else { 4000 };
        let nodes = (0..count).map(|index| new_node(index, &options, &mut random, drift)).collect();
        let mut world = Self {
            now: 0,
            queue: BTreeMap::new(),
            scheduled: 0,
            at_once: 0,
            random,
            nodes,
            raft: Raft::new(),
            network: Network::new(count),
            checks: Checks::default(),
            coverage: Coverage::default(),
            trace: Vec::new(),
            calm: true,
            events: 0,
            next: 0,
            restores: restores::Restores::default(),
            survivor: None,
            options,
        };
        for node in 0..count {
            world.start_supervisor(node);
            world.start_agent(node);
            world.after(0, move |world| world.server_tick(node));
        }
        world.after(0, Self::raft_tick);
        world.after(0, Self::clients_write);
        world
    }

    /// Lets the next event happen, and looks at the servers after it. False when a check has failed.
    pub fn step(&mut self) -> bool {
        let Some(((at, _), job)) = self.queue.pop_first() else { return false };
        self.at_once = if at == self.now { self.at_once + 1 } else { 0 };
        self.now = at;
        self.events += 1;
        job(self);
        let endless = self.at_once > AT_ONCE_MAX;
        self.checks.judge("time_goes_on", if endless { Err(format!("{AT_ONCE_MAX} events at one instant")) } else { Ok(()) });
        let able = self.able();
        self.checks.judge("one_writer", one_writer::check(&able));
        self.checks.violation.is_none()
    }

    /// Schedules an event.
    pub(crate) fn after(&mut self, delay: Micros, job: impl FnOnce(&mut Self) + 'static) {
        self.scheduled += 1;
        self.queue.insert((self.now + delay, self.scheduled), Box::new(job));
    }

    /// A number that was never given before.
    pub(crate) fn fresh(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    pub(crate) fn is_off(&self, control: Control) -> bool {
        self.options.control == Some(control)
    }

    /// One line of the trace.
    pub(crate) fn log(&mut self, node: usize, what: &str, detail: impl FnOnce() -> String) {
        if self.options.trace {
            let line = format!("{:>12.3} m{:<2} {what:<10} {}", self.now as f64 / 1000.0, node + 1, detail());
            self.trace.push(line);
        }
    }

    /// Sends a message; it may come late, twice or never.
    pub(crate) fn send(&mut self, from: usize, to: usize, message: impl Fn(&mut Self) + 'static) {
        if from == to {
            self.after(0, move |world| message(world));
            return;
        }
        if !self.network.passes(from, to) || self.random.chance(self.network.loss) {
            return;
        }
        let message: Message = Rc::new(message);
        let copies = if self.random.chance(self.network.twice) { 2 } else { 1 };
        for _ in 0..copies {
            let (delay, message) = (self.network.delay(&mut self.random), Rc::clone(&message));
            self.after(delay, move |world| {
                if world.network.passes(from, to) {
                    message(world);
                }
            });
        }
    }

    /// An input of a member, if that start of its agent still runs; later, if it is paused.
    pub(crate) fn member_in(&mut self, node: usize, incarnation: u64, input: member::Input) {
        let now = self.nodes[node].clock.read(self.now);
        let paused = self.nodes[node].paused_until;
        let Some(agent) = self.nodes[node].agent.as_mut().filter(|agent| agent.incarnation == incarnation) else { return };
        if paused > self.now {
            self.after(paused - self.now, move |world| world.member_in(node, incarnation, input));
            return;
        }
        let line = self.options.trace.then(|| format!("{input:?}"));
        agent.ends_heard += u64::from(agent.member.is_end(&input));
        let outputs = agent.member.step(now, input);
        if let Some(line) =
            line.filter(|line| !line.starts_with("Tick") && !line.starts_with("State") && !line.starts_with("Status"))
        {
            self.log(node, "in", || line);
        }
        for output in outputs {
            self.act(node, incarnation, output);
        }
    }

    /// An input of a coordinator, if it is still that one; later, if its agent is paused.
    pub(crate) fn coordinator_in(&mut self, node: usize, incarnation: u64, term: u64, input: coordinator::Input) {
        let now = self.nodes[node].clock.read(self.now);
        let paused = self.nodes[node].paused_until;
        let Some(agent) = self.nodes[node].agent.as_mut().filter(|agent| agent.incarnation == incarnation) else { return };
        if paused > self.now {
            self.after(paused - self.now, move |world| world.coordinator_in(node, incarnation, term, input));
            return;
        }
        let Some((_, coordinator)) = agent.coordinator.as_mut().filter(|(current, _)| *current == term) else { return };
        for output in coordinator.step(now, input) {
            self.coordinate(node, incarnation, term, output);
        }
    }

    /// The servers that can acknowledge a write now.
    pub(crate) fn able(&self) -> Vec<Able> {
        let mut able = Vec::new();
        for (index, node) in self.nodes.iter().enumerate() {
            let Some(process) = &node.server.process else { continue };
            let Some(epoch) = process.writable.filter(|_| process.runs(self.now)) else { continue };
            let in_reach = process.attached.iter().filter(|(replica, attached)| {
                let receiver = self.nodes[**replica].server.process.as_ref().and_then(|process| process.receiver.as_ref());
                attached.acknowledges && receiver.is_some_and(|receiver| receiver.connection == Some(attached.connection))
            });
            if in_reach.count() as u64 >= u64::from(process.rule) {
                able.push(Able { member: id_of(index), epoch });
            }
        }
        able
    }
}

/// The id of a machine's member.
pub(crate) fn id_of(node: usize) -> MemberId {
    MemberId(node as u64 + 1)
}

/// The machine of a member.
pub(crate) fn node_of(id: MemberId) -> usize {
    usize::try_from(id.0.saturating_sub(1)).unwrap_or(0)
}

fn new_node(index: usize, options: &Options, random: &mut Random, drift: u64) -> Node {
    let mut ppm = || i64::try_from(random.within(0, 2 * drift)).unwrap_or(0) - i64::try_from(drift).unwrap_or(0);
    let (boot_ppm, raw_ppm) = (ppm(), ppm());
    let clock = MachineClock {
        boot_origin: random.within(1000, 100_000) * MS * 1000,
        raw_origin: random.within(1000, 100_000) * MS * 1000,
        boot_ppm,
        raw_ppm: if options.control == Some(Control::ClocksDrift) { boot_ppm } else { raw_ppm },
        suspended: 0,
    };
    let engine = if options.engine == EngineKind::Postgres { EngineKind::Mysql } else { options.engine };
    Node {
        witness: options.witness && index == options.databases,
        clock,
        agent: None,
        incarnation: 0,
        boot: 1,
        paused_until: 0,
        record: member::Record::default(),
        writing: None,
        disk_busy_until: 0,
        disk_slow: 1,
        supervisor: None,
        supervisor_paused_until: 0,
        server: Server::new(engine, u32::try_from(index).unwrap_or(0) + 101),
        applied: 0,
        term_seen: 0,
        leader_hint: None,
        heard_at: 0,
        patience: random.within(100, 200) * MS,
        stale_answer: None,
    }
}
