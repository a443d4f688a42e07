//! The timings that follow from the settings.
//!
//! The stall tolerance (`stall_tolerance_ms`) is how long the cluster tolerates an unresponsive primary. If it is set, agents
//! report every 500 ms, as they do with the default 3 s lease. So the tolerance does not delay the handling of a proven failure,
//! such as a server exit. Only the timeouts for unresponsive members grow. Without a stall tolerance, every timing is a fraction
//! of the lease.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::{Durability, Settings, UnsafeSettings};
use crate::time::with_margin;

/// `stall_tolerance_ms` of a new cluster.
pub const DEFAULT_STALL_TOLERANCE_MS: u64 = 5000;
/// A server that was suspended because its lease could not be renewed is killed after this long. The limit covers 30 s without a
/// quorum and the election that follows.
pub const SUSPENSION_LIMIT: Duration = Duration::from_secs(40);
/// The settings that `stall_tolerance_ms` determines unless they are given.
pub const DERIVED_TIMINGS: [&str; 5] = ["lease_ms", "rpc_timeout_ms", "stop_budget_ms", "kill_budget_ms", "health_budget_ms"];

pub(super) const BASE_LEASE_MS: u64 = 3000;
const TOLERANCE_RANGE_MS: RangeInclusive<u64> = 1000..=120_000;
/// Added to the tolerance: the time from the last lease renewal to the stall, and from the stall's end to the next renewal.
const RENEWAL_MARGIN_MS: u64 = 1200;
/// Added to the tolerance: the renewal margin, plus time to fence the primary.
const FENCING_MARGIN_MS: u64 = 2000;
/// Added to the tolerance: time for the primary's agent to restart.
const RESTART_MARGIN_MS: u64 = 10_000;
/// Added to the tolerance: time for the server to work off what queued up during a stall.
const PROBE_MARGIN_MS: u64 = 1000;
/// The upper limit of a health probe's timeout. It must be below the 2 s lock wait timeout of MySQL and MariaDB probes. The agent
/// can see what blocks a probe only while the probe is still waiting.
const PROBE_TIMEOUT_MAX_MS: u64 = 1500;

/// A slow member gets this many times the usual time for a step.
pub(crate) const SLOW_FACTOR: u32 = 4;

/// Raft's timings stop growing here, so that a leader is always elected within seconds.
const RAFT_BASE_MAX_MS: u64 = 15_000;

impl Settings {
    /// These settings with a new `stall_tolerance_ms`, and the timings that follow from it.
    #[must_use]
    pub fn with_stall_tolerance(self, stall_tolerance_ms: u64) -> Self {
        let Self { lease_ms, rpc_timeout_ms, stop_budget_ms, kill_budget_ms, health_budget_ms, .. } = Self::default();
        let base =
            Self { stall_tolerance_ms, lease_ms, rpc_timeout_ms, stop_budget_ms, kill_budget_ms, health_budget_ms, ..self };
        if stall_tolerance_ms == 0 {
            return base;
        }
        // Only an `async` failover waits for the lease to expire, so only there is the lease kept short. In other modes, replicas
        // fence the old primary by no longer acknowledging its commits.
        let margin_ms = if base.durability == Durability::Async { FENCING_MARGIN_MS } else { RESTART_MARGIN_MS };
        Self {
            lease_ms: stall_tolerance_ms.saturating_add(margin_ms),
            rpc_timeout_ms: (stall_tolerance_ms / 5).clamp(rpc_timeout_ms, 5000),
            health_budget_ms: stall_tolerance_ms.saturating_add(PROBE_MARGIN_MS),
            ..base
        }
    }

    pub(super) fn check_tolerance(&self) -> Result<(), UnsafeSettings> {
        let (value, min, max) = (self.stall_tolerance_ms, *TOLERANCE_RANGE_MS.start(), *TOLERANCE_RANGE_MS.end());
        match value {
            0 => Ok(()),
            _ if !TOLERANCE_RANGE_MS.contains(&value) => Err(UnsafeSettings::ToleranceOutOfRange { value, min, max }),
            _ if self.lease() < self.quorum_timeout() => {
                Err(UnsafeSettings::TooShort { name: "lease_ms", value: self.lease_ms, least: value + FENCING_MARGIN_MS })
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn tolerates_stalls(&self) -> bool {
        self.stall_tolerance_ms > 0
    }

    fn tolerance_plus(&self, margin_ms: u64) -> Option<Duration> {
        self.tolerates_stalls().then(|| Duration::from_millis(self.stall_tolerance_ms.saturating_add(margin_ms)))
    }

    /// The duration from which the Raft heartbeat interval and election timeouts are derived. With a stall tolerance it is
    /// capped, because a failover after a crash may have to wait for an election.
    fn raft_base_ms(&self) -> u64 {
        self.election_base_ms().min(RAFT_BASE_MAX_MS)
    }

    fn election_base_ms(&self) -> u64 {
        if self.tolerates_stalls() {
            (self.stall_tolerance_ms / 5 * 3).clamp(BASE_LEASE_MS, RAFT_BASE_MAX_MS)
        } else {
            self.lease_ms
        }
    }

    /// The longest election timeout that the state machine's check assumes. It must not change between releases.
    pub(super) fn checked_election_ms(&self) -> u64 {
        self.election_base_ms() / 5
    }

    /// How late a message or an answer may be before anything is decided without it.
    #[must_use]
    pub fn patience(&self) -> Duration {
        self.tolerance_plus(0).unwrap_or_else(|| self.lease()).max(self.renew_interval() * 3)
    }

    /// The time allowed for a step that takes at most `usual` on fast members. It grows with the stall tolerance, and while a
    /// member `is_slow`.
    #[must_use]
    pub fn deadline(&self, usual: Duration, is_slow: bool) -> Duration {
        let tolerance = Duration::from_millis(self.stall_tolerance_ms.max(DEFAULT_STALL_TOLERANCE_MS));
        let scaled = usual.mul_f64(tolerance.div_duration_f64(Duration::from_millis(DEFAULT_STALL_TOLERANCE_MS)));
        if is_slow { scaled * SLOW_FACTOR } else { scaled }
    }

    /// How long the coordinator waits for a step of a member that keeps reporting. It covers that member's own deadline.
    #[must_use]
    pub fn slow_step_timeout(&self) -> Duration {
        self.deadline(Duration::from_millis(DEFAULT_STALL_TOLERANCE_MS), true)
    }

    pub(super) fn renew_interval_ms(&self) -> u64 {
        (if self.tolerates_stalls() { BASE_LEASE_MS } else { self.lease_ms }) / 6
    }

    /// A member that has not heard from a majority for this long assumes that the others may have failed over.
    #[must_use]
    pub fn quorum_timeout(&self) -> Duration {
        self.tolerance_plus(FENCING_MARGIN_MS).unwrap_or_else(|| self.lease())
    }

    /// With a stall tolerance: how long the coordinator waits for a primary that no member can reach.
    pub(crate) fn silence_timeout(&self) -> Option<Duration> {
        self.tolerance_plus(RENEWAL_MARGIN_MS)
    }

    /// With a stall tolerance: how long the coordinator waits for the primary's agent while replicas still receive from the
    /// primary's server.
    pub(crate) fn agent_restart_timeout(&self) -> Option<Duration> {
        self.tolerance_plus(RESTART_MARGIN_MS)
    }

    pub(crate) fn serving_timeout(&self) -> Duration {
        Duration::from_millis(self.failover.serving_timeout_ms.max(self.stall_tolerance_ms))
    }

    /// The deadline of one health probe on a server that is not overloaded.
    #[must_use]
    pub fn probe_timeout(&self) -> Duration {
        Duration::from_millis((self.health_budget_ms / 3).clamp(50, PROBE_TIMEOUT_MAX_MS))
    }

    /// The timeout of one operation that changes the server's synchronous replicas. Client commits may also wait this long.
    #[must_use]
    pub fn sync_change_timeout(&self) -> Duration {
        Duration::from_millis(self.raft_base_ms())
    }

    /// The heartbeat interval of replication connections.
    #[must_use]
    pub fn replication_heartbeat_ms(&self) -> u64 {
        if self.tolerates_stalls() { 1000 } else { (self.lease_ms / 6).max(100) }
    }

    #[must_use]
    pub fn lease(&self) -> Duration {
        Duration::from_millis(self.lease_ms)
    }

    /// How often a primary renews its lease, and how often a replica reports its status to the Raft leader.
    #[must_use]
    pub fn renew_interval(&self) -> Duration {
        Duration::from_millis(self.renew_interval_ms())
    }

    /// Raft heartbeat interval.
    #[must_use]
    pub fn heartbeat_ms(&self) -> u64 {
        (self.raft_base_ms() / 30).max(10)
    }

    /// Shortest Raft election time-out.
    #[must_use]
    pub fn election_min_ms(&self) -> u64 {
        self.raft_base_ms() / 10
    }

    /// Longest Raft election time-out.
    #[must_use]
    pub fn election_max_ms(&self) -> u64 {
        self.raft_base_ms() / 5
    }

    /// The time that the lease reserves for one call between agents.
    #[must_use]
    pub fn rpc_timeout(&self) -> Duration {
        Duration::from_millis(self.rpc_timeout_ms)
    }

    /// A primary is suspected to have failed after this long without a lease renewal, which is two missed renewals.
    #[must_use]
    pub fn suspicion_timeout(&self) -> Duration {
        self.renew_interval() * 2
    }

    /// The suspicion timeout if the primary's replication connections were also closed: one missed renewal plus its RPC timeout.
    #[must_use]
    pub fn closed_stream_timeout(&self) -> Duration {
        let rpc_timeout_ms = if self.tolerates_stalls() { BASE_LEASE_MS / 10 } else { self.rpc_timeout_ms };
        self.renew_interval() + Duration::from_millis(rpc_timeout_ms)
    }

    /// How long a new Raft leader waits for the leases that earlier leaders granted to expire.
    #[must_use]
    pub fn grant_wait(longest_lease: Duration) -> Duration {
        with_margin(longest_lease)
    }
}
