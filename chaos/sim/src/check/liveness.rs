//! After the faults end, the cluster becomes healthy within a bounded time.

use regent_core::message::Role;
use regent_core::settings::Durability;
use regent_core::state::{Phase, SyncMode};
use regent_core::{EngineKind, MemberId};

use crate::world::World;

/// Describes why the cluster is unhealthy. Returns `None` if a primary serves, all replicas follow it and the sync set (the
/// synchronous replicas) is complete.
#[must_use]
pub fn unhealthy_reason(world: &World) -> Option<String> {
    let state = world.raft.newest_state();
    let Some(primary) = &state.primary else { return Some("nobody was ever appointed".to_owned()) };
    if primary.phase != Phase::Serving {
        return Some(format!("{} is {:?}", primary.epoch, primary.phase));
    }
    if world.is_restoring() {
        return Some("the restore has not ended".to_owned());
    }
    if world.survivor.is_some() {
        return None;
    }
    let now = |node: usize| world.nodes[node].clock.read(world.now);
    for (index, node) in world.nodes.iter().enumerate().filter(|(_, node)| !node.witness) {
        let Some(agent) = &node.agent else { return Some(format!("agent {} is down", index + 1)) };
        let report = agent.member.report(now(index));
        let id = MemberId(index as u64 + 1);
        let role = if id == primary.member { Role::Primary } else { Role::Replica };
        let is_streaming = report.receiver.is_some_and(|receiver| receiver.connected);
        if report.role != role || report.epoch != primary.epoch || (role == Role::Replica && !is_streaming) {
            return Some(format!("{id} is {:?} in {} of {}: {}", report.role, report.epoch, primary.epoch, report.trouble));
        }
    }
    if state.settings.durability == Durability::Async {
        return None;
    }
    if world.fencing.sole_voter.is_some() {
        return Some("only one of two members votes".to_owned());
    }
    let others = state.databases().count() - 1;
    let full_size = if state.engine() == Some(EngineKind::Mariadb) { others.min(2) } else { others };
    if state.sync.mode != SyncMode::Sync || state.sync.members.len() < full_size {
        return Some(format!("the sync set is {:?} {:?}", state.sync.mode, state.sync.members));
    }
    None
}
