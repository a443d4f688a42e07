//! Timer ticks of the agents, and their health probes of the servers. An `incarnation` identifies one agent process.

use std::time::Duration;

use regent_core::member::{Input, ProbeKind, ServerFacts};
use regent_core::message::Receiver;
use regent_core::{coordinator, pace};

use super::World;
use crate::clock::{MS, Micros};

/// The time after which a probe of a hung server fails.
const PROBE_TIMEOUT: Micros = 160 * MS;

impl World {
    pub(super) fn agent_tick_loop(&mut self, node: usize, incarnation: u64) {
        let paused_until = self.nodes[node].paused_until;
        if paused_until > self.now {
            self.schedule(paused_until - self.now, move |world| world.agent_tick_loop(node, incarnation));
            return;
        }
        let Some(agent) = self.nodes[node].agent.as_ref().filter(|agent| agent.incarnation == incarnation) else { return };
        let now = self.nodes[node].clock.read(self.now);
        let interval = pace::next_tick(&agent.member, agent.coordinator.as_ref().map(|(_, coordinator)| coordinator), now);
        if u128::from(self.now - agent.last_tick) >= interval.as_micros() {
            self.tick_state_machines(node, incarnation);
        }
        let period = self.random.in_range(20 * MS, 24 * MS);
        self.schedule(period, move |world| world.agent_tick_loop(node, incarnation));
    }

    fn tick_state_machines(&mut self, node: usize, incarnation: u64) {
        let now = self.now;
        if let Some(agent) = self.nodes[node].agent.as_mut() {
            agent.last_tick = now;
        }
        self.step_member(node, incarnation, Input::Tick);
        let Some(agent) = self.nodes[node].agent.as_ref().filter(|agent| agent.incarnation == incarnation) else { return };
        if let Some((term, _)) = &agent.coordinator {
            let (term, wall_ms) = (*term, self.now / MS);
            self.step_coordinator(node, incarnation, term, coordinator::Input::Tick { wall_ms });
        }
    }

    pub(super) fn probe_loop(&mut self, node: usize, incarnation: u64) {
        let Some(agent) = self.nodes[node].agent.as_ref().filter(|agent| agent.incarnation == incarnation) else { return };
        let interval = agent.member.poll_interval(self.nodes[node].clock.read(self.now));
        let max_period = Micros::try_from(interval.as_micros()).unwrap_or(Micros::MAX);
        self.probe_status(node, incarnation);
        self.probe_serving_primary(node, incarnation);
        let period = self.random.in_range(max_period - 50 * MS, max_period);
        self.schedule(period, move |world| world.probe_loop(node, incarnation));
    }

    /// Reads the status over the persistent connection. The result is delayed, and dropped if an operation ran meanwhile.
    pub(super) fn probe_status(&mut self, node: usize, incarnation: u64) {
        let Some(agent) = self.nodes[node].agent.as_ref().filter(|agent| agent.incarnation == incarnation) else { return };
        if !agent.member.wants_probes() {
            return;
        }
        let generation = agent.op_generation;
        let (input, delay) = if self.nodes[node].server.responds(self.now) {
            (Input::Status(Box::new(self.server_status(node))), self.random.in_range(200, 4 * MS))
        } else {
            (
                Input::Probed {
                    kind: ProbeKind::Kept,
                    took: Duration::from_micros(PROBE_TIMEOUT),
                    error: Some("no answer".to_owned()),
                },
                PROBE_TIMEOUT,
            )
        };
        self.schedule(delay, move |world| world.deliver_probe(node, incarnation, generation, input));
    }

    /// The additional probes of a primary: connect, write, and list the attached replicas.
    fn probe_serving_primary(&mut self, node: usize, incarnation: u64) {
        let Some(agent) = self.nodes[node].agent.as_ref().filter(|agent| agent.incarnation == incarnation) else { return };
        if !agent.member.is_serving() {
            return;
        }
        let generation = agent.op_generation;
        let responds = self.nodes[node].server.responds(self.now);
        let (error, delay) = if responds { (None, 2 * MS) } else { (Some("no answer".to_owned()), PROBE_TIMEOUT) };
        for kind in [ProbeKind::Connect, ProbeKind::Write] {
            let input = Input::Probed { kind, took: Duration::from_micros(delay), error: error.clone() };
            self.schedule(delay, move |world| world.deliver_probe(node, incarnation, generation, input));
        }
        if responds {
            let attached = self.nodes[node].server.attached_replicas();
            self.schedule(delay, move |world| world.deliver_probe(node, incarnation, generation, Input::Attached(attached)));
        }
    }

    fn deliver_probe(&mut self, node: usize, incarnation: u64, generation: u64, input: Input) {
        let current = self.nodes[node].agent.as_ref().filter(|agent| agent.incarnation == incarnation);
        if current.is_some_and(|agent| agent.op_generation == generation) {
            self.step_member(node, incarnation, input);
        }
    }

    fn server_status(&self, node: usize) -> ServerFacts {
        let server = &self.nodes[node].server;
        let process = server.process.as_ref();
        let receiver = process.and_then(|process| process.receiver);
        let ms_since = |time: Micros| self.now.saturating_sub(time) / MS;
        ServerFacts {
            writable: process.is_some_and(|process| process.writable_epoch.is_some()),
            position: server.data.position.clone(),
            origin: server.origin_text(),
            system_id: String::new(),
            version: String::new(),
            receiver: receiver.map(|receiver| Receiver {
                connected: receiver.connection.is_some(),
                silent_ms: ms_since(receiver.heard_at),
                receives: false,
            }),
            acknowledges: receiver.is_some_and(|receiver| receiver.acknowledges && receiver.connection.is_some()),
            diverged: false,
            error: String::new(),
            // Applying a write also syncs it to disk, so report apply lag while any write is unsynced.
            lag_ms: if server.data.synced_len < server.data.history.len() { 1000 } else { 0 },
            unapplied: None,
            unapplied_bytes: None,
            waits_at: process.filter(|process| !process.waiting_commits.is_empty()).map(|_| server.data.position.to_string()),
            open: process.is_some_and(|process| process.admits_clients),
            outdated: false,
        }
    }
}
