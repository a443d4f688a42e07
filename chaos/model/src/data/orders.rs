//! How members handle the coordinator's orders: freeze, follow and promote.

use super::state::{Data, Orders, Server, bit};
use super::{DataModel, Steps};
use crate::explore::{Label, Step};
use crate::safeguard::Safeguard;

impl DataModel {
    pub(super) fn order_steps(&self, state: &Data, member: usize, steps: &mut Steps) {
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
        self.stop_receiving(state, member, steps);
    }

    /// The member makes the freeze durable and stops receiving. Only then does it reply with its history.
    fn freeze(&self, state: &Data, member: usize, ballot: u8, orders: Orders, steps: &mut Steps) {
        let current = &state.members[member];
        let epoch = orders.freeze;
        let has_replied = state.coordinator.ballot == ballot && state.coordinator.replies[member].is_some();
        let is_target = usize::from(state.raft.primary) != member || state.raft.epoch != epoch;
        if epoch == 0 || epoch < current.record.newest || current.server == Server::Down || has_replied || !is_target {
            return;
        }
        let mut next = *state;
        let updated = &mut next.members[member];
        if current.server.lease_epoch().is_some_and(|live| live <= epoch) {
            fence(updated);
            steps.push(Step {
                label: Label::new("{m} is to freeze, was primary and fences itself", member, 0),
                fault: false,
                next,
            });
            return;
        }
        updated.record.ballot = updated.record.ballot.max(ballot);
        updated.record.frozen = epoch;
        if self.safeguards.has(Safeguard::StopThenReport) {
            updated.server = Server::Detached;
        }
        let counts = !current.lost_writes || is_epoch_unused(state) || !self.safeguards.has(Safeguard::RebootedNotCounted);
        if counts && state.coordinator.in_failover && state.coordinator.ballot == ballot {
            next.coordinator.replies[member] = Some(current.history);
        }
        steps.push(Step { label: Label::new("{m} freezes for epoch {n} and answers", member, epoch), fault: false, next });
    }

    /// Without the safeguard, the receiver stops some time after the reply.
    fn stop_receiving(&self, state: &Data, member: usize, steps: &mut Steps) {
        let current = &state.members[member];
        let late = current.record.frozen > 0 && matches!(current.server, Server::Following { .. });
        if self.safeguards.has(Safeguard::StopThenReport) || !late {
            return;
        }
        let mut next = *state;
        next.members[member].server = Server::Detached;
        steps.push(Step { label: Label::new("{m} stops to receive, after its answer", member, 0), fault: false, next });
    }

    /// The member follows the newest primary by address. It acknowledges if it is in the newest sync set that it knows.
    fn follow(&self, state: &Data, member: usize, ballot: u8, orders: Orders, steps: &mut Steps) {
        let current = &state.members[member];
        let (epoch, primary) = (orders.epoch, orders.primary);
        if epoch == 0 || usize::from(primary) == member || epoch < current.record.newest || current.server == Server::Down {
            return;
        }
        let mut next = *state;
        let updated = &mut next.members[member];
        updated.record.ballot = updated.record.ballot.max(ballot);
        updated.record.frozen = 0;
        updated.record.newest = epoch;
        if current.server.lease_epoch().is_some() {
            fence(updated);
            steps.push(Step { label: Label::new("{m} hears of epoch {n} and fences itself", member, epoch), fault: false, next });
            return;
        }
        if orders.version > updated.view.version {
            (updated.view.version, updated.view.in_set) = (orders.version, orders.set & bit(member) != 0);
        }
        let acknowledges = updated.view.in_set || !self.safeguards.has(Safeguard::OnlyTheSetAcknowledges);
        updated.server = Server::Following { primary, acknowledges };
        updated.last_upstream = (!self.safeguards.has(Safeguard::ServersStartDetached)).then_some(primary);
        if next.members[member] != *current {
            steps.push(Step { label: Label::new("{m} follows the primary of epoch {n}", member, epoch), fault: false, next });
        }
    }

    /// The order to promote carries a lease. Only the newest coordinator grants one, and never during a failover.
    fn promote(&self, state: &Data, member: usize, ballot: u8, orders: Orders, steps: &mut Steps) {
        let current = &state.members[member];
        let (epoch, raft) = (orders.epoch, &state.raft);
        let is_primary = usize::from(raft.primary) == member && raft.epoch == epoch;
        let granted = is_primary && !state.coordinator.in_failover;
        let frozen = current.record.frozen >= epoch;
        let applies = usize::from(orders.primary) == member && epoch >= current.record.newest && current.server != Server::Down;
        let vacated = epoch <= current.record.vacated;
        let behind = current.lost_writes
            && raft.min_position & !current.history != 0
            && self.safeguards.has(Safeguard::RecheckAfterReboot);
        if epoch == 0 || !granted || !applies || vacated || behind || frozen || current.server.lease_epoch().is_some() {
            return;
        }
        let mut next = *state;
        let updated = &mut next.members[member];
        updated.record.ballot = updated.record.ballot.max(ballot);
        (updated.record.frozen, updated.record.newest) = (0, epoch);
        updated.server = Server::Granted { epoch, waits: orders.sync };
        steps.push(Step { label: Label::new("{m} gets the lease of epoch {n}", member, epoch), fault: false, next });
    }
}

/// Whether the current primary has written nothing in its epoch, because it never learned of the epoch or lacks the minimum
/// promotion position. That position then covers every acknowledged write.
fn is_epoch_unused(state: &Data) -> bool {
    let (raft, primary) = (&state.raft, &state.members[usize::from(state.raft.primary)]);
    primary.record.newest < raft.epoch || (primary.lost_writes && raft.min_position & !primary.history != 0)
}

/// Kills the server and permanently vacates its epoch.
pub(super) fn fence(member: &mut super::state::Member) {
    member.record.vacated = member.record.vacated.max(member.server.lease_epoch().unwrap_or_default());
    member.server = Server::Down;
    (member.step, member.excluded) = (super::state::SyncStep::Idle, 0);
}
