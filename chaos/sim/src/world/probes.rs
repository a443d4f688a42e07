//! Ticks of the agents and probes of the servers.

use std::time::Duration;

use regent_core::member::{Input, ProbeKind, ServerFacts};
use regent_core::message::Receiver;
use regent_core::{coordinator, pace};

use super::World;
use crate::clock::{MS, Micros};

/// A probe of a hung server ends after this.
const DEADLINE: Micros = 160 * MS;

// === impl World ===

impl World {
    pub(super) fn agent_tick(&mut self, node: usize, incarnation: u64) {
        let paused = self.nodes[node].paused_until;
        if paused > self.now {
            self.after(paused - self.now, move |world| world.agent_tick(node, incarnation));
            return;
        }
        let Some(agent) = self.nodes[node].agent.as_ref().filter(|agent| agent.incarnation == incarnation) else { return };
        let now = self.nodes[node].clock.read(self.now);
        let pace = pace::of(&agent.member, agent.coordinator.as_ref().map(|(_, coordinator)| coordinator), now);
        if u128::from(self.now - agent.ticked) >= pace.as_micros() {
            self.tick(node, incarnation);
        }
        let period = self.random.within(20 * MS, 24 * MS);
        self.after(period, move |world| world.agent_tick(node, incarnation));
    }

    fn tick(&mut self, node: usize, incarnation: u64) {
        let now = self.now;
        if let Some(agent) = self.nodes[node].agent.as_mut() {
            agent.ticked = now;
        }
        self.member_in(node, incarnation, Input::Tick);
        let Some(agent) = self.nodes[node].agent.as_ref().filter(|agent| agent.incarnation == incarnation) else { return };
        if let Some((term, _)) = &agent.coordinator {
            let (term, wall_ms) = (*term, self.now / MS);
            self.coordinator_in(node, incarnation, term, coordinator::Input::Tick { wall_ms });
        }
    }

    pub(super) fn probe_loop(&mut self, node: usize, incarnation: u64) {
        let Some(agent) = self.nodes[node].agent.as_ref().filter(|agent| agent.incarnation == incarnation) else { return };
        let pace = agent.member.status_pace(self.nodes[node].clock.read(self.now));
        let longest = Micros::try_from(pace.as_micros()).unwrap_or(Micros::MAX);
        self.probe_status(node, incarnation);
        self.probe_more(node, incarnation);
        let period = self.random.within(longest - 50 * MS, longest);
        self.after(period, move |world| world.probe_loop(node, incarnation));
    }

    /// The kept connection: what the server is now, told a moment later, void if an operation ran meanwhile.
    pub(super) fn probe_status(&mut self, node: usize, incarnation: u64) {
        let Some(agent) = self.nodes[node].agent.as_ref().filter(|agent| agent.incarnation == incarnation) else { return };
        if !agent.member.wants_probes() {
            return;
        }
        let generation = agent.generation;
        let (input, delay) = if self.nodes[node].server.answers(self.now) {
            (Input::Status(Box::new(self.facts(node))), self.random.within(200, 4 * MS))
        } else {
            (
                Input::Probed {
                    kind: ProbeKind::Kept,
                    took: Duration::from_micros(DEADLINE),
                    error: Some("no answer".to_owned()),
                },
                DEADLINE,
            )
        };
        self.after(delay, move |world| world.tell_probe(node, incarnation, generation, input));
    }

    fn probe_more(&mut self, node: usize, incarnation: u64) {
        let Some(agent) = self.nodes[node].agent.as_ref().filter(|agent| agent.incarnation == incarnation) else { return };
        if !agent.member.is_serving() {
            return;
        }
        let generation = agent.generation;
        let answers = self.nodes[node].server.answers(self.now);
        let (error, delay) = if answers { (None, 2 * MS) } else { (Some("no answer".to_owned()), DEADLINE) };
        for kind in [ProbeKind::Connect, ProbeKind::Write] {
            let input = Input::Probed { kind, took: Duration::from_micros(delay), error: error.clone() };
            self.after(delay, move |world| world.tell_probe(node, incarnation, generation, input));
        }
        if answers {
            let attached = self.nodes[node].server.attached();
            self.after(delay, move |world| world.tell_probe(node, incarnation, generation, Input::Attached(attached)));
        }
    }

    fn tell_probe(&mut self, node: usize, incarnation: u64, generation: u64, input: Input) {
        let current = self.nodes[node].agent.as_ref().filter(|agent| agent.incarnation == incarnation);
        if current.is_some_and(|agent| agent.generation == generation) {
            self.member_in(node, incarnation, input);
        }
    }

    fn facts(&self, node: usize) -> ServerFacts {
        let server = &self.nodes[node].server;
        let process = server.process.as_ref();
        let receiver = process.and_then(|process| process.receiver);
        let silent = |heard: Micros| self.now.saturating_sub(heard) / MS;
        ServerFacts {
            writable: process.is_some_and(|process| process.writable.is_some()),
            position: server.data.position.clone(),
            origin: server.origin_text(),
            system_id: String::new(),
            version: String::new(),
            receiver: receiver.map(|receiver| Receiver {
                connected: receiver.connection.is_some(),
                silent_ms: silent(receiver.heard),
                receives: false,
            }),
            acknowledges: receiver.is_some_and(|receiver| receiver.acknowledges && receiver.connection.is_some()),
            diverged: false,
            error: String::new(),
            // What is applied is on disk.
            lag_ms: if server.data.synced < server.data.history.len() { 1000 } else { 0 },
            unapplied: None,
            unapplied_bytes: None,
            waits_at: process.filter(|process| !process.waiting.is_empty()).map(|_| server.data.position.to_string()),
            open: process.is_some_and(|process| process.open),
            outdated: false,
        }
    }
}
