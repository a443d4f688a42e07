//! What a coordinator wants done.

use std::cell::Cell;
use std::rc::Rc;

use regent_core::coordinator::{Input, Output};
use regent_core::message::{Answer, Order};
use regent_core::state::Applied;

use super::{World, node_of};
use crate::clock::MS;
use crate::control::Control;
use crate::node::AnswerTo;

/// A proposal waits this long for its outcome.
const PROPOSE: u64 = 2000 * MS;

// === impl World ===

impl World {
    pub(super) fn coordinate(&mut self, node: usize, incarnation: u64, term: u64, output: Output) {
        match output {
            Output::Read { id } => self.read_index(node, incarnation, term, id),
            Output::Reply { token, reply } => self.reply(node, token, reply),
            Output::Send { to, order } => self.send_order(node, incarnation, term, node_of(to), order),
            Output::Propose { id, proposal } => {
                self.log(node, "propose", || proposal.to_string());
                // A leader that a majority has not answered for a moment takes nothing, and may stay the leader.
                if !self.calm && self.random.chance(3) {
                    self.after(1, move |world| {
                        world.coordinator_in(node, incarnation, term, Input::Proposed { id, applied: None })
                    });
                    return;
                }
                let told = Rc::new(Cell::new(false));
                let tell = Rc::clone(&told);
                let reply = move |world: &mut World, applied: Applied| {
                    tell.set(true);
                    if let Applied::Rejected(_) = &applied {
                        world.coverage.note("appointments refused");
                    }
                    world.coordinator_in(node, incarnation, term, Input::Proposed { id, applied: Some(applied) });
                };
                self.raft_propose(node, term, *proposal, Some(Box::new(reply)));
                self.after(PROPOSE, move |world| {
                    if !told.get() {
                        world.coordinator_in(node, incarnation, term, Input::Proposed { id, applied: None });
                    }
                });
            }
            Output::Transfer { to } => {
                let to = node_of(to);
                self.send(node, to, move |world| world.elect(to, true));
            }
            Output::Log(line) => {
                if line.contains("is cancelled") {
                    self.coverage.note("replacements called off");
                }
                self.log(node, "decides", || line);
            }
        }
    }

    fn send_order(&mut self, node: usize, incarnation: u64, term: u64, to: usize, order: Order) {
        let lifts = matches!(order, Order::Follow { .. } | Order::Promote { .. });
        let back = AnswerTo { node, incarnation, term, ballot: order.ballot(), lifts };
        self.log(node, "order", || format!("to m{}: {order:?}", to + 1));
        if self.is_off(Control::AnswerOfAnOlderFreeze)
            && let Order::Freeze { ballot, epoch, .. } = &order
            && let Some(mut frozen) = self.nodes[to].stale_answer.clone()
        {
            (frozen.ballot, frozen.epoch) = (*ballot, *epoch);
            let answer = Some(Answer::Frozen(Box::new(frozen)));
            let input = Input::Answered { from: super::id_of(to), ballot: *ballot, answer };
            self.after(MS, move |world| world.coordinator_in(node, incarnation, term, input));
            return;
        }
        self.send(node, to, move |world| world.take_order(to, back, order.clone()));
    }

    /// Asks everybody whether this term is still the newest; a majority that says so confirms the leader.
    fn read_index(&mut self, node: usize, incarnation: u64, term: u64, id: u64) {
        if self.is_off(Control::QuorumSkipped) || self.quorum() == 1 {
            self.after(MS, move |world| world.coordinator_in(node, incarnation, term, Input::ReadDone { id, ok: true }));
            return;
        }
        let quorum = self.quorum();
        let confirmed = Rc::new(Cell::new(1_usize));
        let told = Rc::new(Cell::new(false));
        for peer in (0..self.nodes.len()).filter(|peer| *peer != node) {
            let (confirmed, told) = (Rc::clone(&confirmed), Rc::clone(&told));
            let asked = Rc::new(Cell::new(false));
            self.send(node, peer, move |world| {
                if asked.replace(true) {
                    return;
                }
                let (confirmed, told) = (Rc::clone(&confirmed), Rc::clone(&told));
                world.confirm(peer, term, node, move |world| {
                    confirmed.set(confirmed.get() + 1);
                    if confirmed.get() >= quorum && !told.replace(true) {
                        world.coordinator_in(node, incarnation, term, Input::ReadDone { id, ok: true });
                    }
                });
            });
        }
        let timeout = self.raft.newest().settings.rpc_timeout_ms * MS;
        self.after(timeout, move |world| {
            if !told.replace(true) {
                world.coordinator_in(node, incarnation, term, Input::ReadDone { id, ok: false });
            }
        });
    }

    /// A peer confirms `term`, once it is awake, unless it has seen a newer one.
    fn confirm(&mut self, peer: usize, term: u64, leader: usize, tell: impl FnOnce(&mut World) + 'static) {
        let paused = self.nodes[peer].paused_until;
        if paused > self.now {
            self.after(paused - self.now, move |world| world.confirm(peer, term, leader, tell));
            return;
        }
        if self.nodes[peer].agent.is_none() || self.nodes[peer].term_seen > term {
            return;
        }
        self.nodes[peer].term_seen = term;
        let once = Cell::new(Some(tell));
        self.send(peer, leader, move |world| {
            if let Some(tell) = once.take() {
                tell(world);
            }
        });
    }
}
