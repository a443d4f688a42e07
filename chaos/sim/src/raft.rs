//! Raft, modelled as one atomic log. Uncommitted entries stay with the leader, and may or may not survive an election.

use std::sync::Arc;

use regent_core::ClusterState;
use regent_core::state::{Applied, Command};

use crate::world::World;

pub struct Raft {
    /// The state after each committed entry; the first one is the empty state.
    pub states: Vec<Arc<ClusterState>>,
    /// The newest term in which an election was held.
    pub term: u64,
    /// The leader of `term`, once the votes are counted.
    pub leader: Option<usize>,
    /// The leader's uncommitted proposals, oldest first.
    pub pending: Vec<PendingEntry>,
    pub last_id: u64,
}

/// A proposal that is not committed.
pub struct PendingEntry {
    pub id: u64,
    pub command: Command,
    pub reply: Option<Reply>,
}

/// Reports the outcome to the proposer.
pub type Reply = Box<dyn FnOnce(&mut World, Applied)>;

impl Raft {
    #[must_use]
    pub fn new() -> Self {
        Self { states: vec![Arc::default()], term: 0, leader: None, pending: Vec::new(), last_id: 0 }
    }

    /// The newest committed state.
    #[must_use]
    pub fn newest_state(&self) -> &Arc<ClusterState> {
        self.states.last().expect("the empty state is always there")
    }
}

impl Default for Raft {
    fn default() -> Self {
        Self::new()
    }
}
