//! Actions that need no command from the coordinator: replication, rewind, reclone, crash and start.

use super::state::{Condition, DataState, DurableRecord, Server, SyncStep, SyncView, bit, common_prefix, is_prefix};
use super::{DataModel, Steps, orders};
use crate::explore::{Label, Step};
use crate::safeguard::Safeguard;

impl DataModel {
    pub(super) fn replica_steps(&self, state: &DataState, member: usize, steps: &mut Steps) {
        self.receive(state, member, steps);
        self.learn_sync_set(state, member, steps);
        self.rewind(state, member, steps);
        self.reclone(state, member, steps);
        self.start_server(state, member, steps);
        self.crash_server(state, member, steps);
        self.crash_agent(state, member, steps);
        self.lose_power(state, member, steps);
        lose_lease(state, member, steps);
    }

    /// The replica durably receives the next write from its upstream.
    fn receive(&self, state: &DataState, member: usize, steps: &mut Steps) {
        let current = &state.members[member];
        let Server::Following { primary, .. } = current.server else { return };
        let missing = state.members[usize::from(primary)].history & !current.history;
        if missing == 0 || !state.is_attached(member, usize::from(primary)) {
            return;
        }
        let mut next = *state;
        next.members[member].history |= 1 << missing.trailing_zeros();
        let number = missing.trailing_zeros() as u8 + 1;
        steps.push(Step { label: Label::new("{m} receives write {n}", member, number), fault: false, next });
    }

    /// The replica learns the newest sync set of the epoch that it follows, and configures its receiver to match.
    fn learn_sync_set(&self, state: &DataState, member: usize, steps: &mut Steps) {
        let (current, raft) = (&state.members[member], &state.raft);
        let Server::Following { primary, .. } = current.server else { return };
        if current.record.newest_epoch != raft.epoch {
            return;
        }
        let mut next = *state;
        let in_set = raft.sync_set & bit(member) != 0;
        next.members[member].sync_view = SyncView { version: raft.sync_version, in_set };
        let acknowledges = in_set || !self.safeguards.has(Safeguard::OnlySyncSetAcknowledges);
        next.members[member].server = Server::Following { primary, acknowledges };
        if next != *state {
            steps.push(Step {
                label: Label::new("{m} sees the sync set of version {n}", member, raft.sync_version),
                fault: false,
                next,
            });
        }
    }

    /// Discards the writes that the newest primary lacks. They were never acknowledged to a client.
    fn rewind(&self, state: &DataState, member: usize, steps: &mut Steps) {
        let current = &state.members[member];
        let Some(primary) = serving_primary(state, member) else { return };
        let upstream = state.members[primary].history;
        if is_prefix(current.history, upstream) {
            return;
        }
        let mut next = *state;
        next.members[member].history = common_prefix(current.history, upstream);
        next.members[member].flushed_writes &= next.members[member].history;
        steps.push(Step { label: Label::new("{m} is rewound to what {o} has", member, primary as u8), fault: false, next });
    }

    /// Discards all of the member's data, which is the first step of a reclone. That is forbidden while the member is frozen (has
    /// reported its position for a failover) or may be in the sync set (the synchronous replicas).
    fn reclone(&self, state: &DataState, member: usize, steps: &mut Steps) {
        let current = &state.members[member];
        let may_discard = !current.sync_view.in_set || !self.safeguards.has(Safeguard::SyncReplicaKeepsData);
        let is_frozen = current.record.frozen_epoch > 0;
        let as_frozen = is_frozen && !self.safeguards.has(Safeguard::FrozenKeepsData);
        let as_replica = serving_primary(state, member).is_some() && !is_frozen && may_discard;
        if state.crashes >= self.bounds.crashes
            || current.history == 0
            || !(as_frozen || as_replica)
            || current.server.lease_epoch().is_some()
        {
            return;
        }
        let mut next = *state;
        next.crashes += 1;
        (next.members[member].history, next.members[member].flushed_writes) = (0, 0);
        steps.push(Step { label: Label::new("{m} discards its data for a copy", member, 0), fault: true, next });
    }

    /// Starts a stopped server. Every server starts read-only and detached from replication.
    fn start_server(&self, state: &DataState, member: usize, steps: &mut Steps) {
        let current = &state.members[member];
        if current.server != Server::Down || current.condition == Condition::Lost {
            return;
        }
        let mut next = *state;
        let upstream = current.last_upstream.filter(|_| !self.safeguards.has(Safeguard::ServersStartDetached));
        next.members[member].server =
            upstream.map_or(Server::Detached, |primary| Server::Following { primary, acknowledges: true });
        steps.push(Step { label: Label::new("the server of {m} starts", member, 0), fault: false, next });
    }

    /// Crashes the server. The writes that it has received survive. A primary never writes in its epoch again.
    fn crash_server(&self, state: &DataState, member: usize, steps: &mut Steps) {
        if state.crashes >= self.bounds.crashes || state.members[member].server == Server::Down {
            return;
        }
        let mut next = *state;
        next.crashes += 1;
        orders::fence(&mut next.members[member]);
        if !self.safeguards.has(Safeguard::ReceivedIsDurable) {
            let history = &mut next.members[member].history;
            *history &= history.checked_ilog2().map_or(0, |newest| !(1 << newest));
        }
        steps.push(Step { label: Label::new("the server of {m} crashes", member, 0), fault: true, next });
    }

    /// Cuts the machine's power. The server loses any number of its newest writes that are not on disk yet. After the reboot, the
    /// agent knows that writes may be missing.
    fn lose_power(&self, state: &DataState, member: usize, steps: &mut Steps) {
        let current = &state.members[member];
        if !self.bounds.memory_acks || state.crashes >= self.bounds.crashes || current.flushed_writes == current.history {
            return;
        }
        let kept = (0..8).map(|writes| current.history & ((1_u8 << writes) - 1) | current.flushed_writes);
        let mut kept: Vec<u8> = kept.filter(|kept| *kept != current.history && is_prefix(*kept, current.history)).collect();
        kept.dedup();
        for kept in kept {
            let mut next = *state;
            next.crashes += 1;
            orders::fence(&mut next.members[member]);
            next.members[member].history = kept;
            report_loss(&mut next, member);
            steps.push(Step { label: Label::new("the machine of {m} loses its memory", member, 0), fault: true, next });
        }
    }

    /// The agent restarts from its durable record. The server keeps running unchanged.
    fn crash_agent(&self, state: &DataState, member: usize, steps: &mut Steps) {
        if state.crashes >= self.bounds.crashes {
            return;
        }
        let mut next = *state;
        next.crashes += 1;
        let updated = &mut next.members[member];
        if matches!(updated.server, Server::Writable { .. }) {
            updated.sync_step = SyncStep::AgentRestarted;
            for change in next.proposals.iter_mut().flatten().filter(|change| usize::from(change.proposer) == member) {
                change.proposer_waits = false;
            }
        }
        if !self.safeguards.has(Safeguard::FreezeIsDurable) {
            updated.record = DurableRecord { ballot: 0, frozen_epoch: 0, ..updated.record };
        }
        if !self.safeguards.has(Safeguard::NewestEpochIsDurable) {
            updated.record.newest_epoch = 0;
        }
        if !self.safeguards.has(Safeguard::SyncViewIsMonotonic) {
            updated.sync_view = SyncView::default();
        }
        let unchanged = DataState { crashes: state.crashes, ..next } == *state;
        if !unchanged {
            steps.push(Step { label: Label::new("the agent of {m} crashes and starts anew", member, 0), fault: true, next });
        }
    }
}

/// No position that was read before now covers the loss.
pub(super) fn report_loss(state: &mut DataState, member: usize) {
    state.members[member].lost_writes = true;
    for change in state.proposals.iter_mut().flatten() {
        change.covered_members &= !bit(member);
    }
    state.raft.covered_members &= !bit(member);
}

/// The upstream of `member`, if it is writable in the newest epoch that `member` knows.
pub(super) fn serving_primary(state: &DataState, member: usize) -> Option<usize> {
    let current = &state.members[member];
    let Server::Following { primary, .. } = current.server else { return None };
    let is_serving = matches!(state.members[usize::from(primary)].server, Server::Writable { epoch, .. } if epoch == current.record.newest_epoch);
    is_serving.then_some(usize::from(primary))
}

/// The lease expires without renewal, and the supervisor kills the server.
fn lose_lease(state: &DataState, member: usize, steps: &mut Steps) {
    let Some(epoch) = state.members[member].server.lease_epoch() else { return };
    if state.coordinator.in_failover || state.raft.epoch > epoch {
        let mut next = *state;
        orders::fence(&mut next.members[member]);
        steps.push(Step { label: Label::new("the lease of {m} ends", member, 0), fault: false, next });
    }
}
