//! Carries out the outputs of the member state machine. An `incarnation` identifies one agent process.

use std::cell::Cell;
use std::rc::Rc;

use regent_core::member::{Input, Output, Record, Responder};
use regent_core::message::{Answer, Notice, NoticeKind, Order, Renew, RenewReply};
use regent_core::state::{Applied, Command, SyncMode};
use regent_core::{MemberId, coordinator, member};

use super::{World, id_of, node_of};
use crate::clock::MS;
use crate::control::Control;
use crate::node::ReplyTo;

const PROPOSE_TIMEOUT: u64 = 2000 * MS;
/// The timeout for probing an unreachable primary.
const PROBE_TIMEOUT: u64 = 800 * MS;
/// How many times a member tries to tell the leader that its server has exited, is presumed dead or has stepped down.
const NOTICE_ATTEMPTS: u32 = 10;

impl World {
    pub(super) fn on_member_output(&mut self, node: usize, incarnation: u64, output: Output) {
        match output {
            Output::Persist { seq, record } => self.persist_record(node, incarnation, seq, record),
            Output::Op { id, op } => self.run_op(node, incarnation, id, op),
            Output::SyncOp { id, op } => self.run_sync_op(node, incarnation, id, op),
            Output::Arm { epoch, deadline } => {
                let Some(nonce) = self.nodes[node].supervisor.map(|supervisor| supervisor.nonce) else { return };
                let delay = self.random.in_range(50, 1500);
                let Some(fence) = self.nodes[node].agent.as_ref().map(|agent| agent.member.fence_action()) else { return };
                self.schedule(delay, move |world| world.arm_deadline(node, incarnation, nonce, (epoch, deadline), fence));
            }
            Output::Suspend { epoch } => self.schedule(50, move |world| world.on_suspend_request(node, epoch)),
            Output::Disarm { epoch } => {
                let delay = self.random.in_range(50, 1500);
                self.schedule(delay, move |world| world.disarm_deadline(node, epoch));
            }
            Output::Kill { reason } => {
                self.log(node, "kill", || reason.clone());
                let delay = self.random.in_range(300, 3000);
                self.schedule(delay, move |world| world.on_kill_request(node, incarnation));
            }
            Output::ProbePrimary(primary) => self.probe_primary(node, incarnation, primary),
            Output::Renew(renew) => self.send_lease_renewal(node, incarnation, *renew),
            Output::Notice(notice) => {
                if let NoticeKind::Vacated { .. } = &notice.what {
                    self.checks.vacated_epochs.on_vacate(id_of(node), notice.epoch);
                }
                self.send_notice(node, incarnation, notice, NOTICE_ATTEMPTS);
            }
            Output::Answer { token, answer } => self.send_order_reply(node, token, answer),
            Output::Propose { id, proposal } => self.forward_proposal(node, incarnation, id, *proposal),
            // Ignored, because the simulation has no routers to notify and does not interrupt running operations.
            Output::Announce(_) | Output::Supersede => {}
            Output::Done if self.must_give_up_vote(node) => {}
            Output::Done => self.restart_agent(node),
        }
    }

    fn probe_primary(&mut self, node: usize, incarnation: u64, primary: MemberId) {
        let host = &self.nodes[node_of(primary)];
        let (responder, delay) = match self.network.is_connected(node, node_of(primary)) {
            true if host.server.responds(self.now) => (Responder::Server, MS),
            true if host.is_agent_running(self.now) => (Responder::Agent, PROBE_TIMEOUT),
            _ => (Responder::Neither, PROBE_TIMEOUT),
        };
        self.schedule(delay, move |world| world.step_member(node, incarnation, Input::PrimaryProbed { primary, responder }));
    }

    fn persist_record(&mut self, node: usize, incarnation: u64, seq: u64, record: Record) {
        let delay = self.random.in_range(200, 3000) * self.nodes[node].disk_slowdown;
        let machine = &mut self.nodes[node];
        let done_at = machine.disk_busy_until.max(self.now) + delay;
        machine.disk_busy_until = done_at;
        let is_unrecorded = self.options.control == Some(Control::SwapNotRecorded);
        let record = if is_unrecorded { Record { exchange: None, ..record } } else { record };
        machine.pending_record = Some(record.clone());
        let is_dropped = self.options.control == Some(Control::RecordForgotten);
        self.schedule(done_at - self.now, move |world| {
            if world.nodes[node].agent.as_ref().is_some_and(|agent| agent.incarnation == incarnation) {
                if !is_dropped {
                    world.nodes[node].record = record;
                }
                world.step_member(node, incarnation, Input::Persisted { seq });
            }
        });
    }

    fn send_lease_renewal(&mut self, node: usize, incarnation: u64, renew: Renew) {
        if renew.report.vacated.0 > 0 {
            self.checks.vacated_epochs.on_vacate(id_of(node), renew.report.vacated);
        }
        let machine = &mut self.nodes[node];
        let Some(agent) = &mut machine.agent else { return };
        agent.newest_request = renew.request;
        let leader = if agent.coordinator.is_some() { Some(node) } else { machine.leader_hint.filter(|hint| *hint != node) };
        let Some(leader) = leader else { return };
        self.send(node, leader, move |world| world.receive_lease_renewal(leader, (node, incarnation), renew.clone()));
    }

    fn receive_lease_renewal(&mut self, leader: usize, from: (usize, u64), renew: Renew) {
        let Some(agent) = &mut self.nodes[leader].agent else { return };
        let Some((term, _)) = &agent.coordinator else { return };
        let (term, incarnation) = (*term, agent.incarnation);
        agent.next_token += 1;
        let token = agent.next_token;
        agent.pending_renewals.insert(token, from);
        let input = coordinator::Input::Renew { token, renew: Box::new(renew) };
        self.step_coordinator(leader, incarnation, term, input);
    }

    pub(super) fn send_renew_reply(&mut self, leader: usize, token: u64, mut reply: RenewReply) {
        if let RenewReply::Noted { quorum_age_ms, .. } = &mut reply {
            *quorum_age_ms = self.has_majority(leader).then_some(0);
        }
        let Some(agent) = &mut self.nodes[leader].agent else { return };
        let Some((to, incarnation)) = agent.pending_renewals.remove(&token) else { return };
        self.send(leader, to, move |world| {
            if world.has_control(Control::GrantMatchesAnyRequest) {
                world.deliver_mismatched_grant(to, incarnation, reply.clone());
            } else {
                world.step_member(to, incarnation, Input::Renewed(reply.clone()));
            }
        });
    }

    /// Negative control: delivers a lease grant late, as if it answered the newest renewal request.
    fn deliver_mismatched_grant(&mut self, to: usize, incarnation: u64, mut reply: RenewReply) {
        let delay = self.random.in_range(0, 800) * MS;
        self.schedule(delay, move |world| {
            if let (RenewReply::Granted { request, .. }, Some(agent)) = (&mut reply, &world.nodes[to].agent) {
                *request = agent.newest_request;
            }
            world.step_member(to, incarnation, Input::Renewed(reply));
        });
    }

    fn send_notice(&mut self, node: usize, incarnation: u64, notice: Notice, attempts: u32) {
        let Some(agent) = self.nodes[node].agent.as_ref().filter(|agent| agent.incarnation == incarnation) else { return };
        let leader = if agent.coordinator.is_some() { Some(node) } else { self.nodes[node].leader_hint };
        let delivered = Rc::new(Cell::new(false));
        if let Some(leader) = leader {
            let (delivered, notice) = (Rc::clone(&delivered), notice.clone());
            self.send(node, leader, move |world| {
                let Some(agent) = &world.nodes[leader].agent else { return };
                let Some((term, _)) = &agent.coordinator else { return };
                delivered.set(true);
                let (term, incarnation) = (*term, agent.incarnation);
                world.step_coordinator(leader, incarnation, term, coordinator::Input::Notice(notice.clone()));
            });
        }
        if attempts > 1 {
            self.schedule(50 * MS, move |world| {
                if !delivered.get() {
                    world.send_notice(node, incarnation, notice, attempts - 1);
                }
            });
        }
    }

    pub(super) fn receive_order(&mut self, node: usize, reply_to: ReplyTo, mut order: Order) {
        let ignores_ballot = self.has_control(Control::BallotIgnored);
        let Some(agent) = &mut self.nodes[node].agent else { return self.send_answer(node, reply_to, None) };
        let newest = agent.member.record().ballot;
        if ignores_ballot
            && let Order::Freeze { ballot, .. } | Order::Follow { ballot, .. } | Order::Promote { ballot, .. } = &mut order
            && *ballot < newest
        {
            *ballot = newest;
        }
        agent.next_token += 1;
        let (token, incarnation) = (agent.next_token, agent.incarnation);
        agent.pending_orders.insert(token, reply_to);
        self.step_member(node, incarnation, member::Input::Order { token, order });
    }

    fn send_order_reply(&mut self, node: usize, token: u64, answer: Answer) {
        let Some(agent) = &mut self.nodes[node].agent else { return };
        let Some(reply_to) = agent.pending_orders.remove(&token) else { return };
        let member = id_of(node);
        match &answer {
            Answer::Frozen(frozen) => {
                self.checks.freezes.on_freeze(member, frozen.ballot, frozen.epoch);
                self.nodes[node].stale_reply = Some((**frozen).clone());
            }
            Answer::Vacated { epoch, .. } => self.checks.vacated_epochs.on_vacate(member, *epoch),
            Answer::Accepted if reply_to.unfreezes => {
                let verdict = self.checks.freezes.on_order(member, reply_to.ballot);
                self.checks.record("promise_kept", verdict);
            }
            _ => {}
        }
        self.log(node, "answer", || format!("{answer:?}"));
        self.send_answer(node, reply_to, Some(answer));
    }

    /// Without an `answer`, the coordinator learns that its connection was refused.
    fn send_answer(&mut self, node: usize, reply_to: ReplyTo, answer: Option<Answer>) {
        self.send(node, reply_to.node, move |world| {
            let input = coordinator::Input::Answered { from: id_of(node), ballot: reply_to.ballot, answer: answer.clone() };
            world.step_coordinator(reply_to.node, reply_to.incarnation, reply_to.term, input);
        });
    }

    /// Forwards a member's proposal to the leader, and sends the outcome back.
    fn forward_proposal(&mut self, node: usize, incarnation: u64, id: u64, command: Command) {
        if let Command::SetSync(change) = &command
            && change.mode == SyncMode::Degraded
            && self.has_control(Control::ReleaseBeforeCommit)
        {
            self.set_required_acks(node, 0);
        }
        self.log(node, "propose", || command.to_string());
        let replied = Rc::new(Cell::new(false));
        if let Some(leader) = self.nodes[node].leader_hint {
            let replied = Rc::clone(&replied);
            self.send(node, leader, move |world| {
                let Some(term) = world.nodes[leader].agent.as_ref().and_then(|agent| agent.leader_term) else { return };
                let replied = Rc::clone(&replied);
                let reply = move |world: &mut World, applied: Applied| {
                    world.send(leader, node, move |world| {
                        replied.set(true);
                        world.step_member(node, incarnation, Input::Proposed { id, applied: Some(applied.clone()) });
                    });
                };
                world.raft_propose(leader, term, command.clone(), Some(Box::new(reply)));
            });
        }
        self.schedule(PROPOSE_TIMEOUT, move |world| {
            if !replied.get() {
                world.step_member(node, incarnation, Input::Proposed { id, applied: None });
            }
        });
    }
}
