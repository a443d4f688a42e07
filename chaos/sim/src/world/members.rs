//! What a member wants done.

use std::cell::Cell;
use std::rc::Rc;

use regent_core::member::{Input, Output, Record, Responder};
use regent_core::message::{Answer, Notice, NoticeKind, Order, Renew, RenewReply};
use regent_core::state::{Applied, Command, SyncMode};
use regent_core::{MemberId, coordinator, member};

use super::{World, id_of, node_of};
use crate::clock::MS;
use crate::control::Control;
use crate::node::AnswerTo;

/// A proposal waits this long for its outcome.
const PROPOSE: u64 = 2000 * MS;
/// The deadline of a probe of a silent primary.
const PROBE_PRIMARY: u64 = 800 * MS;
/// Attempts to tell the leader of the end of a server.
const NOTICE_ATTEMPTS: u32 = 10;

// === impl World ===

impl World {
    pub(super) fn act(&mut self, node: usize, incarnation: u64, output: Output) {
        match output {
            Output::Persist { seq, record } => self.persist(node, incarnation, seq, record),
            Output::Op { id, op } => self.run_op(node, incarnation, id, op),
            Output::SyncOp { id, op } => self.run_sync_op(node, incarnation, id, op),
            Output::Arm { epoch, deadline } => {
                let Some(nonce) = self.nodes[node].supervisor.map(|supervisor| supervisor.nonce) else { return };
                let delay = self.random.within(50, 1500);
                let Some(fence) = self.nodes[node].agent.as_ref().map(|agent| agent.member.fence()) else { return };
                self.after(delay, move |world| world.arm(node, incarnation, nonce, (epoch, deadline), fence));
            }
            Output::Suspend { epoch } => self.after(50, move |world| world.suspend_asked(node, epoch)),
            Output::Disarm { epoch } => {
                let delay = self.random.within(50, 1500);
                self.after(delay, move |world| world.disarm(node, epoch));
            }
            Output::Kill { reason } => {
                self.log(node, "kill", || reason.clone());
                let delay = self.random.within(300, 3000);
                self.after(delay, move |world| world.kill_asked(node, incarnation));
            }
            Output::ProbePrimary(primary) => self.probe_primary(node, incarnation, primary),
            Output::Renew(renew) => self.renew(node, incarnation, *renew),
            Output::Notice(notice) => {
                if let NoticeKind::Vacated { .. } = &notice.what {
                    self.checks.vacated.said(id_of(node), notice.epoch);
                }
                self.notice(node, incarnation, notice, NOTICE_ATTEMPTS);
            }
            Output::Answer { token, answer } => self.answer(node, token, answer),
            Output::Propose { id, proposal } => self.propose(node, incarnation, id, *proposal),
            // Its operations ask nobody.
            Output::Announce(_) | Output::Supersede => {}
            Output::Done => self.agent_done(node),
        }
    }

    fn probe_primary(&mut self, node: usize, incarnation: u64, primary: MemberId) {
        let host = &self.nodes[node_of(primary)];
        let (responder, took) = match self.network.connects(node, node_of(primary)) {
            true if host.server.answers(self.now) => (Responder::Server, MS),
            true if host.is_awake(self.now) => (Responder::Agent, PROBE_PRIMARY),
            _ => (Responder::Nobody, PROBE_PRIMARY),
        };
        self.after(took, move |world| world.member_in(node, incarnation, Input::PrimaryProbed { primary, responder }));
    }

    fn persist(&mut self, node: usize, incarnation: u64, seq: u64, record: Record) {
        let took = self.random.within(200, 3000) * self.nodes[node].disk_slow;
        let machine = &mut self.nodes[node];
        let done = machine.disk_busy_until.max(self.now) + took;
        machine.disk_busy_until = done;
        let is_unrecorded = self.options.control == Some(Control::SwapNotRecorded);
        let record = if is_unrecorded { Record { exchange: None, ..record } } else { record };
        machine.writing = Some(record.clone());
        let forgets = self.options.control == Some(Control::RecordForgotten);
        self.after(done - self.now, move |world| {
            if world.nodes[node].agent.as_ref().is_some_and(|agent| agent.incarnation == incarnation) {
                if !forgets {
                    world.nodes[node].record = record;
                }
                world.member_in(node, incarnation, Input::Persisted { seq });
            }
        });
    }

    fn renew(&mut self, node: usize, incarnation: u64, renew: Renew) {
        if renew.report.vacated.0 > 0 {
            self.checks.vacated.said(id_of(node), renew.report.vacated);
        }
        let machine = &mut self.nodes[node];
        let Some(agent) = &mut machine.agent else { return };
        agent.newest_request = renew.request;
        let leader = if agent.coordinator.is_some() { Some(node) } else { machine.leader_hint.filter(|hint| *hint != node) };
        let Some(leader) = leader else { return };
        self.send(node, leader, move |world| world.take_renew(leader, (node, incarnation), renew.clone()));
    }

    fn take_renew(&mut self, leader: usize, from: (usize, u64), renew: Renew) {
        let Some(agent) = &mut self.nodes[leader].agent else { return };
        let Some((term, _)) = &agent.coordinator else { return };
        let (term, incarnation) = (*term, agent.incarnation);
        agent.next_token += 1;
        let token = agent.next_token;
        agent.renewals.insert(token, from);
        let input = coordinator::Input::Renew { token, renew: Box::new(renew) };
        self.coordinator_in(leader, incarnation, term, input);
    }

    pub(super) fn reply(&mut self, leader: usize, token: u64, reply: RenewReply) {
        let Some(agent) = &mut self.nodes[leader].agent else { return };
        let Some((to, incarnation)) = agent.renewals.remove(&token) else { return };
        self.send(leader, to, move |world| {
            if world.is_off(Control::GrantMatchesAnyRequest) {
                world.misattribute(to, incarnation, reply.clone());
            } else {
                world.member_in(to, incarnation, Input::Renewed(reply.clone()));
            }
        });
    }

    /// Negative control: the answer comes late, and passes for one to the newest request.
    fn misattribute(&mut self, to: usize, incarnation: u64, mut reply: RenewReply) {
        let late = self.random.within(0, 800) * MS;
        self.after(late, move |world| {
            if let (RenewReply::Granted { request, .. }, Some(agent)) = (&mut reply, &world.nodes[to].agent) {
                *request = agent.newest_request;
            }
            world.member_in(to, incarnation, Input::Renewed(reply));
        });
    }

    fn notice(&mut self, node: usize, incarnation: u64, notice: Notice, attempts: u32) {
        let Some(agent) = self.nodes[node].agent.as_ref().filter(|agent| agent.incarnation == incarnation) else { return };
        let leader = if agent.coordinator.is_some() { Some(node) } else { self.nodes[node].leader_hint };
        let heard = Rc::new(Cell::new(false));
        if let Some(leader) = leader {
            let (heard, notice) = (Rc::clone(&heard), notice.clone());
            self.send(node, leader, move |world| {
                let Some(agent) = &world.nodes[leader].agent else { return };
                let Some((term, _)) = &agent.coordinator else { return };
                heard.set(true);
                let (term, incarnation) = (*term, agent.incarnation);
                world.coordinator_in(leader, incarnation, term, coordinator::Input::Notice(notice.clone()));
            });
        }
        if attempts > 1 {
            self.after(50 * MS, move |world| {
                if !heard.get() {
                    world.notice(node, incarnation, notice, attempts - 1);
                }
            });
        }
    }

    /// An order arrives at a member.
    pub(super) fn take_order(&mut self, node: usize, to: AnswerTo, mut order: Order) {
        let ignore = self.is_off(Control::BallotIgnored);
        let Some(agent) = &mut self.nodes[node].agent else { return };
        let newest = agent.member.record().ballot;
        if ignore
            && let Order::Freeze { ballot, .. } | Order::Follow { ballot, .. } | Order::Promote { ballot, .. } = &mut order
            && *ballot < newest
        {
            *ballot = newest;
        }
        agent.next_token += 1;
        let (token, incarnation) = (agent.next_token, agent.incarnation);
        agent.answers.insert(token, to);
        self.member_in(node, incarnation, member::Input::Order { token, order });
    }

    fn answer(&mut self, node: usize, token: u64, answer: Answer) {
        let Some(agent) = &mut self.nodes[node].agent else { return };
        let Some(to) = agent.answers.remove(&token) else { return };
        let me = id_of(node);
        match &answer {
            Answer::Frozen(frozen) => {
                self.checks.promises.answered(me, frozen.ballot, frozen.epoch);
                self.nodes[node].stale_answer = Some((**frozen).clone());
            }
            Answer::Vacated { epoch, .. } => self.checks.vacated.said(me, *epoch),
            Answer::Accepted if to.lifts => {
                let verdict = self.checks.promises.ordered(me, to.ballot);
                self.checks.judge("promise_kept", verdict);
            }
            _ => {}
        }
        self.log(node, "answer", || format!("{answer:?}"));
        self.send(node, to.node, move |world| {
            let input = coordinator::Input::Answered { from: me, ballot: to.ballot, answer: Some(answer.clone()) };
            world.coordinator_in(to.node, to.incarnation, to.term, input);
        });
    }

    /// A member's proposal travels to the leader, its outcome travels back.
    fn propose(&mut self, node: usize, incarnation: u64, id: u64, command: Command) {
        if let Command::SetSync(change) = &command
            && change.mode == SyncMode::Degraded
            && self.is_off(Control::ReleaseBeforeCommit)
        {
            self.set_rule(node, 0);
        }
        self.log(node, "propose", || command.to_string());
        let told = Rc::new(Cell::new(false));
        if let Some(leader) = self.nodes[node].leader_hint {
            let told = Rc::clone(&told);
            self.send(node, leader, move |world| {
                let Some(term) = world.nodes[leader].agent.as_ref().and_then(|agent| agent.leading) else { return };
                let told = Rc::clone(&told);
                let tell = move |world: &mut World, applied: Applied| {
                    world.send(leader, node, move |world| {
                        told.set(true);
                        world.member_in(node, incarnation, Input::Proposed { id, applied: Some(applied.clone()) });
                    });
                };
                world.raft_propose(leader, term, command.clone(), Some(Box::new(tell)));
            });
        }
        self.after(PROPOSE, move |world| {
            if !told.get() {
                world.member_in(node, incarnation, Input::Proposed { id, applied: None });
            }
        });
    }
}
