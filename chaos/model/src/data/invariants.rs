//! The invariants of the data model, and the state that is derived after each step.

use super::DataModel;
use super::state::{DataState, Server, bit};
use crate::safeguard::Safeguard;

/// The invariants by name, in the order in which they are checked.
const PREDICATES: [(&str, Predicate); 4] = [
    ("no_acknowledged_write_is_lost", no_acknowledged_write_is_lost),
    ("one_writer", one_writer),
    ("a_promise_is_kept", freeze_is_honored),
    ("only_the_set_can_acknowledge", only_sync_set_acknowledges),
];

/// The number of leading predicates whose violation clients can observe.
const CLIENT_VISIBLE_COUNT: usize = 2;

type Predicate = fn(&DataModel, &DataState) -> bool;

/// The name of the first violated predicate.
pub(super) fn first_violation(model: &DataModel, state: &DataState) -> Option<&'static str> {
    let count = if model.bounds.client_visible_only { CLIENT_VISIBLE_COUNT } else { PREDICATES.len() };
    PREDICATES[..count].iter().find(|(_, holds)| !holds(model, state)).map(|(name, _)| *name)
}

/// A writable server has every write that was acknowledged in its epoch or an older one.
fn no_acknowledged_write_is_lost(model: &DataModel, state: &DataState) -> bool {
    state.members[..model.bounds.database_count()].iter().all(|member| match member.server {
        Server::Writable { epoch, .. } => state.acked_up_to(epoch) & !member.history == 0,
        _ => true,
    })
}

/// At most one server could acknowledge a write that a client sends now.
fn one_writer(model: &DataModel, state: &DataState) -> bool {
    let databases = model.bounds.database_count();
    let can_ack = |member: &usize| match state.members[*member].server {
        Server::Writable { commits_wait: false, .. } => true,
        Server::Writable { commits_wait: true, .. } => state.gets_acks(*member),
        _ => false,
    };
    (0..databases).filter(can_ack).count() <= 1
}

/// A member that is frozen for a failover receives nothing, and is not writable in the failed epoch or an older one.
fn freeze_is_honored(model: &DataModel, state: &DataState) -> bool {
    state.members[..model.bounds.database_count()].iter().all(|member| match member.server {
        Server::Following { .. } => member.record.frozen_epoch == 0 || !model.safeguards.has(Safeguard::StopThenReport),
        Server::LeaseGranted { epoch, .. } | Server::Writable { epoch, .. } => member.record.frozen_epoch < epoch,
        Server::Down | Server::Detached => true,
    })
}

/// In `Sync` mode, only members of the sync set can acknowledge to the current primary.
fn only_sync_set_acknowledges(model: &DataModel, state: &DataState) -> bool {
    let raft = &state.raft;
    let primary = usize::from(raft.primary);
    let acks_outside_set = |member: &usize| raft.sync_set & bit(*member) == 0 && state.acknowledges(*member, primary);
    !state.is_serving() || !raft.is_synchronous || !(0..model.bounds.database_count()).any(|member| acks_outside_set(&member))
}

/// Whether the current primary is writable, or the exploration's bounds on epochs and failover attempts allow no further
/// failover. In `strict` mode a replica must also acknowledge, unless the bounds allow no further change.
pub(super) fn is_recovered(model: &DataModel, state: &DataState) -> bool {
    let raft = &state.raft;
    if model.bounds.strict && state.is_serving() && !state.coordinator.in_failover {
        let at_bound = raft.sync_version >= model.bounds.sync_versions || state.coordinator.ballot >= model.bounds.ballots;
        return state.gets_acks(usize::from(raft.primary)) || at_bound;
    }
    let at_bound = raft.epoch >= model.bounds.epochs || state.coordinator.ballot >= model.bounds.ballots;
    state.is_serving() || at_bound
}

impl DataModel {
    /// Acknowledges every write that can be acknowledged, and drops obsolete data to reduce the number of distinct states.
    pub(super) fn normalize(&self, state: &mut DataState) {
        let databases = self.bounds.database_count();
        for primary in 0..databases {
            let Server::Writable { epoch, commits_wait } = state.members[primary].server else { continue };
            let replicas = (0..databases).filter(|other| state.acknowledges(*other, primary));
            let confirmed = replicas.fold(0, |all, other| all | state.members[other].history);
            let acked = if commits_wait { confirmed } else { state.members[primary].history };
            for (_, acked_in) in state.ack_epochs.iter_mut().enumerate().filter(|(write, _)| acked & 1 << write != 0) {
                *acked_in = if *acked_in == 0 { epoch } else { epoch.min(*acked_in) };
            }
        }
        for member in 0..databases {
            let caught_up = state.raft.min_position & !state.members[member].history == 0
                || !self.safeguards.has(Safeguard::CatchUpAfterReboot);
            if state.raft.covered_members & bit(member) != 0 && caught_up {
                state.members[member].lost_writes = false;
                state.raft.covered_members &= !bit(member);
            }
        }
        for slot in &mut state.proposals {
            // Drop proposals for another epoch or an older sync set version. Raft would reject them, and the proposer would
            // retry.
            *slot = slot.filter(|change| change.epoch == state.raft.epoch && change.sync_version >= state.raft.sync_version);
        }
        if state.proposals[0] > state.proposals[1] {
            state.proposals.swap(0, 1);
        }
        if self.safeguards.has(Safeguard::OrdersCarryBallots) {
            let oldest = state.members[..databases].iter().map(|member| member.record.ballot).min().unwrap_or_default();
            for orders in &mut state.orders[..usize::from(oldest)] {
                *orders = super::state::Orders::default();
            }
        }
    }
}
