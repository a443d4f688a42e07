//! A restore in place or a major upgrade, driven by [`regent_core::restore`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use regent_core::backup::RestoreWish;
use regent_core::member::OpOutcome;
use regent_core::restore::{self, Next, Swap, Ticket};
use regent_core::settings::Durability;
use regent_core::{EngineKind, Epoch};

use super::operations::COPIED;
use super::{World, id_of, node_of};
use crate::clock::MS;
use crate::control::Control;
use crate::options::Maintenance;
use crate::server::{Data, WriteId};

/// The agent stops asking for a switchover at this time.
const GIVES_UP: u64 = 40_000 * MS;

/// The operator's request, and the directories beside the data of the restoring member.
#[derive(Default)]
pub(super) struct Restores {
    swap: Option<Swap>,
    /// With the start of the agent that drew it.
    ticket: Option<(Ticket, u64)>,
    /// Requests that have not led to a swap.
    requests: u64,
    backup: Option<Data>,
    /// Replaced data directories by incarnation, each with its server's GTID origin.
    kept: BTreeMap<u64, (Data, u32)>,
    /// The writes that each incarnation must hold when it serves.
    expected: BTreeMap<u64, BTreeSet<WriteId>>,
}

impl World {
    pub(crate) fn is_restoring(&self) -> bool {
        self.restores.swap.is_some() || self.raft.newest().restoring.is_some()
    }

    pub(super) fn plan_restore(&mut self) {
        let node = self.random.below(self.options.databases);
        self.restores.backup = Some(self.nodes[node].server.data.clone());
        let delay = self.random.within(0, 5000 * MS);
        self.after(delay, move |world| world.request_swap(node, false));
    }

    fn request_swap(&mut self, node: usize, undo: bool) {
        let member = id_of(node);
        if restore::obstacle(self.raft.newest(), member, &RestoreWish::Latest).is_none() {
            let upgrade_limit_s = (self.options.maintenance == Some(Maintenance::Upgrade) && !undo).then_some(30);
            self.restores.swap = Some(Swap { member, undo, upgrade_limit_s, description: "other data".to_owned() });
            self.restores.ticket = None;
            self.restores.requests += 1;
            self.drive_swap();
        }
    }

    /// One turn of the restoring agent, on the state that it has applied.
    fn drive_swap(&mut self) {
        let Some(swap) = self.restores.swap.clone() else { return };
        let node = node_of(swap.member);
        let next = if self.nodes[node].is_awake(self.now) { self.next_of(&swap) } else { Next::Wait };
        match next {
            Next::Wait => {}
            Next::Propose(command) => {
                if let Some(leader) = self.nodes[node].leader_hint {
                    self.send(node, leader, move |world| world.raft_propose(leader, world.raft.term, (*command).clone(), None));
                }
            }
            ended => return self.end_swap(&swap, &ended),
        }
        self.after(250 * MS, Self::drive_swap);
    }

    fn next_of(&mut self, swap: &Swap) -> Next {
        let node = &self.nodes[node_of(swap.member)];
        let (state, start) = (Arc::clone(&self.raft.states[node.applied]), node.incarnation);
        if let Some((ticket, _)) = self.restores.ticket.filter(|(_, by)| *by == start || !self.is_off(Control::TicketForgotten)) {
            return swap.advance(&state, ticket);
        }
        match (swap.become_primary(&state), swap.ticket(&state)) {
            (Next::Done, Some(ticket)) => {
                self.restores.ticket = Some((ticket, start));
                swap.advance(&state, ticket)
            }
            (Next::Done, None) => Next::Refused("nothing is kept".to_owned()),
            _ if self.now > GIVES_UP => Next::Refused("it has not become primary".to_owned()),
            (next, _) => next,
        }
    }

    fn end_swap(&mut self, swap: &Swap, outcome: &Next) {
        let node = node_of(swap.member);
        self.log(node, "restore", || format!("{outcome:?}"));
        self.restores.swap = None;
        self.coverage.note(match outcome {
            Next::Done if swap.undo => "swaps rolled back",
            Next::Done => "swaps done",
            _ => "swaps cancelled",
        });
        if *outcome != Next::Done {
            self.restores.backup = None;
        } else if !swap.undo && self.random.chance(50) {
            let delay = self.random.within(0, 3000 * MS);
            self.after(delay, move |world| world.request_swap(node, true));
        }
    }

    /// The supervisor's job: the data of incarnation `life` replace those of `now`, which are kept.
    pub(super) fn take_in(&mut self, node: usize, (now, life): (u64, u64), new: bool) -> OpOutcome {
        self.stop_process(node);
        if self.nodes[node].server.data.life == life {
            return OpOutcome::Done;
        }
        let next = self.restores.kept.remove(&life).or_else(|| self.prepared(node, life).filter(|_| new));
        let Some((data, origin)) = next else {
            return OpOutcome::Failed { reason: "nothing to take in".to_owned(), refused: true, diverged: false, unknown: false };
        };
        let server = &mut self.nodes[node].server;
        self.restores
            .kept
            .insert(now, (std::mem::replace(&mut server.data, data), std::mem::replace(&mut server.origin, origin)));
        // The worst moment: the member has not recorded the outcome, and the cluster may give up on it.
        if self.random.chance(20) {
            self.crash_agent(node);
            let delay = self.random.within(100, 4000) * MS;
            self.after(delay, move |world| world.start_agent(node));
            self.cancel_sometimes();
        }
        OpOutcome::Done
    }

    fn cancel_sometimes(&mut self) {
        let number = self.raft.newest().lives;
        if let Some(leader) = self.raft.leader.filter(|_| self.random.chance(50)) {
            self.raft_propose(leader, self.raft.term, regent_core::state::Command::EndRestore { number }, None);
        }
    }

    /// The restored backup, or the upgraded copy of the stopped data. Sometimes the preparation has failed.
    fn prepared(&mut self, node: usize, life: u64) -> Option<(Data, u32)> {
        let mut data = self.restores.backup.take().filter(|_| self.random.chance(90))?;
        let server = &self.nodes[node].server;
        if self.options.maintenance == Some(Maintenance::Restore) {
            self.restores.expected.insert(life, data.held.clone());
        } else if !self.is_off(Control::UpgradeOfAStaleCopy) {
            data = server.data.clone();
        }
        // A restored MySQL server has a new UUID. MariaDB reuses its GTIDs.
        let origin = server.origin + if server.engine == EngineKind::Mysql { COPIED << 8 } else { 0 };
        Some((Data { life, upstream: None, closed: false, synced: data.history.len(), ..data }, origin))
    }

    /// After a promotion that may have begun another incarnation. An upgrade must keep every write, and a rollback must return them.
    pub(super) fn judge_life(&mut self, before: u64, node: usize) {
        let (life, epoch) = (self.raft.newest().life, self.raft.newest().epoch);
        if life == before {
            return;
        }
        match self.restores.requests.checked_sub(1) {
            Some(left) => self.restores.requests = left,
            None => self.checks.fail("one_swap_per_request", format!("nobody asked for the swap in {epoch}")),
        }
        if self.options.durability != Durability::Async {
            let kept = self.restores.kept.get(&before).map(|(data, _)| data.held.clone()).unwrap_or_default();
            self.checks.judge("rollback_is_complete", self.checks.acked.appointed(id_of(node), epoch, &kept));
        }
        let acked = self.checks.acked.replace(BTreeSet::new());
        self.checks.acked.replace(self.restores.expected.get(&life).unwrap_or(&acked).clone());
        self.restores.expected.insert(before, acked);
    }

    pub(super) fn judge_served_data(&mut self, node: usize, epoch: Epoch) {
        let (state, has) = (self.raft.newest(), self.nodes[node].server.data.life);
        if state.epoch == epoch && state.life != has {
            self.checks.fail("right_data", format!("{} serves incarnation {has} in place of {}", id_of(node), state.life));
        }
    }
}
