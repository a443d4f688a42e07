//! Decides which side of a mismatch is wrong, and whether the replica may be recloned.

use super::Seen;
use crate::ids::MemberId;
use crate::state::{ClusterState, SyncMode};

/// Who is wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// This replica: another one shows what the primary shows.
    Replica(MemberId),
    /// Perhaps the primary: another replica shows what this one shows. A copy would spread the fault.
    Primary(MemberId),
    /// Nobody else can tell.
    Unknown,
}

/// By what the `others` show of the same piece, after the same position.
#[must_use]
pub fn judge(primary: &Seen, own: &Seen, others: &[(MemberId, Seen)]) -> Verdict {
    let shows = |what: &Seen| others.iter().find(|(_, seen)| seen == what).map(|(member, _)| *member);
    // One that agrees with this replica is enough to doubt the primary, whatever a third one shows.
    match (shows(own), shows(primary)) {
        (Some(member), _) => Verdict::Primary(member),
        (None, Some(member)) => Verdict::Replica(member),
        (None, None) => Verdict::Unknown,
    }
}

/// Whether the cluster can do without `member` while it is copied anew: `witness`, which was found equal, is in the sync set, and
/// the rest of the set suffices for the rule.
#[must_use]
pub fn may_leave(state: &ClusterState, member: MemberId, witness: MemberId) -> bool {
    let sync = &state.sync;
    if sync.mode == SyncMode::Async {
        return true;
    }
    let rest = sync.members.iter().filter(|other| **other != member && !state.retiring.contains(other)).count() as u64;
    let needed = u64::from(sync.required_acks.max(state.wanted_acks()).max(1));
    sync.mode == SyncMode::Sync && sync.members.contains(&witness) && rest >= needed
}
