//! Decides which side of a mismatch is wrong, and whether the replica may be recloned.

use super::ChunkDigest;
use crate::ids::MemberId;
use crate::state::{ClusterState, SyncMode};

/// Which side of a mismatch is wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// This replica, because the given replica matches the primary.
    Replica(MemberId),
    /// Possibly the primary, because the given replica matches this one. Recloning would spread the fault.
    Primary(MemberId),
    /// No other replica matches either side.
    Unknown,
}

/// Decides whether the primary or this replica is wrong. `others` are the other replicas' digests of the same chunk, each read
/// after that replica had reached the primary's position.
#[must_use]
pub fn arbitrate(primary: &ChunkDigest, local: &ChunkDigest, others: &[(MemberId, ChunkDigest)]) -> Verdict {
    let matching = |wanted: &ChunkDigest| others.iter().find(|(_, digest)| digest == wanted).map(|(member, _)| *member);
    // One replica that matches the local digest is enough to doubt the primary, even if another matches the primary.
    match (matching(local), matching(primary)) {
        (Some(member), _) => Verdict::Primary(member),
        (None, Some(member)) => Verdict::Replica(member),
        (None, None) => Verdict::Unknown,
    }
}

/// Whether the cluster can spare `member` during a reclone. `verified`, a replica that matches the primary, must be in the sync
/// set, and the rest of the set must provide enough acknowledgements.
#[must_use]
pub fn can_reclone(state: &ClusterState, member: MemberId, verified: MemberId) -> bool {
    let sync = &state.sync;
    if sync.mode == SyncMode::Async {
        return true;
    }
    let rest = sync.members.iter().filter(|other| **other != member && !state.retiring.contains(other)).count() as u64;
    let needed = u64::from(sync.required_acks.max(state.wanted_acks()).max(1));
    sync.mode == SyncMode::Sync && sync.members.contains(&verified) && rest >= needed
}
