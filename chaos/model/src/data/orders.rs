//! How members handle the failover coordinator's orders: freeze (stop receiving and report the position), follow and promote.
//! Each order has a ballot number, by which members reject outdated orders.

use super::state::{DataState, Orders, Server, bit};
use super::{DataModel, Steps};
use crate::explore::{Label, Step};
use crate::safeguard::Safeguard;

impl DataModel {
    pub(super) fn order_steps(&self, state: &DataState, member: usize, steps: &mut Steps) {
        for ballot in 1..=state.coordinator.ballot {
            let orders = state.orders[usize::from(ballot)];
            let older = ballot < state.members[member].record.ballot;
            if older && self.safeguards.has(Safeguard::OrdersCarryBallots) {
                continue;
            }
            self.freeze(state, member, ballot, orders, steps);
            self.follow(state, member, ballot, orders, steps);
            self.promote(state, member, ballot, orders, steps);
        }
        self.stop_receiving_late(state, member, steps);
    }

    /// The member makes the freeze durable and stops receiving. Only then does it reply with its history.
    fn freeze(&self, state: &DataState, member: usize, ballot: u8, orders: Orders, steps: &mut Steps) {
        let current = &state.members[member];
        let epoch = orders.freeze_epoch;
        let has_replied = state.coordinator.ballot == ballot && state.coordinator.replies[member].is_some();
        let is_target = usize::from(state.raft.primary) != member || state.raft.epoch != epoch;
        if epoch == 0 || epoch < current.record.newest_epoch || current.server == Server::Down || has_replied || !is_target {
            return;
        }
        let mut next = *state;
        let updated = &mut next.members[member];
        if current.server.lease_epoch().is_some_and(|lease_epoch| lease_epoch <= epoch) {
            fence(updated);
            steps.push(Step {
                label: Label::new("{m} is to freeze, was primary and fences itself", member, 0),
                fault: false,
                next,
            });
            return;
        }
        updated.record.ballot = updated.record.ballot.max(ballot);
        updated.record.frozen_epoch = epoch;
        if self.safeguards.has(Safeguard::StopThenReport) {
            updated.server = Server::Detached;
        }
        let counts = !current.lost_writes || is_epoch_unused(state) || !self.safeguards.has(Safeguard::RebootedNotCounted);
        if counts && state.coordinator.in_failover && state.coordinator.ballot == ballot {
            next.coordinator.replies[member] = Some(current.history);
        }
        steps.push(Step { label: Label::new("{m} freezes for epoch {n} and answers", member, epoch), fault: false, next });
    }

    /// Only if the safeguard `StopThenReport` is disabled: a frozen member stops receiving only some time after its reply.
    fn stop_receiving_late(&self, state: &DataState, member: usize, steps: &mut Steps) {
        let current = &state.members[member];
        let late = current.record.frozen_epoch > 0 && matches!(current.server, Server::Following { .. });
        if self.safeguards.has(Safeguard::StopThenReport) || !late {
            return;
        }
        let mut next = *state;
        next.members[member].server = Server::Detached;
        steps.push(Step { label: Label::new("{m} stops to receive, after its answer", member, 0), fault: false, next });
    }

    /// The member replicates from the primary that the order names. It acknowledges commits only if it knows that it is in the
    /// sync set (the synchronous replicas).
    fn follow(&self, state: &DataState, member: usize, ballot: u8, orders: Orders, steps: &mut Steps) {
        let current = &state.members[member];
        let (epoch, primary) = (orders.epoch, orders.primary);
        if epoch == 0 || usize::from(primary) == member || epoch < current.record.newest_epoch || current.server == Server::Down {
            return;
        }
        let mut next = *state;
        let updated = &mut next.members[member];
        updated.record.ballot = updated.record.ballot.max(ballot);
        updated.record.frozen_epoch = 0;
        updated.record.newest_epoch = epoch;
        if current.server.lease_epoch().is_some() {
            fence(updated);
            steps.push(Step { label: Label::new("{m} hears of epoch {n} and fences itself", member, epoch), fault: false, next });
            return;
        }
        if orders.sync_version > updated.sync_view.version {
            (updated.sync_view.version, updated.sync_view.in_set) = (orders.sync_version, orders.sync_set & bit(member) != 0);
        }
        let acknowledges = updated.sync_view.in_set || !self.safeguards.has(Safeguard::OnlySyncSetAcknowledges);
        updated.server = Server::Following { primary, acknowledges };
        updated.last_upstream = (!self.safeguards.has(Safeguard::ServersStartDetached)).then_some(primary);
        if next.members[member] != *current {
            steps.push(Step { label: Label::new("{m} follows the primary of epoch {n}", member, epoch), fault: false, next });
        }
    }

    /// Grants the lease to the selected primary. Only the newest coordinator grants a lease, and never during a failover.
    fn promote(&self, state: &DataState, member: usize, ballot: u8, orders: Orders, steps: &mut Steps) {
        let current = &state.members[member];
        let (epoch, raft) = (orders.epoch, &state.raft);
        let is_primary = usize::from(raft.primary) == member && raft.epoch == epoch;
        let granted = is_primary && !state.coordinator.in_failover;
        let frozen = current.record.frozen_epoch >= epoch;
        let applies =
            usize::from(orders.primary) == member && epoch >= current.record.newest_epoch && current.server != Server::Down;
        let vacated = epoch <= current.record.vacated_epoch;
        let behind = current.lost_writes
            && raft.min_position & !current.history != 0
            && self.safeguards.has(Safeguard::RecheckAfterReboot);
        if epoch == 0 || !granted || !applies || vacated || behind || frozen || current.server.lease_epoch().is_some() {
            return;
        }
        let mut next = *state;
        let updated = &mut next.members[member];
        updated.record.ballot = updated.record.ballot.max(ballot);
        (updated.record.frozen_epoch, updated.record.newest_epoch) = (0, epoch);
        updated.server = Server::LeaseGranted { epoch, commits_wait: orders.is_synchronous };
        steps.push(Step { label: Label::new("{m} gets the lease of epoch {n}", member, epoch), fault: false, next });
    }
}

/// Whether the current primary cannot have written anything in its epoch. Either it never learned of the epoch, or a reboot left
/// it behind `min_position`, which it must reach to be promoted. In both cases `min_position` includes every acknowledged write.
fn is_epoch_unused(state: &DataState) -> bool {
    let (raft, primary) = (&state.raft, &state.members[usize::from(state.raft.primary)]);
    primary.record.newest_epoch < raft.epoch || (primary.lost_writes && raft.min_position & !primary.history != 0)
}

/// Kills the server, and records that it must never write in its epoch again.
pub(super) fn fence(member: &mut super::state::Member) {
    member.record.vacated_epoch = member.record.vacated_epoch.max(member.server.lease_epoch().unwrap_or_default());
    member.server = Server::Down;
    (member.sync_step, member.excluded_replicas) = (super::state::SyncStep::Idle, 0);
}
