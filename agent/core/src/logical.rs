//! Online migration of PostgreSQL by logical replication. The cluster's own primary subscribes to the source server and rejects
//! client writes until the cutover. Progress is stored as a [`Note`] in the cluster's data, so it is as durable as any write, and
//! a failover that loses it also loses all later writes.
//!
//! ```text
//!   Following ──► Closing ── the old server is closed, its last row is here ──► Taken ──► Tidying ──► Done
//!       ▲            │ anything fails, or somebody else serves
//!       └─ Opening ◄─┘
//! ```
//!
//! Clients write here from `Taken` on, and the source is unfenced only in `Opening`. One note cannot lead to both.

pub mod cutover;
mod step;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
pub use step::{Progress, Seen, Step, distance, next_step, unready};

use crate::ClusterState;
use crate::ids::Epoch;
use crate::settings::Durability;
use crate::state::AppointReason;

/// How a refusal of a take-over begins for which nobody need wait.
pub const NOTHING_TO_TAKE: &str = "this cluster stands by for no server outside";

/// How far a cluster has moved in.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Note {
    /// Who takes writes.
    pub stage: Stage,
    /// The old server's: whoever else answers at its address is not followed.
    pub system_id: String,
    /// The last primary that knew the copies to be whole.
    pub voucher: Voucher,
    /// Roles that the cluster had before: nothing is taken from them.
    pub own_roles: BTreeSet<String>,
    /// The databases that are the move's to fill and to empty, each with a print of the definitions that it was copied with; none while it
    /// has no copy that counts.
    pub copies: BTreeMap<String, Option<String>>,
    /// The old server was given up without being closed.
    pub lost: bool,
}

/// Who takes writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// The old server.
    #[default]
    Following,
    /// It may be closed.
    Closing,
    /// It may still be closed, and this attempt at a take-over has ended for good.
    Opening,
    /// The cluster; sessions from before are read-only still.
    Taken,
    /// The cluster; what the move has made is being removed.
    Tidying,
    /// The cluster.
    Done,
}

/// A primary, in one epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Voucher {
    /// Whose primary: a backup brings the note into other clusters.
    pub cluster_id: String,
    generation: u64,
    life: u64,
    epoch: Epoch,
    /// Its commits waited for no replica.
    may_lose: bool,
}

// === impl Stage ===

impl Stage {
    /// Those in which the cluster's clients cannot write.
    pub const READ_ONLY: [Self; 3] = [Self::Following, Self::Closing, Self::Opening];
}

// === impl Voucher ===

impl Voucher {
    /// The primary that `state` names.
    #[must_use]
    pub fn of(state: &ClusterState) -> Self {
        let (cluster_id, generation) =
            state.created.as_ref().map(|was| (was.cluster_id.clone(), was.generation)).unwrap_or_default();
        let may_lose = state.settings.durability == Durability::Async;
        Self { cluster_id, generation, life: state.life, epoch: state.epoch, may_lose }
    }

    /// Whether the primary of `state` has all that was acknowledged to this one. The old server sends nothing twice that was confirmed,
    /// and says nothing when it passes over it.
    fn is_continued(&self, state: &ClusterState) -> bool {
        let now = Self::of(state);
        let is_same_data = (&self.cluster_id, self.generation, self.life) == (&now.cluster_id, now.generation, now.life);
        let is_remembered = state.history.front().is_some_and(|first| first.epoch <= self.epoch);
        let mut since = state.history.iter().filter(|entry| entry.epoch > self.epoch);
        let lost_nothing = since.all(|entry| entry.reason != AppointReason::Forced && entry.lost == 0);
        is_same_data && (self.epoch == now.epoch || (is_remembered && lost_nothing && !self.may_lose && !now.may_lose))
    }
}

// === impl Note ===

impl Note {
    /// The same at another stage.
    #[must_use]
    pub fn at(&self, stage: Stage) -> Self {
        Self { stage, ..self.clone() }
    }

    /// What the primary of `state` makes of a note that it finds. It goes on with no take-over that is not its own, and never opens or closes
    /// a server for another cluster.
    #[must_use]
    pub fn taken_up(&self, state: &ClusterState) -> Self {
        let voucher = Voucher::of(state);
        let is_ours = voucher.cluster_id == self.voucher.cluster_id;
        let mut note = Self { voucher, ..self.clone() };
        if !Stage::READ_ONLY.contains(&self.stage) {
            return if is_ours { self.clone() } else { note.at(Stage::Done) };
        }
        if !self.voucher.is_continued(state) {
            note.copies.values_mut().for_each(|print| *print = None);
        }
        note.at(if is_ours && self.stage != Stage::Following { Stage::Opening } else { Stage::Following })
    }
}

#[cfg(test)]
mod tests;
