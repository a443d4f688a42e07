//! Count, reason, duration and data loss of failovers and switchovers.

use std::time::{Duration, Instant};

use prometheus::{Counter, Error, Gauge, HistogramVec, IntCounterVec, IntGauge, Registry};
use regent_core::EngineKind;
use regent_core::state::PromotionReason;

use super::register::{PHASE_BUCKETS, counters, gauge, histograms, int_gauge, register_collector};

#[derive(Clone, Debug)]
pub struct FailoverMetrics {
    failovers: IntCounterVec,
    switchovers: IntCounterVec,
    phase: HistogramVec,
    outage: Counter,
    last_timestamp: Gauge,
    last_duration: Gauge,
    last_lost_bytes: IntGauge,
    last_lost_transactions: IntGauge,
}

/// A phase of a failover. Each starts when the previous one ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// From when the old primary was last known to be writable until the decision to fail over.
    Detect,
    /// Until the old primary can no longer accept writes.
    Fence,
    /// Until enough replicas have stopped replicating and reported their positions.
    Freeze,
    /// Until the new primary is selected.
    Choose,
    /// Until the promotion is committed and the new primary is writable.
    Promote,
    /// Until the Kubernetes Service points to the new primary.
    Publish,
}

/// The last failover, for gauges.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LastFailover {
    /// Unix time of its end, seconds.
    pub timestamp_seconds: f64,
    /// From the last moment known to be writable until writable again.
    pub duration: Duration,
    /// The known data loss, in bytes (PostgreSQL) or transactions.
    pub lost: u64,
}

/// Times a phase, and records it when `end` is called.
#[derive(Debug)]
pub struct PhaseTimer {
    started: Instant,
    phase: Phase,
}

impl FailoverMetrics {
    pub fn register(registry: &Registry) -> Result<Self, Error> {
        let metrics = Self {
            failovers: counters(registry, "regent_failovers_total", "Unplanned promotions.", &["reason", "result"])?,
            switchovers: counters(registry, "regent_switchovers_total", "Requested switchovers.", &["result"])?,
            phase: histograms(
                registry,
                "regent_failover_phase_seconds",
                "Time of each phase of a failover.",
                "phase",
                PHASE_BUCKETS,
            )?,
            outage: register_collector(
                registry,
                Counter::new("regent_write_outage_seconds_total", "Time without writes that has ended.")?,
            )?,
            last_timestamp: gauge(
                registry,
                "regent_last_failover_timestamp_seconds",
                "Unix time of the last failover; 0 for none.",
            )?,
            last_duration: gauge(registry, "regent_last_failover_duration_seconds", "Time without writes in the last failover.")?,
            last_lost_bytes: int_gauge(
                registry,
                "regent_last_failover_lost_bytes",
                "WAL lost in the last failover: an estimate until the former primary is back.",
            )?,
            last_lost_transactions: int_gauge(
                registry,
                "regent_last_failover_lost_transactions",
                "Transactions lost in the last failover: an estimate until the former primary is back.",
            )?,
        };
        for result in ["ok", "failed"] {
            metrics.switchovers.with_label_values(&[result]);
            for reason in ["crash", "unhealthy", "silent", "not_serving", "forced", "restart"] {
                metrics.failovers.with_label_values(&[reason, result]);
            }
        }
        for phase in Phase::ALL {
            metrics.phase.with_label_values(&[phase.as_str()]);
        }
        Ok(metrics)
    }

    /// Counts a finished promotion as a failover or a switchover. The bootstrap is neither. `served` means that the promotion
    /// succeeded.
    pub fn ended(&self, reason: PromotionReason, served: bool) {
        let result = if served { "ok" } else { "failed" };
        match reason_label(reason) {
            None => {}
            Some("switchover") => self.switchovers.with_label_values(&[result]).inc(),
            Some(label) => self.failovers.with_label_values(&[label, result]).inc(),
        }
    }

    /// Records a write outage that ended on this member.
    pub fn outage(&self, duration: Duration) {
        self.outage.inc_by(duration.as_secs_f64());
    }

    /// Records the duration of one failover phase.
    pub fn phase(&self, phase: Phase, elapsed: Duration) {
        self.phase.with_label_values(&[phase.as_str()]).observe(elapsed.as_secs_f64());
    }

    pub fn set_last_failover(&self, engine: EngineKind, last: LastFailover) {
        self.last_timestamp.set(last.timestamp_seconds);
        self.last_duration.set(last.duration.as_secs_f64());
        self.set_data_loss(engine, last.lost);
    }

    /// Corrects the data loss of the last failover.
    pub fn set_data_loss(&self, engine: EngineKind, lost: u64) {
        let lost = i64::try_from(lost).unwrap_or(i64::MAX);
        let is_bytes = engine == EngineKind::Postgres;
        self.last_lost_bytes.set(if is_bytes { lost } else { 0 });
        self.last_lost_transactions.set(if is_bytes { 0 } else { lost });
    }
}

fn reason_label(reason: PromotionReason) -> Option<&'static str> {
    Some(match reason {
        PromotionReason::Bootstrap => return None,
        PromotionReason::Crash => "crash",
        PromotionReason::Unhealthy => "unhealthy",
        PromotionReason::Silent => "silent",
        PromotionReason::NotServing => "not_serving",
        PromotionReason::Switchover => "switchover",
        PromotionReason::Forced => "forced",
        PromotionReason::Restart => "restart",
    })
}

impl Phase {
    /// In chronological order.
    pub const ALL: [Self; 6] = [Self::Detect, Self::Fence, Self::Freeze, Self::Choose, Self::Promote, Self::Publish];

    /// The phase's name in metric labels and in the promotion history.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Detect => "detect",
            Self::Fence => "fence",
            Self::Freeze => "freeze",
            Self::Choose => "choose",
            Self::Promote => "promote",
            Self::Publish => "publish",
        }
    }
}

impl PhaseTimer {
    #[must_use]
    pub fn begin(phase: Phase) -> Self {
        Self { started: Instant::now(), phase }
    }

    /// Records the phase and returns its duration.
    pub fn end(self, metrics: &FailoverMetrics) -> Duration {
        let elapsed = self.started.elapsed();
        metrics.phase(self.phase, elapsed);
        elapsed
    }
}
