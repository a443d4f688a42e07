//! A restore in place or a major upgrade, driven by [`regent_core::restore`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use regent_core::backup::RestoreAction;
use regent_core::member::OpOutcome;
use regent_core::restore::{self, Next, Swap, Ticket};
use regent_core::settings::Durability;
use regent_core::{EngineKind, Epoch};

use super::operations::ORIGIN_STEP;
use super::{World, id_of, node_of};
use crate::clock::MS;
use crate::control::Control;
use crate::options::Maintenance;
use crate::server::{Data, WriteId};

/// The agent stops asking for a switchover at this time.
const SWITCHOVER_DEADLINE: u64 = 40_000 * MS;

/// The operator's request, and the extra data directories of the restoring member.
#[derive(Default)]
pub(super) struct Restores {
    swap: Option<Swap>,
    /// The swap's ticket, and the agent incarnation that created it.
    ticket: Option<(Ticket, u64)>,
    /// Requests that have not led to a swap.
    requests: u64,
    backup: Option<Data>,
    /// Replaced data directories by incarnation, each with its server's GTID origin.
    retained: BTreeMap<u64, (Data, u32)>,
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
        if restore::obstacle(self.raft.newest(), member, &RestoreAction::Latest).is_none() {
            let upgrade_limit_s = (self.options.maintenance == Some(Maintenance::Upgrade) && !undo).then_some(30);
            self.restores.swap = Some(Swap { member, undo, upgrade_limit_s, description: "other data".to_owned() });
            self.restores.ticket = None;
            self.restores.requests += 1;
            self.drive_swap();
        }
    }

    /// One step of the restoring agent, based on the replicated state that it has applied.
    fn drive_swap(&mut self) {
        let Some(swap) = self.restores.swap.clone() else { return };
        let node = node_of(swap.member);
        let next = if self.nodes[node].is_awake(self.now) { self.next_action(&swap) } else { Next::Wait };
        match next {
            Next::Wait => {}
            Next::Propose(command) => {
                if let Some(leader) = self.nodes[node].leader_hint {
                    self.send(node, leader, move |world| world.raft_propose(leader, world.raft.term, (*command).clone(), None));
                }
            }
            outcome => return self.end_swap(&swap, &outcome),
        }
        self.after(250 * MS, Self::drive_swap);
    }

    fn next_action(&mut self, swap: &Swap) -> Next {
        let node = &self.nodes[node_of(swap.member)];
        let (state, agent) = (Arc::clone(&self.raft.states[node.applied]), node.incarnation);
        if let Some((ticket, _)) =
            self.restores.ticket.filter(|(_, creator)| *creator == agent || !self.has_control(Control::TicketForgotten))
        {
            return swap.advance(&state, ticket);
        }
        match (swap.become_primary(&state), swap.ticket(&state)) {
            (Next::Done, Some(ticket)) => {
                self.restores.ticket = Some((ticket, agent));
                swap.advance(&state, ticket)
            }
            (Next::Done, None) => Next::Refused("nothing is kept".to_owned()),
            _ if self.now > SWITCHOVER_DEADLINE => Next::Refused("it has not become primary".to_owned()),
            (next, _) => next,
        }
    }

    fn end_swap(&mut self, swap: &Swap, outcome: &Next) {
        let node = node_of(swap.member);
        self.log(node, "restore", || format!("{outcome:?}"));
        self.restores.swap = None;
        self.coverage.hit(match outcome {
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

    /// The supervisor's job: replaces the data of incarnation `current` with those of `target`, and retains the old data.
    pub(super) fn swap_data(&mut self, node: usize, (current, target): (u64, u64), is_new: bool) -> OpOutcome {
        self.stop_process(node);
        if self.nodes[node].server.data.incarnation == target {
            return OpOutcome::Done;
        }
        let next = self.restores.retained.remove(&target).or_else(|| self.prepared_data(node, target).filter(|_| is_new));
        let Some((data, origin)) = next else {
            return OpOutcome::Failed { reason: "nothing to take in".to_owned(), refused: true, diverged: false, unknown: false };
        };
        let server = &mut self.nodes[node].server;
        self.restores
            .retained
            .insert(current, (std::mem::replace(&mut server.data, data), std::mem::replace(&mut server.origin, origin)));
        // Crash at the worst moment: the member has not recorded the outcome, and the cluster may cancel the restore.
        if self.random.chance(20) {
            self.crash_agent(node);
            let delay = self.random.within(100, 4000) * MS;
            self.after(delay, move |world| world.start_agent(node));
            self.maybe_cancel_restore();
        }
        OpOutcome::Done
    }

    fn maybe_cancel_restore(&mut self) {
        let number = self.raft.newest().lives;
        if let Some(leader) = self.raft.leader.filter(|_| self.random.chance(50)) {
            self.raft_propose(leader, self.raft.term, regent_core::state::Command::EndRestore { number }, None);
        }
    }

    /// The restored backup, or the upgraded copy of the stopped data. Sometimes the preparation has failed.
    fn prepared_data(&mut self, node: usize, incarnation: u64) -> Option<(Data, u32)> {
        let mut data = self.restores.backup.take().filter(|_| self.random.chance(90))?;
        let server = &self.nodes[node].server;
        if self.options.maintenance == Some(Maintenance::Restore) {
            self.restores.expected.insert(incarnation, data.write_ids.clone());
        } else if !self.has_control(Control::UpgradeOfAStaleCopy) {
            data = server.data.clone();
        }
        // A restored MySQL server has a new UUID. MariaDB reuses its GTIDs.
        let origin = server.origin + if server.engine == EngineKind::Mysql { ORIGIN_STEP << 8 } else { 0 };
        Some((Data { incarnation, upstream: None, needs_recovery: false, synced: data.history.len(), ..data }, origin))
    }

    /// Checks a promotion that may have changed the data incarnation. An upgrade must keep every write, and a rollback must
    /// restore them.
    pub(super) fn check_incarnation(&mut self, before: u64, node: usize) {
        let (current, epoch) = (self.raft.newest().life, self.raft.newest().epoch);
        if current == before {
            return;
        }
        match self.restores.requests.checked_sub(1) {
            Some(left) => self.restores.requests = left,
            None => self.checks.fail("one_swap_per_request", format!("nobody asked for the swap in {epoch}")),
        }
        if self.options.durability != Durability::Async {
            let retained = self.restores.retained.get(&before).map(|(data, _)| data.write_ids.clone()).unwrap_or_default();
            self.checks.record("rollback_is_complete", self.checks.acked.on_promotion(id_of(node), epoch, &retained));
        }
        let acked = self.checks.acked.replace(BTreeSet::new());
        self.checks.acked.replace(self.restores.expected.get(&current).unwrap_or(&acked).clone());
        self.restores.expected.insert(before, acked);
    }

    pub(super) fn check_served_data(&mut self, node: usize, epoch: Epoch) {
        let (state, actual) = (self.raft.newest(), self.nodes[node].server.data.incarnation);
        if state.epoch == epoch && state.life != actual {
            self.checks.fail("right_data", format!("{} serves incarnation {actual} in place of {}", id_of(node), state.life));
        }
    }
}
