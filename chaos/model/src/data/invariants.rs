//! The invariants of the data model, and the state that is derived after each step.

use super::DataModel;
use super::state::{Data, Server, bit};
use crate::safeguard::Safeguard;

/// Checked in this order.
const PREDICATES: [(&str, Predicate); 4] = [
    ("no_acknowledged_write_is_lost", no_acknowledged_write_is_lost),
    ("one_writer", one_writer),
    ("a_promise_is_kept", a_promise_is_kept),
    ("only_the_set_can_acknowledge", only_the_set_can_acknowledge),
];

/// The number of leading predicates whose violation clients can observe.
const CLIENT_VISIBLE: usize = 2;

type Predicate = fn(&DataModel, &Data) -> bool;

/// The name of the first violated predicate.
pub(super) fn violated(model: &DataModel, state: &Data) -> Option<&'static str> {
    let count = if model.bounds.visible { CLIENT_VISIBLE } else { PREDICATES.len() };
    PREDICATES[..count].iter().find(|(_, holds)| !holds(model, state)).map(|(name, _)| *name)
}

/// A writable server has every write that was acknowledged in its epoch or an older one.
fn no_acknowledged_write_is_lost(model: &DataModel, state: &Data) -> bool {
    state.members[..model.bounds.databases()].iter().all(|member| match member.server {
        Server::Writable { epoch, .. } => state.acked_up_to(epoch) & !member.history == 0,
        _ => true,
    })
}

/// At most one server could acknowledge a write that a client sends now.
fn one_writer(model: &DataModel, state: &Data) -> bool {
    let databases = model.bounds.databases();
    let can_ack = |member: &usize| match state.members[*member].server {
        Server::Writable { waits: false, .. } => true,
        Server::Writable { waits: true, .. } => (0..databases).any(|other| state.acknowledges(other, *member)),
        _ => false,
    };
    (0..databases).filter(can_ack).count() <= 1
}

/// A frozen member receives nothing and is not writable in any epoch up to the frozen one.
fn a_promise_is_kept(model: &DataModel, state: &Data) -> bool {
    state.members[..model.bounds.databases()].iter().all(|member| match member.server {
        Server::Following { .. } => member.record.frozen == 0 || !model.safeguards.has(Safeguard::StopThenReport),
        Server::Granted { epoch, .. } | Server::Writable { epoch, .. } => member.record.frozen < epoch,
        Server::Down | Server::Detached => true,
    })
}

/// In `Sync` mode, only members of the sync set can acknowledge to the current primary.
fn only_the_set_can_acknowledge(model: &DataModel, state: &Data) -> bool {
    let raft = &state.raft;
    let primary = usize::from(raft.primary);
    let is_serving = matches!(state.members[primary].server, Server::Writable { epoch, .. } if epoch == raft.epoch);
    let acks_outside_set = |member: &usize| raft.set & bit(*member) == 0 && state.acknowledges(*member, primary);
    !is_serving || !raft.sync || !(0..model.bounds.databases()).any(|member| acks_outside_set(&member))
}

/// Whether the current primary is writable, or the epoch or ballot bound is reached.
pub(super) fn is_recovered(model: &DataModel, state: &Data) -> bool {
    let raft = &state.raft;
    let primary = &state.members[usize::from(raft.primary)];
    let is_serving = matches!(primary.server, Server::Writable { epoch, .. } if epoch == raft.epoch);
    let at_bound = raft.epoch >= model.bounds.epochs || state.coordinator.ballot >= model.bounds.ballots;
    is_serving || at_bound
}

impl DataModel {
    /// Acknowledges every write that can be acknowledged, and drops obsolete data to reduce the number of distinct states.
    pub(super) fn normalize(&self, state: &mut Data) {
        let databases = self.bounds.databases();
        for primary in 0..databases {
            let Server::Writable { epoch, waits } = state.members[primary].server else { continue };
            let replicas = (0..databases).filter(|other| state.acknowledges(*other, primary));
            let confirmed = replicas.fold(0, |all, other| all | state.members[other].history);
            let acked = if waits { confirmed } else { state.members[primary].history };
            for (_, acked_in) in state.acked_in.iter_mut().enumerate().filter(|(write, _)| acked & 1 << write != 0) {
                *acked_in = if *acked_in == 0 { epoch } else { epoch.min(*acked_in) };
            }
        }
        for member in 0..databases {
            let caught_up =
                state.raft.min_position & !state.members[member].history == 0 || !self.safeguards.has(Safeguard::CaughtUpFirst);
            if state.raft.covered & bit(member) != 0 && caught_up {
                state.members[member].lost_writes = false;
                state.raft.covered &= !bit(member);
            }
        }
        for slot in &mut state.proposals {
            // The compare-and-swap would reject an outdated proposal, and its proposer retries.
            *slot = slot.filter(|change| change.epoch == state.raft.epoch && change.version >= state.raft.version);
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
