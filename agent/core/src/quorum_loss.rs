//! Decides whether one member may continue alone after a majority is lost ([`crate::state::Command::GoOnAlone`]).

use std::collections::{BTreeMap, BTreeSet};

pub use crate::compat::names::quorum_loss::*;
use crate::{ClusterState, MemberId};

/// The peer addresses of the members declared lost. Fails if `me` is a witness, or if `named`, the operator's list of lost
/// members, is not exactly the members other than `me`.
pub fn lost_members(
    state: &ClusterState,
    me: MemberId,
    named: &BTreeSet<MemberId>,
) -> Result<BTreeMap<MemberId, String>, String> {
    if state.members.get(&me).is_some_and(|info| info.witness) {
        return Err(format!(
            "{me} is a witness and has no data: recover a database member; if none is left, restore a backup into a new cluster"
        ));
    }
    let others = state.members.iter().filter(|(id, _)| **id != me);
    let addresses: BTreeMap<MemberId, String> = others.map(|(id, info)| (*id, info.peer_address.clone())).collect();
    if !addresses.keys().eq(named) {
        let names: Vec<String> = addresses.keys().map(ToString::to_string).collect();
        return Err(format!("the other members are {}: all of them must be lost and named in the request", names.join(", ")));
    }
    Ok(addresses)
}

/// Refuses the recovery while a member declared lost accepts connections, because it may be a writable primary. The agent checks
/// this when it receives the request, and again before it rewrites its Raft log.
pub fn check_unreachable(reachable: impl IntoIterator<Item = MemberId>) -> Result<(), String> {
    reachable.into_iter().next().map_or(Ok(()), |member| {
        Err(format!("{member} is still reachable: stop its agent and its server permanently first, or restore the quorum"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::MemberInfo;

    #[test]
    fn quorum_recovery_needs_a_database_member_and_all_others_declared_lost() {
        let member = |id: u64, witness: bool| (MemberId(id), MemberInfo { witness, ..MemberInfo::default() });
        let members = BTreeMap::from([member(1, false), member(2, false), member(3, true)]);
        let state = ClusterState { members, ..ClusterState::default() };
        let ids = |ids: [u64; 2]| BTreeSet::from(ids.map(MemberId));
        assert!(lost_members(&state, MemberId(1), &ids([2, 3])).unwrap().keys().eq(&ids([2, 3])));
        assert!(lost_members(&state, MemberId(1), &ids([2, 2])).unwrap_err().contains("m2, m3"));
        assert!(lost_members(&state, MemberId(3), &ids([1, 2])).unwrap_err().contains("m3 is a witness"));
    }
}
