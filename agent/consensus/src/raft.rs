//! The one place that fills openraft's type parameters.

use std::sync::{Arc, PoisonError, RwLock};

use openraft::impls::leader_id_std;
use regent_core::state::{Applied, Command};

use crate::store::machine::StateMachine;

openraft::declare_raft_types!(
    /// The log holds cluster commands. `leader_id_std` allows at most one leader per term.
    pub(crate) Types:
        D = Command,
        R = Applied,
        NodeId = u64,
        Node = openraft::BasicNode,
        LeaderId = leader_id_std::LeaderId<u64, u64>,
);

pub(crate) type Raft = openraft::Raft<Types, StateMachine>;
pub(crate) type Entry = openraft::type_config::alias::EntryOf<Types>;
pub(crate) type LogId = openraft::type_config::alias::LogIdOf<Types>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<Types>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<Types>;
pub(crate) type Snapshot = openraft::type_config::alias::SnapshotOf<Types, Vec<u8>>;
pub(crate) type Metrics = openraft::type_config::alias::WatchReceiverOf<Types, openraft::RaftMetrics<Types>>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<Types>;

/// The running Raft instance. A change of the timings replaces it.
#[derive(Clone)]
pub(crate) struct CurrentRaft(Arc<RwLock<Raft>>);

impl CurrentRaft {
    pub(crate) fn new(raft: Raft) -> Self {
        Self(Arc::new(RwLock::new(raft)))
    }

    pub(crate) fn get(&self) -> Raft {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set(&self, raft: Raft) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = raft;
    }
}
