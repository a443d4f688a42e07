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

/// Log entries between snapshots. The state is about 10 KiB, and a failover adds a few entries.
const SNAPSHOT_EVERY: u64 = 500;

/// Entries kept before a snapshot, so that a member that was away for a while needs no snapshot.
const KEEP_ENTRIES: u64 = 200;

pub struct Options {
    pub id: MemberId,
    /// The cluster has bound the ID to this Raft directory, or the member was admitted earlier. Otherwise it rejects Raft
    /// messages until [`Consensus::admit`](crate::Consensus::admit).
    pub admitted: bool,
    /// Name of the cluster; the certificate must name the same.
    pub cluster: String,
    /// Created if it does not exist.
    pub raft_dir: PathBuf,
    /// The configured `host:port` of the other members. Addresses in the replicated state take precedence.
    pub peers: BTreeMap<MemberId, String>,
    pub timings: Timings,
    pub tls: Tls,
    /// Where to listen for other members.
    pub listen: SocketAddr,
    /// Handles requests from other members.
    pub handler: Arc<dyn PeerHandler>,
}

/// Timings of Raft, milliseconds. [`Consensus::set_timings`](crate::Consensus::set_timings) changes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timings {
    /// The unit of the heartbeat interval, which is just under three times this.
    pub heartbeat_ms: u64,
    /// The minimum election timeout.
    pub election_min_ms: u64,
    /// The maximum election timeout, and how long a follower refuses votes after a heartbeat. Without a split vote, a new leader
    /// is elected at most twice this long after the old one's last heartbeat. Both grow while members are slow.
    pub election_max_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "heartbeat {} ms, election {} to {} ms: need 2 x heartbeat < election minimum < election maximum, and a heartbeat of at \
     least 5 ms",
    .0.heartbeat_ms, .0.election_min_ms, .0.election_max_ms
)]
pub struct UnsafeTimings(pub Timings);

impl Timings {
    #[must_use]
    pub fn of(settings: &Settings) -> Self {
        Self {
            heartbeat_ms: settings.heartbeat_ms(),
            election_min_ms: settings.election_min_ms(),
            election_max_ms: settings.election_max_ms(),
        }
    }

    /// A live leader reaches all members within this time.
    pub(super) fn max_leader_silence(self) -> Duration {
        Duration::from_millis(self.election_max_ms + self.heartbeat_ms)
    }

    /// Slightly more than half the lease renewal interval, so that one heartbeat lies between two renewals.
    pub(crate) fn heartbeat_interval(self) -> Duration {
        Duration::from_millis((self.heartbeat_ms * 11 / 4).min(self.election_min_ms * 11 / 12))
    }

    /// How late a reply may be. This is the stall tolerance, within the 5 to 25 s in which the other timings follow it.
    pub(crate) fn patience(self) -> Duration {
        Duration::from_millis(self.patience_ms())
    }

    fn patience_ms(self) -> u64 {
        self.election_max_ms.saturating_mul(25) / 3
    }

    pub(crate) fn check(self) -> Result<(), UnsafeTimings> {
        let ordered = 2 * self.heartbeat_ms < self.election_min_ms && self.election_min_ms < self.election_max_ms;
        if ordered && self.heartbeat_ms >= 5 { Ok(()) } else { Err(UnsafeTimings(self)) }
    }

    /// openraft's configuration, with the reason for each non-default value.
    pub(crate) fn config(self, cluster: &str) -> Config {
        let patience = self.patience_ms();
        Config {
            cluster_name: cluster.to_owned(),
            // `RaftTimers` sends the heartbeats and starts the elections.
            enable_tick: false,
            // So these three only limit how late a reply may be: to a heartbeat, to a vote request, and from a majority.
            heartbeat_interval: patience - 2,
            election_timeout_min: patience - 1,
            election_timeout_max: patience,
            // Never skip a heartbeat, because each one confirms the quorum.
            heartbeat_min_interval: Some(0),
            // A member that was cut off must not raise the term when it comes back.
            enable_pre_vote: Some(true),
            // A restarted leader has forgotten the leases that it granted, so it must be elected again.
            enable_leader_restore: Some(false),
            // A leader without quorum pauses its heartbeats, so that a follower that it still reaches can vote for another.
            // openraft allows no shorter pause.
            quorum_loss_probe_interval: Some(2 * patience),
            // Do not accept a follower whose log has lost entries. Such a log counts as a different log.
            allow_log_reversion: Some(false),
            snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_EVERY),
            max_in_snapshot_log_to_keep: KEEP_ENTRIES,
            replication_lag_threshold: 2 * SNAPSHOT_EVERY,
            install_snapshot_timeout: (2 * patience).max(2000),
            // A peer that comes back is found again within one election time-out.
            backoff: format!("{0}ms {1}ms ...{2}ms", self.heartbeat_ms, 2 * self.heartbeat_ms, self.election_max_ms),
            // Disables unused per-entry timing statistics.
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
