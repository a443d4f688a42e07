//! Raft metrics of this agent.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus::{Error, Histogram, IntCounter, IntGauge, Registry};

use super::register::{FAST_BUCKETS, counter, histogram, int_gauge};

#[derive(Clone, Debug)]
pub struct RaftMetrics {
    is_leader: IntGauge,
    has_leader: IntGauge,
    term: IntGauge,
    leader_changes: IntCounter,
    commit_index: IntGauge,
    applied_index: IntGauge,
    fsync: Histogram,
    last_leader: Arc<AtomicU64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftState {
    pub is_leader: bool,
    /// The known leader's member ID, which is never 0.
    pub leader: Option<u64>,
    pub term: u64,
    /// Index of the newest committed entry.
    pub commit_index: u64,
    /// Index of the newest applied entry.
    pub applied_index: u64,
}

impl RaftMetrics {
    pub fn register(registry: &Registry) -> Result<Self, Error> {
        Ok(Self {
            is_leader: int_gauge(registry, "regent_raft_is_leader", "Whether this agent is the Raft leader.")?,
            has_leader: int_gauge(registry, "regent_raft_has_leader", "Whether this agent knows a Raft leader.")?,
            term: int_gauge(registry, "regent_raft_term", "Raft term.")?,
            leader_changes: counter(registry, "regent_raft_leader_changes_total", "Changes of the Raft leader seen.")?,
            commit_index: int_gauge(registry, "regent_raft_commit_index", "Index of the newest committed entry.")?,
            applied_index: int_gauge(registry, "regent_raft_applied_index", "Index of the newest applied entry.")?,
            fsync: histogram(registry, "regent_raft_fsync_duration_seconds", "Time of a sync of the Raft log.", FAST_BUCKETS)?,
            last_leader: Arc::new(AtomicU64::new(0)),
        })
    }

    /// Updates the gauges, and counts a leader change if the leader differs from the last known one.
    pub fn observe(&self, state: &RaftState) {
        let to_i64 = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
        self.is_leader.set(i64::from(state.is_leader));
        self.has_leader.set(i64::from(state.leader.is_some()));
        self.term.set(to_i64(state.term));
        self.commit_index.set(to_i64(state.commit_index));
        self.applied_index.set(to_i64(state.applied_index));
        if let Some(leader) = state.leader {
            let before = self.last_leader.swap(leader, Ordering::Relaxed);
            if before != 0 && before != leader {
                self.leader_changes.inc();
            }
        }
    }

    /// Records the duration of an fsync of the Raft log.
    pub fn fsync(&self, elapsed: Duration) {
        self.fsync.observe(elapsed.as_secs_f64());
    }
}
