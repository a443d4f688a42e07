//! Metrics of lease renewals, fencing and health probes.

use std::time::Duration;

use prometheus::{Error, Histogram, HistogramVec, IntCounterVec, Registry};

use super::register::{FAST_BUCKETS, counters, histogram, histograms};

#[derive(Clone, Debug)]
pub struct LeaseMetrics {
    renewal_duration: Histogram,
    renewal_failures: IntCounterVec,
    fences: IntCounterVec,
}

#[derive(Clone, Debug)]
pub struct ProbeMetrics {
    duration: HistogramVec,
    failures: IntCounterVec,
}

impl LeaseMetrics {
    pub fn register(registry: &Registry) -> Result<Self, Error> {
        let metrics = Self {
            renewal_duration: histogram(
                registry,
                "regent_renew_duration_seconds",
                "Time from a renewal to its grant.",
                FAST_BUCKETS,
            )?,
            renewal_failures: counters(
                registry,
                "regent_renew_failures_total",
                "Lease renewals that were not granted.",
                &["reason"],
            )?,
            fences: counters(registry, "regent_fence_total", "Fences of the local server.", &["method", "result"])?,
        };
        for method in ["soft", "stop", "kill"] {
            metrics.fences.with_label_values(&[method, "ok"]);
            metrics.fences.with_label_values(&[method, "failed"]);
        }
        for reason in ["denied", "timeout", "no_leader"] {
            metrics.renewal_failures.with_label_values(&[reason]);
        }
        Ok(metrics)
    }

    /// Records the time from a renewal request to its grant.
    pub fn renewed(&self, elapsed: Duration) {
        self.renewal_duration.observe(elapsed.as_secs_f64());
    }

    /// Counts a failed lease renewal. `reason` is `denied`, `timeout` or `no_leader`.
    pub fn renew_failed(&self, reason: &str) {
        self.renewal_failures.with_label_values(&[reason]).inc();
    }

    /// Counts an attempt to fence the local server. `method` is `soft`, `stop` or `kill`.
    pub fn fenced(&self, method: &str, ok: bool) {
        self.fences.with_label_values(&[method, if ok { "ok" } else { "failed" }]).inc();
    }
}

impl ProbeMetrics {
    pub fn register(registry: &Registry) -> Result<Self, Error> {
        let metrics = Self {
            duration: histograms(
                registry,
                "regent_probe_duration_seconds",
                "Time of a successful probe.",
                "probe",
                FAST_BUCKETS,
            )?,
            failures: counters(registry, "regent_probe_failures_total", "Probes that failed.", &["probe", "reason"])?,
        };
        for probe in ["kept", "connect", "write"] {
            metrics.duration.with_label_values(&[probe]);
            metrics.failures.with_label_values(&[probe, "timeout"]);
        }
        Ok(metrics)
    }

    pub fn succeeded(&self, probe: &str, elapsed: Duration) {
        self.duration.with_label_values(&[probe]).observe(elapsed.as_secs_f64());
    }

    /// Counts a failed probe. `reason` is a fixed label (`timeout`, `refused`, `error`), never a message.
    pub fn failed(&self, probe: &str, reason: &str) {
        self.failures.with_label_values(&[probe, reason]).inc();
    }
}
