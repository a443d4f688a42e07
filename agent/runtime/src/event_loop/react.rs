//! Dispatches each event.

use std::sync::Arc;

use regent_core::view::ProbeView;
use regent_core::{coordinator, member};
use regent_node::clock;

use super::{AnswerTo, Event, RenewTo, Runtime};
use crate::server::preflight::Preflight;

// === impl Runtime ===

impl Runtime {
    pub(crate) fn handle(&mut self, event: Event) {
        match event {
            Event::Member(input) => self.member_step(*input),
            Event::StatusOf(asked_ms) => self.held_ms = Some(asked_ms),
            Event::Coordinator { term, input } => {
                if self.coordinator.as_ref().is_some_and(|(current, _)| *current == term) {
                    self.coordinator_step(*input);
                }
            }
            Event::Renew(renew, reply) => self.take_renew(renew, RenewTo::Peer(reply)),
            Event::Order(order, reply) => {
                let token = self.token();
                self.answers.insert(token, AnswerTo::Peer(reply));
                self.member_step(member::Input::Order { token, order });
            }
            Event::Notice(notice, reply) => {
                let leads = self.coordinator.is_some();
                if leads {
                    self.coordinator_step(coordinator::Input::Notice(notice));
                }
                let _gone = reply.send(leads);
            }
            Event::Announce(announce) => self.routing.announced(clock::now(), &announce),
            Event::ShowMember(reply) => {
                let _gone = reply.send(self.member_view(clock::now()));
            }
            Event::ShowCluster(reply) => {
                let _gone = reply.send(self.cluster_view(clock::now()));
            }
            Event::ShowPresent(reply) => {
                let mut view = self.present_view(clock::now());
                view.history = self.member.state().newest_history();
                let _gone = reply.send(view);
            }
            Event::LeaderView(view) => self.leader_view = Some(*view),
            Event::Quorum(age_ms) => self.routing.quorum(clock::now(), age_ms),
            Event::Progress(share) => self.reclone_progress = Some(share),
            Event::ProbeResult(name, ms, error) => self.probed(name, ms, error),
            Event::Published(epoch, took) => self.publication_known(epoch, took),
            Event::Reinit => self.member_step(member::Input::Reinit),
            Event::Obstacle(to, reply) => {
                let now = clock::now();
                let obstacle = match &self.coordinator {
                    Some((_, coordinator)) => coordinator.switchover_obstacle(now, to),
                    None => Some("this agent is not the Raft leader; ask the leader".to_owned()),
                };
                let _gone = reply.send(obstacle);
            }
            Event::Stop => self.leave(),
        }
    }

    fn leave(&mut self) {
        // The agent and its supervisor may both get the signal.
        if !self.member.expects_leave() {
            self.member.expect_leave();
            let preflight = Preflight { shared: Arc::clone(&self.shared), engine: self.engine.clone() };
            tokio::spawn(crate::shutdown::leave(preflight, self.config.hand_over_patience()));
        }
    }

    fn probed(&mut self, name: &'static str, ms: f64, error: Option<(&'static str, String)>) {
        self.metrics.probed(name, ms, error.as_ref().map(|(reason, _)| *reason));
        let view = ProbeView { ok: error.is_none(), ms, error: error.map(|(_, words)| words).unwrap_or_default() };
        self.probes.insert(name.to_owned(), view);
    }
}
