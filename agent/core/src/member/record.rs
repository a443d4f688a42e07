//! The member's persistent record. It is made durable before any answer or action that relies on it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::ids::{Ballot, Epoch, Nonce};

/// A swap of the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataSwap {
    /// The version number of the data that are swapped in. Each in-place restore creates a new version.
    pub life: u64,
    /// The data are newly restored and have never been in use.
    pub new: bool,
}

/// The durable record of one member. Every field is monotonic, except those that identify its data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// The newest accepted ballot. An older order is refused.
    pub ballot: Ballot,
    /// The ballot and epoch of the freeze (stop of replication for a failover) in force. An order with an equal or newer ballot
    /// lifts it. Until then, the member neither replicates nor becomes writable in that epoch or an older one, and discards no
    /// data.
    pub frozen: Option<(Ballot, Epoch)>,
    /// The newest epoch in which the member was a replica or was promoted.
    pub newest: Epoch,
    /// The newest epoch whose history the member's data are known to share, by clone, replication or promotion. `None` from an
    /// older agent.
    pub received: Option<Epoch>,
    /// The epoch and supervisor of its newest order to promote. Written before any command that could make the server writable.
    pub appointed: Option<(Epoch, Nonce)>,
    /// The epoch of its last completed promotion. A restarted agent may adopt a running primary only if its promotion was
    /// completed.
    pub promoted: Option<Epoch>,
    /// Since this member's last promotion, its data directory has received no writes from another server. Cleared before the
    /// member replicates or is recloned.
    pub wrote_last: bool,
    /// The newest epoch from which the member has stepped down. Its server never becomes writable again in this or an older epoch.
    pub vacated: Epoch,
    /// Why it stepped down, or that a demotion has begun.
    pub vacated_reason: String,
    /// The member was primary, and must still close client sessions that are misrouted to it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub must_drain: bool,
    /// The newest sync set version that it may have acted on. A restarted agent may briefly see an older set, and must not use it.
    pub sync_version: u64,
    /// The data directory was initialised, cloned, replicated or promoted in this cluster, so an empty one means data loss. Data
    /// unknown to this cluster are wiped only at an operator's request.
    pub has_data: bool,
    /// The version of the data in its directory: see [`crate::ClusterState::life`].
    #[serde(skip_serializing_if = "is_zero")]
    pub life: u64,
    /// The earlier data versions that in-place restores have retained.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub kept: BTreeSet<u64>,
    /// The restore counter ([`crate::ClusterState::lives`]) when `life` was written. A cluster state with a lower counter is stale.
    #[serde(skip_serializing_if = "is_zero")]
    pub lives: u64,
    /// A data directory swap that has begun or is about to. Until it ends, the directory's data version is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exchange: Option<DataSwap>,
    /// The host's boot ID, while received transactions may exist only in memory. A different boot ID later reveals a reboot that
    /// may have lost them. `None` if all are on disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unsynced: Option<u64>,
    /// Set after a reboot that may have lost transactions held only in memory, until they are received again. The value
    /// identifies this loss: see [`crate::message::AckedWrites::Lost`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost: Option<u64>,
}

#[allow(clippy::trivially_copy_pass_by_ref)]
fn is_zero(value: &u64) -> bool {
    *value == 0
}

impl Record {
    /// Whether `next` moves no monotonic field backwards.
    #[must_use]
    pub fn may_become(&self, next: &Self) -> bool {
        let freeze_is_valid = match (self.frozen, next.frozen) {
            (Some((ballot, _)), None) => next.ballot >= ballot,
            (Some((old, _)), Some((new, _))) => new >= old,
            _ => true,
        };
        let forward = next.ballot >= self.ballot
            && next.newest >= self.newest
            && next.received >= self.received
            && next.vacated >= self.vacated
            && next.sync_version >= self.sync_version;
        forward && freeze_is_valid
    }

    pub(super) fn is_demoting(&self) -> bool {
        self.vacated_reason == super::DEMOTING
    }

    /// Whether the freeze forbids replicating or writing in `epoch`.
    #[must_use]
    pub fn forbids(&self, epoch: Epoch) -> bool {
        self.frozen.is_some_and(|(_, frozen)| epoch <= frozen)
    }
}
