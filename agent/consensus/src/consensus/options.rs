//! A member's Raft options.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};
use regent_core::{MemberId, Settings};

use crate::peer::PeerHandler;
use crate::tls::Tls;

/// Entries after which a snapshot is made. The state is some 10 KiB, the log is a few entries in a failover.
const SNAPSHOT_EVERY: u64 = 500;

/// Entries kept before a snapshot, so that a member that was away for a while needs no snapshot.
const KEEP_ENTRIES: u64 = 200;

/// How to take part.
pub struct Options {
    /// This member.
    pub id: MemberId,
    /// The cluster has bound the id to this member's Raft directory, or it was taken in before. Else it answers nothing of
    /// Raft until [`Consensus::admit`](crate::Consensus::admit).
    pub admitted: bool,
    /// Name of the cluster; the certificate must name the same.
    pub cluster: String,
    /// The member's Raft directory; made if it does not exist.
    pub raft_dir: PathBuf,
    /// `host:port` of the other members, as far as the settings know them. What the replicated state says of a member wins.
    pub peers: BTreeMap<MemberId, String>,
    /// Timings of Raft.
    pub timings: Timings,
    /// The member's certificate.
    pub tls: Tls,
    /// Where to listen for other members.
    pub listen: SocketAddr,
    /// Answers their calls.
    pub handler: Arc<dyn PeerHandler>,
}

/// Timings of Raft, milliseconds. [`Consensus::set_timings`](crate::Consensus::set_timings) changes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timings {
    /// Between two heartbeats of a leader while somebody does not answer, or its machine is busy. Twice this is the time for an answer.
    pub heartbeat_ms: u64,
    /// Shortest election time-out.
    pub election_min_ms: u64,
    /// Longest election time-out, and the time for which a follower refuses votes after a heartbeat. A new leader is elected
    /// at most twice this after the old one's last heartbeat, if no vote splits.
    pub election_max_ms: u64,
}

/// Timings that cannot work.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "heartbeat {} ms, election {} to {} ms: need 2 x heartbeat < election minimum < election maximum, and a heartbeat of at \
     least 5 ms",
    .0.heartbeat_ms, .0.election_min_ms, .0.election_max_ms
)]
pub struct UnsafeTimings(pub Timings);

// === impl Timings ===

impl Timings {
    /// The timings that belong to the settings of a cluster.
    #[must_use]
    pub fn of(settings: &Settings) -> Self {
        Self {
            heartbeat_ms: settings.heartbeat_ms(),
            election_min_ms: settings.election_min_ms(),
            election_max_ms: settings.election_max_ms(),
        }
    }

    /// All members hear a live leader within this time.
    pub(super) fn silence_max(self) -> Duration {
        Duration::from_millis(self.election_max_ms + self.heartbeat_ms)
    }

    pub(crate) fn check(self) -> Result<(), UnsafeTimings> {
        let ordered = 2 * self.heartbeat_ms < self.election_min_ms && self.election_min_ms < self.election_max_ms;
        if ordered && self.heartbeat_ms >= 5 { Ok(()) } else { Err(UnsafeTimings(self)) }
    }

    /// openraft's settings. What differs from its defaults has its reason here.
    pub(crate) fn config(self, cluster: &str) -> Config {
        Config {
            cluster_name: cluster.to_owned(),
            // Only the deadline of a heartbeat: `Pulse` sends them. An answer that is later renews no lease, and costs the connection.
            heartbeat_interval: 2 * self.heartbeat_ms,
            election_timeout_min: self.election_min_ms,
            election_timeout_max: self.election_max_ms,
            // No suppression: each heartbeat confirms the quorum.
            heartbeat_min_interval: Some(0),
            // A member that was cut off must not raise the term when it comes back.
            enable_pre_vote: Some(true),
            // A leader that restarts has forgotten its grants: it must be elected again.
            enable_leader_restore: Some(false),
            // A leader without quorum falls silent for a while, so that a follower that still hears it can vote for another;
            // at least one lease (the longest election time-out) and one election.
            quorum_loss_probe_interval: Some(5 * self.election_max_ms / 2),
            // A log that went back is another log: refuse.
            allow_log_reversion: Some(false),
            snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_EVERY),
            max_in_snapshot_log_to_keep: KEEP_ENTRIES,
            replication_lag_threshold: 2 * SNAPSHOT_EVERY,
            install_snapshot_timeout: (5 * self.election_max_ms).max(2000),
            // A peer that comes back is found again within one election time-out.
            backoff: format!("{0}ms {1}ms ...{2}ms", self.heartbeat_ms, 2 * self.heartbeat_ms, self.election_max_ms),
            // Times of entries, for statistics that nobody reads.
            log_stage_capacity: Some(1),
            ..Config::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timings_of_usual_leases_are_accepted_by_openraft() {
        for lease in [500, 1000, 3000, 30_000] {
            let timings = Timings::of(&Settings::with_lease(lease));
            timings.check().unwrap();
            let config = timings.config("shop").validate().unwrap();
            let probe = config.quorum_loss_probe_interval.unwrap();
            assert!(probe >= 2 * config.election_timeout_max, "{probe}");
        }
        assert!(Timings { heartbeat_ms: 100, election_min_ms: 150, election_max_ms: 300 }.check().is_err());
    }
}
