//! Dispatches the event loop's events to the member state machine, the coordinator and the router.

use std::sync::Arc;

use regent_core::view::ProbeView;
use regent_core::{coordinator, member};
use regent_node::clock;

use super::{Event, OrderCaller, RenewCaller, Runtime};
use crate::server::preflight::Preflight;

impl Runtime {
    pub(crate) fn handle(&mut self, event: Event) {
        match event {
            Event::Member(input) => self.member_step(*input),
            Event::StatusPolled(polled_ms) => self.position_polled_ms = Some(polled_ms),
            Event::Coordinator { term, input } => {
                if self.coordinator.as_ref().is_some_and(|(current, _)| *current == term) {
                    self.coordinator_step(*input);
                }
            }
            Event::Renew(renew, reply) => self.on_renewal(renew, RenewCaller::Peer(reply)),
            Event::Order(order, reply) => {
                let token = self.new_token();
                self.pending_orders.insert(token, OrderCaller::Peer(reply));
                self.member_step(member::Input::Order { token, order });
            }
            Event::Notice(notice, reply) => {
                let is_leader = self.coordinator.is_some();
                if is_leader {
                    self.coordinator_step(coordinator::Input::Notice(notice));
                }
                let _sent = reply.send(is_leader);
            }
            Event::Announce(announce) => self.routing.on_announce(clock::now(), &announce),
            Event::GetMember(reply) => {
                let _sent = reply.send(self.member_view(clock::now()));
            }
            Event::GetCluster(reply) => {
                let _sent = reply.send(self.cluster_view(clock::now()));
            }
            Event::GetClusterBrief(reply) => {
                let mut view = self.brief_view(clock::now());
                view.history = self.member.state().history_tail();
                let _sent = reply.send(view);
            }
            Event::LeaderView(view) => self.leader_view = Some(*view),
            Event::QuorumAge(age_ms) => self.routing.on_quorum(clock::now(), age_ms),
            Event::RecloneProgress(fraction) => self.reclone_progress = Some(fraction),
            Event::ProbeResult(name, ms, error) => self.record_probe(name, ms, error),
            Event::ServicePublished(epoch, elapsed) => self.on_published(epoch, elapsed),
            Event::Reclone => self.member_step(member::Input::Reinit),
            Event::CheckSwitchover(to, reply) => {
                let now = clock::now();
                let obstacle = match &self.coordinator {
                    Some((_, coordinator)) => coordinator.switchover_obstacle(now, to),
                    None => Some("this agent is not the Raft leader; ask the leader".to_owned()),
                };
                let _sent = reply.send(obstacle);
            }
            Event::RestartServer(requested) => self.member.set_restart_requested(requested),
            Event::ResourceExhausted => self.member.on_resource_exhausted(clock::now()),
            Event::DataDirEmpty => self.member.on_data_dir_empty(),
            Event::Fencing(event) => self.on_fencing_event(event),
            Event::Stop => self.begin_shutdown(),
        }
    }

    fn begin_shutdown(&mut self) {
        // Start the shutdown only once, because the agent and its supervisor may both get the signal.
        if !self.member.expects_shutdown() {
            self.member.expect_shutdown();
            let preflight = Preflight { shared: Arc::clone(&self.shared), engine: self.engine.clone() };
            crate::task::spawn(crate::shutdown::leave(preflight, self.config.switchover_timeout()));
        }
    }

    fn record_probe(&mut self, name: &'static str, ms: f64, error: Option<(&'static str, String)>) {
        self.metrics.record_probe(name, ms, error.as_ref().map(|(reason, _)| *reason));
        let view = ProbeView { ok: error.is_none(), ms, error: error.map(|(_, text)| text).unwrap_or_default() };
        self.probes.insert(name.to_owned(), view);
    }
}
