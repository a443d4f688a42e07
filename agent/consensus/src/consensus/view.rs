//! Raft statistics for metrics and status output.

use std::collections::BTreeMap;

use openraft::{Instant as _, RaftMetrics, ServerState};
use regent_core::MemberId;
use serde::Serialize;

use crate::raft::Types;
use crate::store::disk::WriteLatency;

/// Raft as one member sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RaftView {
    pub term: u64,
    pub leader: Option<MemberId>,
    /// `leader`, `follower`, `candidate`, `learner` or `shutdown`.
    pub state: &'static str,
    /// Index of the last entry in the log.
    pub last_log: u64,
    /// Index of the last entry that a majority is known to hold.
    pub committed: u64,
    /// Index of the last entry applied.
    pub applied: u64,
    /// Index of the last entry in the snapshot.
    pub snapshot: u64,
    /// Index of the newest entry that was removed from the log.
    pub purged: u64,
    pub voters: Vec<MemberId>,
    /// Members that receive the log but do not vote yet.
    pub learners: Vec<MemberId>,
    /// A change of voters is in progress (joint consensus).
    pub joint: bool,
    /// The age of the last acknowledgement by a majority. Only set on the leader.
    pub last_quorum_acked_ms: Option<u64>,
    /// The other members. Empty except on the leader.
    pub peers: BTreeMap<MemberId, PeerRaftView>,
    /// Duration of the last write to disk, microseconds.
    pub fsync_last_us: u64,
    /// The longest disk write since startup, in microseconds.
    pub fsync_max_us: u64,
    /// The total time of disk writes since startup, in microseconds.
    pub fsync_sum_us: u64,
    /// The number of disk writes since startup.
    pub fsync_count: u64,
}

/// Another member, as the leader sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct PeerRaftView {
    /// Index up to which its log is known to equal the leader's.
    pub matched: u64,
    /// The age of its last acknowledgement.
    pub last_ack_ms: Option<u64>,
}

impl RaftView {
    pub(crate) fn new(metrics: &RaftMetrics<Types>, disk: &WriteLatency) -> Self {
        let age = |at: std::time::Duration| u64::try_from(at.as_millis()).unwrap_or(u64::MAX);
        let mut peers: BTreeMap<MemberId, PeerRaftView> = BTreeMap::new();
        for (id, matched) in metrics.replication.iter().flatten().filter(|(id, _)| **id != metrics.id) {
            peers.entry(MemberId(*id)).or_default().matched = matched.map_or(0, |id| id.index);
        }
        for (id, acked) in metrics.heartbeat.iter().flatten().filter(|(id, _)| **id != metrics.id) {
            peers.entry(MemberId(*id)).or_default().last_ack_ms = acked.map(|at| age(at.elapsed()));
        }
        let membership = metrics.membership_config.membership();
        let (fsync_last_us, fsync_max_us, fsync_sum_us, fsync_count) = disk.read();
        Self {
            term: metrics.current_term,
            leader: metrics.current_leader.map(MemberId),
            state: match metrics.state {
                ServerState::Leader => "leader",
                ServerState::Follower => "follower",
                ServerState::Candidate => "candidate",
                ServerState::Learner => "learner",
                ServerState::Shutdown => "shutdown",
            },
            last_log: metrics.last_log_index.unwrap_or_default(),
            committed: metrics.cluster_committed.max(metrics.local_committed).map_or(0, |id| id.index),
            applied: metrics.last_applied.map_or(0, |id| id.index),
            snapshot: metrics.snapshot.map_or(0, |id| id.index),
            purged: metrics.purged.map_or(0, |id| id.index),
            voters: membership.voter_ids().map(MemberId).collect(),
            joint: membership.get_joint_config().len() > 1,
            learners: membership.learner_ids().map(MemberId).collect(),
            last_quorum_acked_ms: metrics.last_quorum_acked.map(|at| age(at.elapsed())),
            peers,
            fsync_last_us,
            fsync_max_us,
            fsync_sum_us,
            fsync_count,
        }
    }
}
