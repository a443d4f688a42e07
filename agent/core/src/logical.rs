//! Online migration of PostgreSQL by logical replication. The cluster's own primary subscribes to the source server and rejects
//! client writes until the cutover. Progress is stored as a [`MigrationRecord`] in the cluster's data, so it is as durable as any
//! write, and a failover that loses it also loses all later writes.
//!
//! ```text
//!   Following ──► Closing ── the source is fenced, its last row has arrived ──► Taken ──► Tidying ──► Done
//!       ▲            │ a step fails, or the primary changes
//!       └─ Opening ◄─┘
//! ```
//!
//! Clients write to this cluster from `Taken` on, and the source is unfenced only in `Opening`. A cutover reaches only one of
//! these two stages, so the source and the cluster never both take writes.

pub mod cutover;
mod step;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
pub use step::{Progress, SourceDatabase, Step, describe_lag, next_step, pending_tables};

use crate::ClusterState;
pub use crate::compat::names::logical::*;
use crate::ids::Epoch;
use crate::settings::Durability;
use crate::state::PromotionReason;

/// The prefix of the error for a cutover that can never succeed, so that whoever requested the cutover does not wait for it.
pub const NOT_A_STANDBY: &str = "this cluster stands by for no server outside";

/// The progress of a migration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MigrationRecord {
    pub stage: Stage,
    /// The source's system identifier. The cluster does not replicate from a different server at the same address.
    pub system_id: String,
    /// The last primary on which the copied databases were known to have every change received from the source.
    pub voucher: PrimaryStamp,
    /// Roles that the cluster had before the migration. Nothing is revoked from them.
    pub own_roles: BTreeSet<String>,
    /// The databases that the migration may fill and empty, each with the fingerprint of its copied schema. `None` while a
    /// database has no valid copy.
    pub copies: BTreeMap<String, Option<String>>,
    /// The source was declared lost without being fenced.
    pub lost: bool,
}

/// The stage of a migration, which determines the side that takes writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// The source takes writes.
    #[default]
    Following,
    /// A cutover is running, and the source may be fenced.
    Closing,
    /// The cutover is being rolled back and cannot resume. The source may still be fenced.
    Opening,
    /// The cluster takes writes. Sessions from before the cutover are still read-only.
    Taken,
    /// The cluster takes writes. The migration's own objects are being removed.
    Tidying,
    /// The cluster takes writes, and the cleanup is complete.
    Done,
}

/// Identifies a primary and its epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PrimaryStamp {
    /// The primary's cluster. It is stored because restoring a backup can bring the migration record into another cluster.
    pub cluster_id: String,
    generation: u64,
    #[serde(rename = "life")]
    incarnation: u64,
    epoch: Epoch,
    /// The primary's commits waited for no replica, so a failover may have lost some.
    may_lose: bool,
}

impl Stage {
    /// The stages in which the cluster's clients cannot write.
    pub const READ_ONLY: [Self; 3] = [Self::Following, Self::Closing, Self::Opening];
}

impl PrimaryStamp {
    /// The current primary of `state`.
    #[must_use]
    pub fn of(state: &ClusterState) -> Self {
        let (cluster_id, generation) =
            state.created.as_ref().map(|created| (created.cluster_id.clone(), created.generation)).unwrap_or_default();
        let may_lose = state.settings.durability == Durability::Async;
        Self { cluster_id, generation, incarnation: state.life, epoch: state.epoch, may_lose }
    }

    /// Whether the primary of `state` has every write that the stamped primary acknowledged. If not, the databases must be copied
    /// again, because the source never resends confirmed changes.
    fn is_preserved_in(&self, state: &ClusterState) -> bool {
        let current = Self::of(state);
        let is_same_data = (&self.cluster_id, self.generation, self.incarnation)
            == (&current.cluster_id, current.generation, current.incarnation);
        let is_in_history = state.history.front().is_some_and(|first| first.epoch <= self.epoch);
        let mut since = state.history.iter().filter(|entry| entry.epoch > self.epoch);
        let lost_nothing = since.all(|entry| entry.reason != PromotionReason::Forced && entry.lost == 0);
        is_same_data && (self.epoch == current.epoch || (is_in_history && lost_nothing && !self.may_lose && !current.may_lose))
    }
}

impl MigrationRecord {
    #[must_use]
    pub fn with_stage(&self, stage: Stage) -> Self {
        Self { stage, ..self.clone() }
    }

    /// The record with which the primary of `state` continues. That primary never resumes another primary's cutover, and never
    /// fences or unfences another cluster's source.
    #[must_use]
    pub fn resumed(&self, state: &ClusterState) -> Self {
        let voucher = PrimaryStamp::of(state);
        let same_cluster = voucher.cluster_id == self.voucher.cluster_id;
        let mut record = Self { voucher, ..self.clone() };
        if !Stage::READ_ONLY.contains(&self.stage) {
            return if same_cluster { self.clone() } else { record.with_stage(Stage::Done) };
        }
        if !self.voucher.is_preserved_in(state) {
            record.copies.values_mut().for_each(|fingerprint| *fingerprint = None);
        }
        record.with_stage(if same_cluster && self.stage != Stage::Following { Stage::Opening } else { Stage::Following })
    }
}

#[cfg(test)]
mod tests;
