//! The member's persistent record. It is made durable before any answer or action that relies on it (invariant 10).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::ids::{Ballot, Epoch, Nonce};

/// One directory of data in place of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exchange {
    /// Whose data come in.
    pub life: u64,
    /// They were restored, and never counted before.
    pub new: bool,
}

/// The durable record of one member. Every field only moves forward, but for those that say which data it has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// The newest ballot that was obeyed; an older order is refused.
    pub ballot: Ballot,
    /// A freeze that was promised and not lifted: until an order with an equal or newer ballot the member neither receives
    /// from nor becomes writable in any epoch up to this one, nor discards data.
    pub frozen: Option<(Ballot, Epoch)>,
    /// The newest epoch that it followed or was appointed in.
    pub newest: Epoch,
    /// The newest epoch whose history its data are known to be on: copied, followed or appointed in. `None`: an older agent wrote this.
    pub received: Option<Epoch>,
    /// The newest epoch in which it was told to promote, and under which supervisor: written before the first command that
    /// could make the server writable.
    pub appointed: Option<(Epoch, Nonce)>,
    /// The promotion of this epoch was completed: only then may another agent take the server over.
    pub promoted: Option<Epoch>,
    /// Nobody but its server has written its data since that promotion: taken back before it receives or is copied.
    pub wrote_last: bool,
    /// Its server never becomes writable again in this epoch or an older one.
    pub vacated: Epoch,
    /// Why, for people.
    pub vacated_reason: String,
    /// It was primary, and its drain period has not ended yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub must_drain: bool,
    /// The newest sync version that it may have gone by: after a restart the agent may for a moment see an older sync set than
    /// the one it acknowledged under, and must not go by that.
    pub sync_version: u64,
    /// The data directory was initialised, copied, followed or appointed in this cluster; an empty directory later is a loss,
    /// not a beginning. Data that this cluster has never seen are not wiped without a person.
    pub has_data: bool,
    /// Whose data its directory holds: see [`crate::ClusterState::life`].
    #[serde(skip_serializing_if = "is_first")]
    pub life: u64,
    /// The same of those that restores in place have kept beside it.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub kept: BTreeSet<u64>,
    /// [`crate::ClusterState::lives`] when `life` was written: a state that knows of fewer is older, and says nothing of it.
    #[serde(skip_serializing_if = "is_first")]
    pub lives: u64,
    /// An exchange of the data that has begun, or is about to. Until it is over nobody can say which ones are in their place.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exchange: Option<Exchange>,
    /// The boot of the machine in whose memory alone there may be some of what the server received; `None`: it is all on disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unsynced: Option<u64>,
    /// Such a memory is gone, and nothing has made it good yet: see [`crate::message::Memory::Lost`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost: Option<u64>,
}

#[allow(clippy::trivially_copy_pass_by_ref)]
fn is_first(life: &u64) -> bool {
    *life == 0
}

// === impl Record ===

impl Record {
    /// Whether `next` takes nothing back.
    #[must_use]
    pub fn may_become(&self, next: &Self) -> bool {
        let thawed_by_newer = match (self.frozen, next.frozen) {
            (Some((ballot, _)), None) => next.ballot >= ballot,
            (Some((old, _)), Some((new, _))) => new >= old,
            _ => true,
        };
        let forward = next.ballot >= self.ballot
            && next.newest >= self.newest
            && next.received >= self.received
            && next.vacated >= self.vacated
            && next.sync_version >= self.sync_version;
        forward && thawed_by_newer
    }

    /// Whether the freeze forbids to receive from, or to write in, `epoch`.
    #[must_use]
    pub fn forbids(&self, epoch: Epoch) -> bool {
        self.frozen.is_some_and(|(_, frozen)| epoch <= frozen)
    }
}
