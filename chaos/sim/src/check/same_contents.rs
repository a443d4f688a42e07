//! Checks that a connected replica has exactly its primary's writes, apart from lag. No other check detects a replica whose GTID
//! position is right but whose rows are wrong.

use crate::world::World;

/// Describes the first replica whose contents differ from the primary's.
#[must_use]
pub fn difference(world: &World) -> Option<String> {
    let state = world.raft.newest_state();
    let primary = usize::try_from(state.primary.as_ref()?.member.0).ok()? - 1;
    let source = &world.nodes[primary].server.data;
    world.nodes.iter().enumerate().find_map(|(index, node)| {
        let receiver = node.server.process.as_ref()?.receiver?;
        if receiver.upstream != primary || receiver.connection.is_none() {
            return None;
        }
        let writes = &node.server.data.write_ids;
        let id = index + 1;
        if let Some(errant) = writes.difference(&source.write_ids).next() {
            return Some(format!("m{id} holds write {errant}, which its primary m{} never had", primary + 1));
        }
        let received = source.history.iter().rposition(|write| writes.contains(&write.id))?;
        let missing = source.history[..received].iter().find(|write| !writes.contains(&write.id))?;
        Some(format!("m{id} lacks write {} of its primary m{}, and holds newer ones", missing.id, primary + 1))
    })
}
