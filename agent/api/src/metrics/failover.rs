//! Failovers and switchovers: how many, why, how long, what was lost.

use std::time::{Duration, Instant};

use prometheus::{Counter, Error, Gauge, HistogramVec, IntCounterVec, IntGauge, Registry};
use regent_core::EngineKind;
use regent_core::state::AppointReason;

use super::register::{PHASES, add, counters, gauge, histograms, int_gauge};

/// Failovers and switchovers.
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

/// A phase of a failover; each begins at the end of the one that ended before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// From the last moment known to be writable to the decision.
    Detect,
    /// Until the old epoch is over.
    Fence,
    /// Until enough members have stopped receiving and answered.
    Freeze,
    /// Until somebody is chosen.
    Choose,
    /// Until the appointment is committed, and the new primary writable.
    Promote,
    /// Until the Service points to it.
    Publish,
}

/// The last failover, for gauges.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LastFailover {
    /// Unix time of its end, seconds.
    pub timestamp_seconds: f64,
    /// From the last moment known to be writable until writable again.
    pub duration: Duration,
    /// What was lost, as far as it is known: bytes (PostgreSQL) or transactions.
    pub lost: u64,
}

/// Measures a phase; counts it when it is told that the phase has ended.
#[derive(Debug)]
pub struct PhaseTimer {
    began: Instant,
    phase: Phase,
}

// === impl FailoverMetrics ===

impl FailoverMetrics {
    /// Makes the figures and registers them.
    ///
    /// # Errors
    /// When one of the names is registered already.
    pub fn register(registry: &Registry) -> Result<Self, Error> {
        let metrics = Self {
            failovers: counters(registry, "regent_failovers_total", "Unplanned promotions.", &["reason", "result"])?,
            switchovers: counters(registry, "regent_switchovers_total", "Requested switchovers.", &["result"])?,
            phase: histograms(registry, "regent_failover_phase_seconds", "Time of each phase of a failover.", "phase", PHASES)?,
            outage: add(registry, Counter::new("regent_write_outage_seconds_total", "Time without writes that has ended.")?)?,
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

    /// An appointment ended. Switchovers are counted apart; a first primary counts as neither.
    pub fn ended(&self, reason: AppointReason, served: bool) {
        let result = if served { "ok" } else { "failed" };
        match reason_word(reason) {
            None => {}
            Some("switchover") => self.switchovers.with_label_values(&[result]).inc(),
            Some(word) => self.failovers.with_label_values(&[word, result]).inc(),
        }
    }

    /// Writes resumed on this member after so long.
    pub fn outage(&self, lasted: Duration) {
        self.outage.inc_by(lasted.as_secs_f64());
    }

    /// A phase took this long.
    pub fn phase(&self, phase: Phase, took: Duration) {
        self.phase.with_label_values(&[phase.as_str()]).observe(took.as_secs_f64());
    }

    /// The last failover.
    pub fn last(&self, engine: EngineKind, last: LastFailover) {
        self.last_timestamp.set(last.timestamp_seconds);
        self.last_duration.set(last.duration.as_secs_f64());
        self.lost(engine, last.lost);
    }

    /// What the last failover lost, known better.
    pub fn lost(&self, engine: EngineKind, lost: u64) {
        let lost = i64::try_from(lost).unwrap_or(i64::MAX);
        let bytes = engine == EngineKind::Postgres;
        self.last_lost_bytes.set(if bytes { lost } else { 0 });
        self.last_lost_transactions.set(if bytes { 0 } else { lost });
    }
}

fn reason_word(reason: AppointReason) -> Option<&'static str> {
    Some(match reason {
        AppointReason::Bootstrap => return None,
        AppointReason::Crash => "crash",
        AppointReason::Unhealthy => "unhealthy",
        AppointReason::Silent => "silent",
        AppointReason::NotServing => "not_serving",
        AppointReason::Switchover => "switchover",
        AppointReason::Forced => "forced",
        AppointReason::Restart => "restart",
    })
}

// === impl Phase ===

impl Phase {
    /// In their order.
    pub const ALL: [Self; 6] = [Self::Detect, Self::Fence, Self::Freeze, Self::Choose, Self::Promote, Self::Publish];

    /// Its label, and its name in the history.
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

// === impl PhaseTimer ===

impl PhaseTimer {
    /// The phase begins now.
    #[must_use]
    pub fn begin(phase: Phase) -> Self {
        Self { began: Instant::now(), phase }
    }

    /// The phase ended; returns how long it took.
    pub fn end(self, metrics: &FailoverMetrics) -> Duration {
        let took = self.began.elapsed();
        metrics.phase(self.phase, took);
        took
    }
}
