//! An in-place restore or a major upgrade, driven by [`regent_core::restore`]. Each *swaps* the primary's data directory for
//! another one. A data *incarnation* is the generation number of such a directory.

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

/// The simulated time after which the restoring member gives up on becoming the primary.
const SWITCHOVER_DEADLINE: u64 = 40_000 * MS;

/// The operator's request, and the extra data directories of the restoring member.
#[derive(Default)]
pub(super) struct RestoreState {
    active_swap: Option<Swap>,
    /// The durable identifier of the swap, and the number of the agent process that created it.
    ticket: Option<(Ticket, u64)>,
    /// The number of operator requests that have not led to a swap yet.
    unfulfilled_requests: u64,
    backup: Option<Data>,
    /// Replaced data directories by incarnation, each with the identity that its server used in GTIDs.
    retained_data: BTreeMap<u64, (Data, u32)>,
    /// The writes that each incarnation must hold when it serves.
    expected_writes: BTreeMap<u64, BTreeSet<WriteId>>,
}

impl World {
    pub(crate) fn is_restoring(&self) -> bool {
        self.restores.active_swap.is_some() || self.raft.newest_state().restoring.is_some()
    }

    pub(super) fn schedule_restore(&mut self) {
        let node = self.random.index_below(self.options.database_count);
        self.restores.backup = Some(self.nodes[node].server.data.clone());
        let delay = self.random.in_range(0, 5000 * MS);
        self.schedule(delay, move |world| world.request_swap(node, false));
    }

    fn request_swap(&mut self, node: usize, undo: bool) {
        let member = id_of(node);
        if restore::obstacle(self.raft.newest_state(), member, &RestoreAction::Latest).is_none() {
            let upgrade_limit_s = (self.options.maintenance == Some(Maintenance::Upgrade) && !undo).then_some(30);
            self.restores.active_swap = Some(Swap { member, undo, upgrade_limit_s, description: "other data".to_owned() });
            self.restores.ticket = None;
            self.restores.unfulfilled_requests += 1;
            self.drive_swap();
        }
    }

    /// One step of the restoring agent, based on the replicated state that it has applied.
    fn drive_swap(&mut self) {
        let Some(swap) = self.restores.active_swap.clone() else { return };
        let node = node_of(swap.member);
        let next = if self.nodes[node].is_agent_running(self.now) { self.next_swap_action(&swap) } else { Next::Wait };
        match next {
            Next::Wait => {}
            Next::Propose(command) => {
                if let Some(leader) = self.nodes[node].leader_hint {
                    self.send(node, leader, move |world| world.raft_propose(leader, world.raft.term, (*command).clone(), None));
                }
            }
            outcome => return self.end_swap(&swap, &outcome),
        }
        self.schedule(250 * MS, Self::drive_swap);
    }

    fn next_swap_action(&mut self, swap: &Swap) -> Next {
        let node = &self.nodes[node_of(swap.member)];
        let (state, agent) = (Arc::clone(&self.raft.states[node.applied_index]), node.incarnation);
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
        self.restores.active_swap = None;
        self.coverage.hit(match outcome {
            Next::Done if swap.undo => "swaps rolled back",
            Next::Done => "swaps done",
            _ => "swaps cancelled",
        });
        if *outcome != Next::Done {
            self.restores.backup = None;
        } else if !swap.undo && self.random.chance(50) {
            let delay = self.random.in_range(0, 3000 * MS);
            self.schedule(delay, move |world| world.request_swap(node, true));
        }
    }

    /// Replaces the data directory of incarnation `current` with that of `target` and retains the old one, like the supervisor.
    pub(super) fn swap_data(&mut self, node: usize, (current, target): (u64, u64), is_new: bool) -> OpOutcome {
        self.stop_process(node);
        if self.nodes[node].server.data.incarnation == target {
            return OpOutcome::Done;
        }
        let next = self.restores.retained_data.remove(&target).or_else(|| self.prepared_data(node, target).filter(|_| is_new));
        let Some((data, origin)) = next else {
            return OpOutcome::Failed { reason: "nothing to take in".to_owned(), refused: true, diverged: false, unknown: false };
        };
        let server = &mut self.nodes[node].server;
        self.restores
            .retained_data
            .insert(current, (std::mem::replace(&mut server.data, data), std::mem::replace(&mut server.origin, origin)));
        // Crash at the worst moment: the member has not recorded the outcome, and the cluster may cancel the restore.
        if self.random.chance(20) {
            self.crash_agent(node);
            let delay = self.random.in_range(100, 4000) * MS;
            self.schedule(delay, move |world| world.start_agent(node));
            self.maybe_cancel_restore();
        }
        OpOutcome::Done
    }

    fn maybe_cancel_restore(&mut self) {
        let number = self.raft.newest_state().lives;
        if let Some(leader) = self.raft.leader.filter(|_| self.random.chance(50)) {
            self.raft_propose(leader, self.raft.term, regent_core::state::Command::EndRestore { number }, None);
        }
    }

    /// The restored backup, or the upgraded copy of the stopped data. Sometimes returns `None`, to simulate a failed restore or
    /// upgrade.
    fn prepared_data(&mut self, node: usize, incarnation: u64) -> Option<(Data, u32)> {
        let mut data = self.restores.backup.take().filter(|_| self.random.chance(90))?;
        let server = &self.nodes[node].server;
        if self.options.maintenance == Some(Maintenance::Restore) {
            self.restores.expected_writes.insert(incarnation, data.write_ids.clone());
        } else if !self.has_control(Control::UpgradeOfAStaleCopy) {
            data = server.data.clone();
        }
        // A restored MySQL server has a new UUID. MariaDB reuses its GTIDs.
        let origin = server.origin + if server.engine == EngineKind::Mysql { ORIGIN_STEP << 8 } else { 0 };
        Some((Data { incarnation, upstream: None, needs_recovery: false, synced_len: data.history.len(), ..data }, origin))
    }

    /// Checks a promotion that may have changed the data incarnation. An upgrade must keep every acknowledged write, and the
    /// replaced data directory must still have all its acknowledged writes, so that a rollback can recover them.
    pub(super) fn check_data_swap(&mut self, previous_incarnation: u64, node: usize) {
        let (current, epoch) = (self.raft.newest_state().life, self.raft.newest_state().epoch);
        if current == previous_incarnation {
            return;
        }
        match self.restores.unfulfilled_requests.checked_sub(1) {
            Some(left) => self.restores.unfulfilled_requests = left,
            None => self.checks.fail("one_swap_per_request", format!("nobody asked for the swap in {epoch}")),
        }
        if self.options.durability != Durability::Async {
            let retained = self
                .restores
                .retained_data
                .get(&previous_incarnation)
                .map(|(data, _)| data.write_ids.clone())
                .unwrap_or_default();
            self.checks.record("rollback_is_complete", self.checks.acked_writes.on_promotion(id_of(node), epoch, &retained));
        }
        let acked = self.checks.acked_writes.replace(BTreeSet::new());
        self.checks.acked_writes.replace(self.restores.expected_writes.get(&current).unwrap_or(&acked).clone());
        self.restores.expected_writes.insert(previous_incarnation, acked);
    }

    pub(super) fn check_served_data(&mut self, node: usize, epoch: Epoch) {
        let (state, actual) = (self.raft.newest_state(), self.nodes[node].server.data.incarnation);
        if state.epoch == epoch && state.life != actual {
            self.checks.fail("right_data", format!("{} serves incarnation {actual} in place of {}", id_of(node), state.life));
        }
    }
}
