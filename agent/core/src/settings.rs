//! Cluster settings, replicated by Raft. Unsafe values are rejected with the inequality that they violate.
//!
//! `chaos/reference/generate.py` copies the settings' doc comments into `docs/reference/configuration.md`.

mod initial;
mod limits;
mod timings;
mod values;

use serde::{Deserialize, Serialize};

pub use crate::compat::names::settings::*;
pub use initial::InitialSettings;
pub(crate) use timings::SLOW_FACTOR;
pub use timings::{DEFAULT_STALL_TOLERANCE_MS, DERIVED_TIMINGS, SUSPENSION_LIMIT};

/// The lowest allowed `max_backlog_ms`. Even a replica that keeps up sometimes has this much backlog.
const MIN_BACKLOG_MS: u64 = 200;

/// `max_backlog_ms` of a new MySQL or MariaDB cluster.
pub const DEFAULT_BACKLOG_MS: u64 = 300;

/// The error for `max_backlog_ms` on PostgreSQL.
pub const THROTTLE_UNSUPPORTED: &str = "max_backlog_ms is for MySQL and MariaDB: remove it";

/// Settings that all members share. All times in milliseconds on the wire, so that a file stays readable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Written")]
pub struct Settings {
    /// [Replication mode](../concepts/durability.md). `sync` waits for replicas and degrades if too few are left. `strict` blocks
    /// writes instead. `async` never waits. Default: `sync`.
    pub durability: Durability,
    /// Number of replicas that must acknowledge a commit. `0` means half the database members, rounded down. The effective
    /// maximum is 1 for MariaDB, otherwise the number of replicas. Default: `0`.
    pub required_acks: u32,
    /// MySQL and MariaDB: when a replica acknowledges a transaction. With `memory`, once its kernel has it. With `disk`, once it
    /// is on disk, which is [much slower](../concepts/durability.md). Clusters that predate this setting keep `disk`. Default:
    /// `memory`.
    // Older agents cannot read this field or the next three, so each is omitted while it has the value that they assume.
    #[serde(skip_serializing_if = "Acknowledge::is_disk")]
    pub acknowledge: Acknowledge,
    /// PostgreSQL: write the WAL that [CDC consumers](../connect/cdc.md) need. A change restarts the replicas one by one, then
    /// switches the primary over. Default: `false`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub change_data_capture: bool,
    /// MySQL and MariaDB only. [Throttle commits](../concepts/durability.md) so that a replica can apply its backlog within this
    /// time. Minimum 200. `0` or `null` disables throttling. Default: `300` at bootstrap.
    #[serde(skip_serializing_if = "is_off")]
    pub max_backlog_ms: u64,
    /// How long a silent or stalled primary is [tolerated](#stall-tolerance), from 1000 to 120000. It determines the next five
    /// settings and the Raft timings. With `0` they follow `lease_ms`, as in clusters that predate this setting. Default: `5000`
    /// at bootstrap.
    #[serde(skip_serializing_if = "is_off")]
    pub stall_tolerance_ms: u64,
    /// How long a primary may accept writes after sending its last confirmed lease renewal. From 500 to 600000. Default: derived.
    pub lease_ms: u64,
    /// Time reserved in the lease for one call between agents. A later reply still counts. Minimum 20. Default: derived.
    pub rpc_timeout_ms: u64,
    /// Time reserved for fencing at the end of the lease. Minimum 50. Default: derived.
    pub stop_budget_ms: u64,
    /// Time reserved at the end of the stop budget for the supervisor to kill the server. Minimum 20. Default: derived.
    pub kill_budget_ms: u64,
    /// How long health probes may fail before the primary gives up its epoch. [Some cases](#health-probe-timeouts) allow a
    /// multiple of it. Minimum 100. Default: derived.
    pub health_budget_ms: u64,
    /// Failover limits and timeouts. Default: as listed below.
    pub failover: Failover,
    /// Timeouts for the sync set, the members that take part in synchronous replication. Default: as listed below.
    pub sync: Sync,
}

/// The settings as the user wrote them. Omitted timings are derived from the stall tolerance or the lease.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Written {
    durability: Durability,
    required_acks: u32,
    acknowledge: Option<Acknowledge>,
    change_data_capture: Option<bool>,
    max_backlog_ms: Option<u64>,
    stall_tolerance_ms: Option<u64>,
    lease_ms: Option<u64>,
    rpc_timeout_ms: Option<u64>,
    stop_budget_ms: Option<u64>,
    kill_budget_ms: Option<u64>,
    health_budget_ms: Option<u64>,
    failover: Failover,
    sync: Sync,
}

/// What a commit waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// Commits wait for replicas. With too few replicas, the cluster records `Degraded` in Raft, and commits stop waiting.
    #[default]
    Sync,
    /// Commits wait for replicas, even if too few are left.
    Strict,
    /// Commits do not wait for replicas. A failover may lose up to `max_lag`.
    Async,
}

/// What a replica's acknowledgement guarantees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Acknowledge {
    /// The transaction is on the replica's disk. One thread runs an fsync for each transaction.
    #[default]
    Disk,
    /// The transaction is in the replica's page cache, so it survives any process crash and the loss of any one machine. After a
    /// reboot, a failover does not rely on that replica until it has received the lost transactions again.
    Memory,
}

/// Rules of failover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Failover {
    /// If the primary crashes within this time of the last primary change, Regent restarts it instead of failing over. `0`
    /// disables the rule. Default: `0`.
    pub min_interval_ms: u64,
    /// `async` only. Maximum replication lag of a failover candidate, in bytes (PostgreSQL) or transactions (MySQL, MariaDB).
    /// **Set it for MySQL and MariaDB**, where the default allows a million transactions. Default: `1048576`.
    pub max_lag: u64,
    /// Time allowed for a promotion, but at least the stall tolerance. A server that answers its probes gets four times as long.
    /// While the member's agent responds, it doubles after each consecutive failed promotion, up to 16 times. Minimum 500.
    /// Default: `5000`.
    pub serving_timeout_ms: u64,
    /// How long a restart under `min_interval_ms` may take before Regent fails over. Also how long a failover that may lose
    /// writes waits for a more advanced member that has stopped making progress. Default: `10000`.
    pub restart_timeout_ms: u64,
    /// How long replicas that still hear from an unreachable primary's server may delay the failover. With a stall
    /// tolerance, they may always delay it until 10 s after the tolerance. Default: `3000`.
    pub corroboration_ms: u64,
}

/// Rules of the sync set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Sync {
    /// `sync` only. The cluster degrades after this long with fewer connected replicas than required. It degrades immediately if
    /// no other member responded during the promotion. Minimum 100. Default: `2000`.
    pub degrade_after_ms: u64,
    /// A member that is absent for this long leaves the sync set, if enough members remain. Minimum 500. Default: `10000`.
    pub evict_after_ms: u64,
}

/// Why settings are rejected as unsafe. All values are in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnsafeSettings {
    /// The primary could still write after its lease has expired.
    #[error(
        "renew interval {renew} + rpc_timeout {rpc} + stop_budget {stop} must be less than lease {lease} (milliseconds): raise lease_ms or lower the others"
    )]
    StopOutsideLease { renew: u64, rpc: u64, stop: u64, lease: u64 },
    /// Electing a new Raft leader could outlast the lease, which would stop a healthy primary.
    #[error(
        "2 x election maximum {election} + renew interval {renew} + rpc_timeout {rpc} + stop_budget {stop} must be less than \
         lease {lease} (milliseconds): otherwise losing the Raft leader would stop a healthy primary"
    )]
    ElectionOutsideLease { election: u64, renew: u64, rpc: u64, stop: u64, lease: u64 },
    /// An election could outlast the lease, because some agents still run Raft with the timings of a longer lease.
    #[error(
        "an agent runs Raft with an election maximum of {election} until it restarts: 2 x {election} + renew interval {renew} \
         + rpc_timeout {rpc} + stop_budget {stop} must be less than lease {lease} (milliseconds), or losing the Raft leader \
         would stop a healthy primary: write lease_ms: {lease} into every member's configuration file, restart the agents one \
         by one, then set it again"
    )]
    ElectionStillLonger {
        /// The longest election timeout of any running agent.
        election: u64,
        renew: u64,
        rpc: u64,
        stop: u64,
        lease: u64,
    },
    /// There is no time to block writes before the kill.
    #[error("kill_budget {kill} must be less than stop_budget {stop} (milliseconds)")]
    KillOutsideStop { kill: u64, stop: u64 },
    /// The stall tolerance is neither 0 nor within the allowed range.
    #[error("stall_tolerance_ms = {value} is out of range: use {min} to {max}, or 0 for timings that follow lease_ms")]
    ToleranceOutOfRange { value: u64, min: u64, max: u64 },
    /// The value is too short for a host to meet.
    #[error("{name} = {value} ms is too short: at least {least} ms")]
    TooShort {
        name: &'static str,
        value: u64,
        /// The minimum.
        least: u64,
    },
}

impl From<Written> for Settings {
    fn from(raw: Written) -> Self {
        let derived = match raw.stall_tolerance_ms {
            None | Some(0) => raw.lease_ms.map_or_else(Self::default, Self::with_lease),
            Some(ms) => Self { durability: raw.durability, ..Self::default() }.with_stall_tolerance(ms),
        };
        Self {
            durability: raw.durability,
            required_acks: raw.required_acks,
            acknowledge: raw.acknowledge.unwrap_or_default(),
            change_data_capture: raw.change_data_capture.unwrap_or_default(),
            max_backlog_ms: raw.max_backlog_ms.unwrap_or_default(),
            stall_tolerance_ms: derived.stall_tolerance_ms,
            lease_ms: raw.lease_ms.unwrap_or(derived.lease_ms),
            rpc_timeout_ms: raw.rpc_timeout_ms.unwrap_or(derived.rpc_timeout_ms),
            stop_budget_ms: raw.stop_budget_ms.unwrap_or(derived.stop_budget_ms),
            kill_budget_ms: raw.kill_budget_ms.unwrap_or(derived.kill_budget_ms),
            health_budget_ms: raw.health_budget_ms.unwrap_or(derived.health_budget_ms),
            failover: raw.failover,
            sync: raw.sync,
        }
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self::with_lease(timings::BASE_LEASE_MS)
    }
}

impl Settings {
    /// Whether older agents can read these settings. They do not know `acknowledge: memory`, `change_data_capture`,
    /// `max_backlog_ms` and `stall_tolerance_ms`.
    #[must_use]
    pub fn are_backward_compatible(&self) -> bool {
        self.acknowledge == Acknowledge::Disk && !self.change_data_capture && self.max_backlog_ms == 0 && !self.tolerates_stalls()
    }

    /// The default settings, scaled to another lease.
    #[must_use]
    pub fn with_lease(lease_ms: u64) -> Self {
        Self {
            durability: Durability::Sync,
            required_acks: 0,
            acknowledge: Acknowledge::default(),
            change_data_capture: false,
            max_backlog_ms: 0,
            stall_tolerance_ms: 0,
            lease_ms,
            rpc_timeout_ms: lease_ms / 10,
            stop_budget_ms: lease_ms / 4,
            kill_budget_ms: lease_ms / 10,
            health_budget_ms: lease_ms / 2,
            failover: Failover::default(),
            sync: Sync::default(),
        }
    }

    /// The `fast` profile: a lease of one second.
    #[must_use]
    pub fn fast() -> Self {
        Self::with_lease(1000)
    }

    /// Rejects unsafe settings with the inequality that they violate.
    pub fn check(&self) -> Result<(), UnsafeSettings> {
        self.check_tolerance()?;
        let renew = self.renew_interval_ms();
        let (rpc, stop, lease) = (self.rpc_timeout_ms, self.stop_budget_ms, self.lease_ms);
        for (name, value, least) in [
            ("lease_ms", lease, 500),
            ("rpc_timeout_ms", rpc, 20),
            ("stop_budget_ms", stop, 50),
            ("kill_budget_ms", self.kill_budget_ms, 20),
            ("health_budget_ms", self.health_budget_ms, 100),
            ("failover.serving_timeout_ms", self.failover.serving_timeout_ms, 500),
            ("sync.degrade_after_ms", self.sync.degrade_after_ms, 100),
            ("sync.evict_after_ms", self.sync.evict_after_ms, 500),
        ] {
            if value < least {
                return Err(UnsafeSettings::TooShort { name, value, least });
            }
        }
        if (1..MIN_BACKLOG_MS).contains(&self.max_backlog_ms) {
            return Err(UnsafeSettings::TooShort { name: "max_backlog_ms", value: self.max_backlog_ms, least: MIN_BACKLOG_MS });
        }
        if self.kill_budget_ms >= stop {
            return Err(UnsafeSettings::KillOutsideStop { kill: self.kill_budget_ms, stop });
        }
        if renew.saturating_add(rpc).saturating_add(stop) >= lease {
            return Err(UnsafeSettings::StopOutsideLease { renew, rpc, stop, lease });
        }
        let election = self.checked_election_ms();
        if !self.survives_election(election) {
            return Err(UnsafeSettings::ElectionOutsideLease { election, renew, rpc, stop, lease });
        }
        Ok(())
    }

    /// Whether a healthy primary keeps its lease during a worst-case Raft election, which takes two timeouts of `election` ms.
    fn survives_election(&self, election: u64) -> bool {
        let budgets = [election, election, self.renew_interval_ms(), self.rpc_timeout_ms, self.stop_budget_ms];
        budgets.into_iter().fold(0, u64::saturating_add) < self.lease_ms
    }

    /// Rejects settings that are unsafe until agents restart. Agents before 0.2 read their Raft timings from their configuration
    /// at startup. `election` is the longest election timeout among them, in ms.
    pub fn check_running(&self, election: u64) -> Result<(), UnsafeSettings> {
        let (renew, rpc, stop, lease) = (self.renew_interval_ms(), self.rpc_timeout_ms, self.stop_budget_ms, self.lease_ms);
        if !self.survives_election(election) {
            return Err(UnsafeSettings::ElectionStillLonger { election, renew, rpc, stop, lease });
        }
        Ok(())
    }
}

impl Acknowledge {
    /// Lets serde omit `acknowledge: disk`. Older agents do not know the field, and assume this value.
    #[allow(clippy::trivially_copy_pass_by_ref)]
    fn is_disk(&self) -> bool {
        *self == Self::Disk
    }
}

/// Lets serde omit a setting that is disabled.
#[allow(clippy::trivially_copy_pass_by_ref)]
fn is_off(ms: &u64) -> bool {
    *ms == 0
}

impl Default for Failover {
    fn default() -> Self {
        Self {
            min_interval_ms: 0,
            max_lag: 1 << 20,
            serving_timeout_ms: 5000,
            restart_timeout_ms: 10_000,
            corroboration_ms: 3000,
        }
    }
}

impl Default for Sync {
    fn default() -> Self {
        Self { degrade_after_ms: 2000, evict_after_ms: 10_000 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn huge_timeout_is_rejected_without_overflow() {
        let settings = Settings { rpc_timeout_ms: u64::MAX, ..Settings::default() };
        assert!(matches!(settings.check(), Err(UnsafeSettings::StopOutsideLease { .. })));
    }

    #[test]
    fn default_and_fast_profiles_pass_validation() {
        assert_eq!(Settings::default().check(), Ok(()));
        assert_eq!(Settings::fast().check(), Ok(()));
    }

    #[test]
    fn every_allowed_stall_tolerance_passes_validation_and_round_trips_through_json() {
        for (ms, durability) in (1000..=120_000).step_by(250).flat_map(|ms| [(ms, Durability::Sync), (ms, Durability::Async)]) {
            let settings = Settings { durability, ..Settings::default() }.with_stall_tolerance(ms);
            assert_eq!(settings.check(), Ok(()), "{ms}");
            assert_eq!(serde_json::from_value::<Settings>(serde_json::json!(settings)).expect("settings"), settings);
        }
        for ms in [5, u64::MAX] {
            assert!(matches!(
                Settings::default().with_stall_tolerance(ms).check(),
                Err(UnsafeSettings::ToleranceOutOfRange { .. })
            ));
        }
    }

    #[test]
    fn omitted_timings_are_derived_from_the_lease() {
        let settings: Settings = serde_json::from_str(r#"{"lease_ms": 1000}"#).expect("settings");
        assert_eq!(settings, Settings::fast());
        assert!(serde_json::from_str::<Settings>(r#"{"leese_ms": 1000}"#).is_err());
    }

    #[test]
    fn newer_settings_are_omitted_by_default_for_older_agents() {
        let text = serde_json::to_string(&Settings::default()).expect("settings");
        assert!(!text.contains("acknowledge") && !text.contains("backlog") && !text.contains("stall"), "{text}");
        assert!(!Settings { max_backlog_ms: 500, ..Settings::default() }.are_backward_compatible());
        let chosen = Settings { acknowledge: Acknowledge::Memory, max_backlog_ms: 500, ..Settings::default() };
        let text = serde_json::to_string(&chosen).expect("settings");
        assert_eq!(serde_json::from_str::<Settings>(&text).expect("settings"), chosen);
    }

    #[test]
    fn stop_budget_exceeding_the_lease_is_rejected_with_its_values() {
        let settings = Settings { stop_budget_ms: 2500, ..Settings::default() };
        let error = settings.check().expect_err("unsafe");
        assert!(error.to_string().contains("stop_budget 2500"), "{error}");
    }

    #[test]
    fn shorter_lease_is_rejected_while_agents_run_with_the_old_election_timeout() {
        let (old, new) = (Settings::default(), Settings::fast());
        assert_eq!(new.check(), Ok(()), "safe once Raft uses the new timeouts");
        let error = new.check_running(old.election_max_ms()).expect_err("check against the old election timeout").to_string();
        assert!(error.contains("2 x 600 + renew interval 166") && error.contains("restart the agents one by one"), "{error}");
        assert_eq!(new.check_running(new.election_max_ms()), Ok(()));
        assert_eq!(Settings::with_lease(10_000).check_running(old.election_max_ms()), Ok(()), "a longer lease needs no restart");
    }

    #[test]
    fn an_election_longer_than_the_lease_is_refused() {
        let settings = Settings { rpc_timeout_ms: 900, ..Settings::default() };
        assert!(matches!(settings.check(), Err(UnsafeSettings::ElectionOutsideLease { .. })));
    }
}
