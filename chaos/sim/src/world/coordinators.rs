//! Carries out the outputs of the failover coordinator's state machine. An `incarnation` identifies one agent process.

use std::cell::Cell;
use std::rc::Rc;

use regent_core::coordinator::{Input, Output};
use regent_core::message::{Answer, Order};
use regent_core::state::Applied;

use super::{World, node_of};
use crate::clock::MS;
use crate::control::Control;
use crate::node::ReplyTo;

const PROPOSE_TIMEOUT: u64 = 2000 * MS;
const BROKEN_CONNECTION_TIMEOUT: u64 = 3000 * MS;

impl World {
    pub(super) fn on_coordinator_output(&mut self, node: usize, incarnation: u64, term: u64, output: Output) {
        match output {
            Output::Read { id } => self.read_index(node, incarnation, term, id),
            Output::Reply { token, reply } => self.send_renew_reply(node, token, reply),
            Output::Send { to, order } => self.send_order(node, incarnation, term, node_of(to), order),
            Output::Propose { id, proposal } => {
                self.log(node, "propose", || proposal.to_string());
                // Fail some proposals. This simulates a leader that briefly loses its majority but stays the leader.
                if !self.faults_off && self.random.chance(3) {
                    self.schedule(1, move |world| {
                        world.step_coordinator(node, incarnation, term, Input::Proposed { id, applied: None })
                    });
                    return;
                }
                let replied = Rc::new(Cell::new(false));
                let replied_flag = Rc::clone(&replied);
                let reply = move |world: &mut World, applied: Applied| {
                    replied_flag.set(true);
                    if let Applied::Rejected(_) = &applied {
                        world.coverage.hit("appointments refused");
                    }
                    world.step_coordinator(node, incarnation, term, Input::Proposed { id, applied: Some(applied) });
                };
                self.raft_propose(node, term, *proposal, Some(Box::new(reply)));
                self.schedule(PROPOSE_TIMEOUT, move |world| {
                    if !replied.get() {
                        world.step_coordinator(node, incarnation, term, Input::Proposed { id, applied: None });
                    }
                });
            }
            Output::Transfer { to } => {
                let to = node_of(to);
                self.send(node, to, move |world| world.start_election(to, true));
            }
            Output::Log(line) => {
                if line.contains("is cancelled") {
                    self.coverage.hit("replacements called off");
                }
                self.log(node, "decides", || line);
            }
        }
    }

    fn send_order(&mut self, node: usize, incarnation: u64, term: u64, to: usize, order: Order) {
        let unfreezes = matches!(order, Order::Follow { .. } | Order::Promote { .. });
        let reply_to = ReplyTo { node, incarnation, term, ballot: order.ballot(), unfreezes };
        self.log(node, "order", || format!("to m{}: {order:?}", to + 1));
        if self.has_control(Control::AnswerOfAnOlderFreeze)
            && let Order::Freeze { ballot, epoch, .. } = &order
            && let Some(mut frozen) = self.nodes[to].stale_reply.clone()
        {
            (frozen.ballot, frozen.epoch) = (*ballot, *epoch);
            let answer = Some(Answer::Frozen(Box::new(frozen)));
            let input = Input::Answered { from: super::id_of(to), ballot: *ballot, answer };
            self.schedule(MS, move |world| world.step_coordinator(node, incarnation, term, input));
            return;
        }
        let is_demotion = matches!(order, Order::Demote { .. });
        let delivered = Rc::new(Cell::new(false));
        let flag = Rc::clone(&delivered);
        self.send(node, to, move |world| {
            flag.set(flag.get() || world.nodes[to].agent.is_some());
            world.receive_order(to, reply_to, order.clone());
        });
        // Other orders are repeated anyway.
        if is_demotion {
            let fail_call = move |world: &mut World| {
                let input = Input::Answered { from: super::id_of(to), ballot: reply_to.ballot, answer: None };
                world.step_coordinator(node, incarnation, term, input);
            };
            self.schedule(BROKEN_CONNECTION_TIMEOUT, move |world| {
                if !delivered.get() {
                    fail_call(world);
                }
            });
            // The agent's call has this deadline, also if only the answer is lost. After an answer it changes nothing.
            let deadline = self.raft.newest_state().settings.slow_step_timeout();
            self.schedule(deadline.as_micros().try_into().unwrap_or(u64::MAX), fail_call);
        }
    }

    /// Asks all peers whether `term` is still the newest. A majority confirms the leader.
    fn read_index(&mut self, node: usize, incarnation: u64, term: u64, id: u64) {
        if self.has_control(Control::QuorumSkipped) || self.quorum_size(node) == 1 {
            self.schedule(MS, move |world| world.step_coordinator(node, incarnation, term, Input::ReadDone { id, ok: true }));
            return;
        }
        let quorum = self.quorum_size(node);
        let confirmed = Rc::new(Cell::new(1_usize));
        let replied = Rc::new(Cell::new(false));
        for peer in (0..self.nodes.len()).filter(|peer| *peer != node) {
            let (confirmed, replied) = (Rc::clone(&confirmed), Rc::clone(&replied));
            let delivered = Rc::new(Cell::new(false));
            self.send(node, peer, move |world| {
                if delivered.replace(true) {
                    return;
                }
                let (confirmed, replied) = (Rc::clone(&confirmed), Rc::clone(&replied));
                world.confirm_term(peer, term, node, move |world| {
                    confirmed.set(confirmed.get() + 1);
                    if confirmed.get() >= quorum && !replied.replace(true) {
                        world.step_coordinator(node, incarnation, term, Input::ReadDone { id, ok: true });
                    }
                });
            });
        }
        let settings = &self.raft.newest_state().settings;
        let timeout =
            if self.has_control(Control::LateRepliesDropped) { settings.election_min_ms() / 2 } else { settings.lease_ms } * MS;
        self.schedule(timeout, move |world| {
            if !replied.replace(true) {
                world.step_coordinator(node, incarnation, term, Input::ReadDone { id, ok: false });
            }
        });
    }

    /// The peer confirms `term` unless it has seen a newer term. A paused peer answers when it resumes.
    fn confirm_term(&mut self, peer: usize, term: u64, leader: usize, on_confirm: impl FnOnce(&mut World) + 'static) {
        let paused_until = self.nodes[peer].paused_until;
        if paused_until > self.now {
            self.schedule(paused_until - self.now, move |world| world.confirm_term(peer, term, leader, on_confirm));
            return;
        }
        if self.nodes[peer].agent.is_none() || self.nodes[peer].term_seen > term {
            return;
        }
        self.nodes[peer].term_seen = term;
        let once = Cell::new(Some(on_confirm));
        self.send(peer, leader, move |world| {
            if let Some(on_confirm) = once.take() {
                on_confirm(world);
            }
        });
    }
}
