//! Gauges derived from the status at each scrape. Unknown values are absent, never zero.

use prometheus::{Error, GaugeVec, IntCounter, IntGauge, IntGaugeVec, Registry};
use regent_core::EngineKind;
use regent_core::health::Health;
use regent_core::message::{Role, ServerStatus};
use regent_core::serving::Serving;
use regent_core::state::SyncMode;
use regent_core::view::{ClusterView, MemberView};

use super::register::{counter, gauges, int_gauge, int_gauges};
use crate::health::is_primary;

const BUILD_LABELS: [&str; 2] = ["version", "commit"];
const ROLES: [Role; 6] = [Role::Detached, Role::Frozen, Role::Replica, Role::Promoting, Role::Primary, Role::Witness];
const MODES: [(SyncMode, &str); 4] =
    [(SyncMode::Sync, "sync"), (SyncMode::Degraded, "degraded"), (SyncMode::Async, "async"), (SyncMode::Outside, "outside")];

/// Server, role, position and sync set of this member.
#[derive(Clone, Debug)]
pub struct MemberMetrics {
    supervisor_build: IntGaugeVec,
    writable: IntGauge,
    up: IntGauge,
    role: IntGaugeVec,
    primary: IntGauge,
    epoch: IntGauge,
    lease_remaining: GaugeVec,
    position: GaugeVec,
    lag_bytes: GaugeVec,
    lag_transactions: GaugeVec,
    lag_seconds: GaugeVec,
    commit_delay: GaugeVec,
    estimated_failover: GaugeVec,
    candidate: IntGauge,
    health: IntGaugeVec,
    crashes: IntCounter,
    applier_errors: IntCounter,
    sync_members: IntGauge,
    sync_attached: GaugeVec,
    sync_required: IntGauge,
    sync_mode: IntGaugeVec,
    paused: IntGauge,
    stopped: IntGauge,
    has_primary: IntGauge,
    serving: GaugeVec,
    not_serving: IntGaugeVec,
    rejoin_progress: GaugeVec,
    errors: IntGaugeVec,
    report_age: GaugeVec,
    cdc_retained_bytes: GaugeVec,
}

impl MemberMetrics {
    /// Also registers `regent_build_info`.
    pub fn register(registry: &Registry) -> Result<Self, Error> {
        let build = int_gauges(registry, "regent_build_info", "Build of the agent; always 1.", &BUILD_LABELS)?;
        build.with_label_values(&[regent_sys::build::VERSION, regent_sys::build::commit()]).set(1);
        let optional = |name: &str, help: &str| gauges(registry, name, help, &[]);
        Ok(Self {
            supervisor_build: int_gauges(
                registry,
                "regent_supervisor_build_info",
                "Build of the supervisor; always 1.",
                &BUILD_LABELS,
            )?,
            writable: int_gauge(registry, "regent_writable", "Whether the database itself says that it is writable.")?,
            up: int_gauge(registry, "regent_db_up", "Whether the database server answers.")?,
            role: int_gauges(registry, "regent_role", "Role of the database server: 1 for the current role.", &["role"])?,
            primary: int_gauge(registry, "regent_primary", "Whether the server is writable under a lease of the newest epoch.")?,
            epoch: int_gauge(registry, "regent_epoch", "Newest epoch that this agent knows.")?,
            lease_remaining: optional("regent_lease_remaining_seconds", "Remaining lease time; absent without a lease.")?,
            position: optional("regent_position", "Replication position: LSN or number of transactions.")?,
            lag_bytes: optional("regent_replication_lag_bytes", "WAL that the primary has and this replica lacks.")?,
            lag_transactions: optional(
                "regent_replication_lag_transactions",
                "Transactions that the primary has and this replica lacks.",
            )?,
            lag_seconds: optional("regent_replication_lag_seconds", "Replication lag in time.")?,
            commit_delay: optional("regent_commit_delay_seconds", "How long commits wait so that replicas keep up.")?,
            estimated_failover: optional(
                "regent_estimated_failover_seconds",
                "Estimated time without writes if this replica took over now; absent if it is no candidate.",
            )?,
            candidate: int_gauge(registry, "regent_candidate", "Whether this member is eligible for promotion.")?,
            health: int_gauges(
                registry,
                "regent_health",
                "What this member can be relied on for; absent if unknown.",
                &["what"],
            )?,
            crashes: counter(registry, "regent_server_crashes_total", "Times that the running database server crashed.")?,
            applier_errors: counter(registry, "regent_applier_errors_total", "Times that this replica's applier stopped.")?,
            sync_members: int_gauge(registry, "regent_sync_members", "Replicas in the sync set.")?,
            sync_attached: optional(
                "regent_sync_attached",
                "Replicas in the sync set that receive from this primary; absent on replicas.",
            )?,
            sync_required: int_gauge(registry, "regent_sync_required_acks", "Acknowledgements that a commit waits for.")?,
            sync_mode: int_gauges(registry, "regent_sync_mode", "Replication mode: 1 for the current mode.", &["mode"])?,
            paused: int_gauge(registry, "regent_paused", "Whether automatic failover is off.")?,
            stopped: int_gauge(registry, "regent_stopped", "Whether the cluster was stopped on purpose.")?,
            has_primary: int_gauge(
                registry,
                "regent_has_primary",
                "Whether the cluster has a primary that has not stepped down.",
            )?,
            serving: optional(
                "regent_serving",
                "Whether a write to the cluster would succeed; absent if this agent cannot tell.",
            )?,
            not_serving: int_gauges(
                registry,
                "regent_not_serving",
                "Why a write would fail; absent while serving.",
                &["reason"],
            )?,
            rejoin_progress: optional("regent_rejoin_progress_ratio", "Progress of the running clone; absent without one.")?,
            errors: int_gauges(
                registry,
                "regent_errors",
                "Persistent errors that need attention; absent when resolved.",
                &["what"],
            )?,
            cdc_retained_bytes: gauges(
                registry,
                "regent_change_slot_kept_bytes",
                "WAL retained for a CDC consumer.",
                &["slot", "active"],
            )?,
            report_age: optional("regent_report_age_seconds", "Age of the last report that the Raft leader accepted.")?,
        })
    }

    /// Sets or clears a persistent error, such as a full disk or a wrong password.
    pub fn set_error(&self, kind: &str, is_active: bool) {
        if is_active {
            self.errors.with_label_values(&[kind]).set(1);
        } else {
            // Fails only if the series is already absent.
            let _ = self.errors.remove_label_values(&[kind]);
        }
    }

    pub fn observe(&self, member: &MemberView, cluster: &ClusterView) {
        let seconds = |ms: Option<u64>| ms.map(|ms| ms as f64 / 1000.0);
        self.writable.set(i64::from(member.says_writable));
        self.up.set(i64::from(member.server == ServerStatus::Running));
        for role in ROLES {
            self.role.with_label_values(&[role.as_str()]).set(i64::from(role == member.role));
        }
        self.primary.set(i64::from(is_primary(member, cluster)));
        self.epoch.set(to_i64(cluster.epoch.0));
        set_optional(&self.lease_remaining, seconds(member.lease_ms));
        set_optional(&self.position, member.position_amount.map(|amount| amount as f64));
        let lag = member.lag.map(|lag| lag as f64);
        let is_bytes = cluster.engine == Some(EngineKind::Postgres);
        set_optional(&self.lag_bytes, lag.filter(|_| is_bytes));
        set_optional(&self.lag_transactions, lag.filter(|_| !is_bytes));
        set_optional(&self.lag_seconds, seconds(member.lag_ms));
        set_optional(&self.commit_delay, member.commit_delay_us.map(|us| us as f64 / 1e6));
        set_optional(&self.estimated_failover, seconds(member.estimated_failover_ms));
        self.observe_health(member, cluster);
        self.paused.set(i64::from(cluster.paused));
        self.stopped.set(i64::from(cluster.stopped));
        let vacated = matches!(cluster.phase, Some(regent_core::state::Phase::Vacated { .. }));
        self.has_primary.set(i64::from(cluster.primary.is_some() && !vacated));
        set_optional(&self.rejoin_progress, member.reclone_progress);
        set_optional(&self.report_age, seconds(member.age_ms));
        self.supervisor_build.reset();
        if let Some(build) = member.builds.as_ref().and_then(|builds| builds.supervisor.as_ref()) {
            self.supervisor_build.with_label_values(&[&build.version, &build.commit]).set(1);
        }
        self.cdc_retained_bytes.reset();
        for slot in member.capture.iter().flat_map(|capture| &capture.slots) {
            let active = if slot.active { "true" } else { "false" };
            self.cdc_retained_bytes.with_label_values(&[slot.name.as_str(), active]).set(slot.kept_bytes as f64);
        }
        self.observe_sync(cluster);
        self.observe_serving(member, cluster);
    }

    pub fn count_applier_error(&self) {
        self.applier_errors.inc();
    }

    pub fn count_crash(&self) {
        self.crashes.inc();
    }

    fn observe_health(&self, member: &MemberView, cluster: &ClusterView) {
        let health = Health::of(member, cluster);
        // A healthy primary counts as a candidate too, and the alert `RegentNoCandidate` relies on that.
        let is_healthy_primary = member.role == Role::Primary && member.why_not.is_empty();
        self.candidate.set(i64::from(health.promotable.is_yes() || is_healthy_primary));
        self.health.reset();
        for (what, is_yes) in health.answers().into_iter().filter_map(|(what, answer)| Some((what, answer.known()?))) {
            self.health.with_label_values(&[what]).set(i64::from(is_yes));
        }
    }

    fn observe_serving(&self, member: &MemberView, cluster: &ClusterView) {
        // Export these gauges only on the primary and the Raft leader, because other members do not get the primary's reports. A
        // member that knows no Raft leader exports them too.
        let is_informed = cluster.primary == Some(member.id) || cluster.leader.is_none_or(|leader| leader == member.id);
        let serving = is_informed.then(|| Serving::of(cluster));
        set_optional(&self.serving, serving.as_ref().map(|serving| f64::from(serving.ok)));
        self.not_serving.reset();
        if let Some(serving) = serving.filter(|serving| !serving.ok) {
            self.not_serving.with_label_values(&[&serving.reason]).set(1);
        }
    }

    fn observe_sync(&self, cluster: &ClusterView) {
        self.sync_members.set(to_i64(cluster.sync.members.len() as u64));
        set_optional(&self.sync_attached, cluster.sync.attached.map(|attached| attached as f64));
        self.sync_required.set(i64::from(cluster.sync.required_acks));
        for (mode, name) in MODES {
            self.sync_mode.with_label_values(&[name]).set(i64::from(mode == cluster.sync.mode));
        }
    }
}

fn set_optional(gauge: &GaugeVec, value: Option<f64>) {
    match value {
        Some(value) => gauge.with_label_values::<&str>(&[]).set(value),
        None => gauge.reset(),
    }
}

fn to_i64(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
