//! Recovery from quorum loss: one member, which may have missed failovers, continues alone.

use std::sync::Arc;

use regent_core::quorum_loss;
use regent_core::state::{Command, Phase, QUORUM_LOSS_GAP};

use super::{World, id_of};
use crate::clock::MS;
use crate::control::Control;

impl World {
    pub(super) fn is_permanently_lost(&self, node: usize) -> bool {
        self.survivor.is_some_and(|survivor| survivor != node)
    }

    pub(super) fn schedule_quorum_loss(&mut self) {
        let (node, delay) = (self.random.index_below(self.options.database_count), self.random.in_range(0, 8000 * MS));
        self.schedule(delay, move |world| {
            if !world.nodes[node].record.has_data {
                return;
            }
            let others: Vec<usize> = (0..world.nodes.len()).filter(|other| *other != node).collect();
            let reachable = |other: &&usize| world.nodes[**other].agent.is_some() && world.network.is_connected(node, **other);
            // Simulate an operator who requests the recovery while other members still run. The operator stops the servers of
            // reachable members only if Regent refuses the request. Unreachable members are always stopped, as the recovery
            // procedure requires.
            let reachable: Vec<usize> = others.iter().filter(reachable).copied().collect();
            let is_refused = quorum_loss::check_unreachable(reachable.iter().copied().map(id_of)).is_err()
                && !world.has_control(Control::ReachableMembersIgnored);
            for other in others {
                world.crash_agent(other);
                if is_refused || !reachable.contains(&other) {
                    world.crash_supervisor(other);
                }
            }
            world.recover_quorum(node);
        });
    }

    fn recover_quorum(&mut self, node: usize) {
        if self.nodes[node].server.process.as_ref().is_some_and(|process| process.writable_epoch.is_some()) {
            self.stop_process(node);
        }
        self.crash_agent(node);
        self.survivor = Some(node);
        // Truncate the Raft log after the survivor's last applied entry, but always keep the first promotion.
        let first = self.raft.states.iter().position(|state| state.primary.is_some()).unwrap_or(0);
        self.raft.states.truncate(self.nodes[node].applied_index.max(first) + 1);
        self.raft.pending.clear();
        self.raft.term += 1;
        let mut state = (**self.raft.newest_state()).clone();
        state.apply(Command::GoOnAlone { member: id_of(node) });
        if self.has_control(Control::EpochsNotSkipped) {
            state.epoch.0 -= QUORUM_LOSS_GAP;
            state.primary.iter_mut().for_each(|primary| primary.epoch = state.epoch);
        }
        self.checks.epochs.reset_to(state.epoch);
        self.raft.states.push(Arc::new(state));
        // From now on, only the acknowledged writes on the survivor's disk must survive. The operator accepts losing the rest.
        let (data, acked) = (&self.nodes[node].server.data, self.checks.acked_writes.replace(Default::default()));
        self.checks
            .acked_writes
            .replace(data.history[..data.synced_len].iter().map(|write| write.id).filter(|id| acked.contains(id)).collect());
        self.coverage.hit("quorums lost");
        self.log(node, "raft", || "continues alone".to_owned());
        self.start_agent(node);
        self.force_promotion(node);
    }

    /// Repeats the equivalent of `regentctl failover --allow-data-loss` until the survivor is the serving primary.
    fn force_promotion(&mut self, node: usize) {
        let state = Arc::clone(self.raft.newest_state());
        let is_primary = state.primary.as_ref().is_some_and(|primary| primary.member == id_of(node));
        if is_primary && state.phase_of(state.epoch) == Some(&Phase::Serving) {
            return;
        }
        if !is_primary && state.switchover.is_none() {
            let command =
                Command::RequestSwitchover { epoch: state.epoch, to: None, allow_data_loss: true, reason: String::new() };
            self.raft_propose(node, self.raft.term, command, None);
        }
        self.schedule(100 * MS, move |world| world.force_promotion(node));
    }
}
