//! Decisions about planned shutdowns that depend on the other members.
//!
//! When all hosts power off, the primary must shut down first: it needs a quorum for its lease, and a replica for its last
//! commits. There may be no Raft leader by then, so each agent asks the others for their status directly. `peers` are the members
//! that answered.

use std::time::Duration;

use crate::message::Role;
use crate::view::MemberView;
use crate::{ClusterState, MemberId};

/// How long a member whose exit would break the quorum waits for the primary to get its own shutdown signal.
const LAST_VOTER_WAIT: Duration = Duration::from_secs(5);
/// How long the last replica waits for the primary's shutdown signal. It is shorter than [`LAST_VOTER_WAIT`] because the cluster
/// can continue without the replica, so this is probably an ordinary restart.
const LAST_REPLICA_WAIT: Duration = Duration::from_secs(2);

/// Why `regentctl stop` is refused. `members` is the Raft leader's view.
#[must_use]
pub fn stop_refusal(state: &ClusterState, members: &[MemberView]) -> Option<String> {
    let older = members.iter().filter(|member| member.age_ms.is_some() && !member.supports_stop);
    let older: Vec<&str> = older.map(|member| member.name.as_str()).collect();
    if state.primary.is_none() || state.is_standby() {
        Some("this cluster has no primary of its own: stop Regent's services on each member instead".to_owned())
    } else if !older.is_empty() {
        Some(format!("older agents cannot stop a cluster: upgrade those of {} first", older.join(", ")))
    } else {
        state.has_pending_request().then(|| "a switchover, restore or upgrade is in progress: wait until it ends".to_owned())
    }
}

/// Whether a switchover is still possible for a primary that must shut down.
#[must_use]
pub fn can_switch_over(state: &ClusterState, primary: MemberId, peers: &[MemberView]) -> bool {
    // A replica that does not answer may be restarting, so rule out only those that report a shutdown.
    let is_leaving = |id| peers.iter().any(|peer| peer.id == id && peer.leaving);
    keeps_quorum(state, primary, peers) && state.databases().any(|(id, _)| id != primary && !is_leaving(id))
}

/// Whether a replica or witness that was told to shut down `waited` ago keeps running, so that the primary can shut down first.
#[must_use]
pub fn waits_for_primary(state: &ClusterState, own_role: Role, peers: &[MemberView], waited: Duration) -> bool {
    let Some(primary) = peers.iter().find(|peer| matches!(peer.role, Role::Primary | Role::Promoting)) else { return false };
    let has_other_replica = peers.iter().any(|peer| peer.is_current_replica(state.epoch) && !peer.leaving);
    if keeps_quorum(state, primary.id, peers) {
        own_role == Role::Replica && !has_other_replica && (primary.leaving || waited < LAST_REPLICA_WAIT)
    } else {
        primary.leaving || waited < LAST_VOTER_WAIT
    }
}

/// Whether the primary and the members that stay are a majority.
fn keeps_quorum(state: &ClusterState, primary: MemberId, peers: &[MemberView]) -> bool {
    let staying = peers.iter().filter(|peer| peer.id != primary && !peer.leaving).count();
    staying + 1 > state.members.len() / 2
}
