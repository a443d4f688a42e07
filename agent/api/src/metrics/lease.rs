//! Renewals, fences and health probes.

use std::time::Duration;

use prometheus::{Error, Histogram, HistogramVec, IntCounterVec, Registry};

use super::register::{FAST, counters, histogram, histograms};

/// Renewals and fences.
#[derive(Clone, Debug)]
pub struct LeaseMetrics {
    renew: Histogram,
    denied: IntCounterVec,
    fences: IntCounterVec,
}

/// Health probes.
#[derive(Clone, Debug)]
pub struct ProbeMetrics {
    duration: HistogramVec,
    failures: IntCounterVec,
}

// === impl LeaseMetrics ===

impl LeaseMetrics {
    /// Makes the figures and registers them.
    ///
    /// # Errors
    /// When one of the names is registered already.
    pub fn register(registry: &Registry) -> Result<Self, Error> {
        let metrics = Self {
            renew: histogram(registry, "regent_renew_duration_seconds", "Time from a renewal to its grant.", FAST)?,
            denied: counters(registry, "regent_renew_failures_total", "Lease renewals that were not granted.", &["reason"])?,
            fences: counters(registry, "regent_fence_total", "Fences of the local server.", &["method", "result"])?,
        };
        for method in ["soft", "stop", "kill"] {
            metrics.fences.with_label_values(&[method, "ok"]);
            metrics.fences.with_label_values(&[method, "failed"]);
        }
        for reason in ["denied", "timeout", "no_leader"] {
            metrics.denied.with_label_values(&[reason]);
        }
        Ok(metrics)
    }

    /// A grant came this long after its request was sent.
    pub fn renewed(&self, took: Duration) {
        self.renew.observe(took.as_secs_f64());
    }

    /// No grant came: `denied`, `timeout` or `no_leader`.
    pub fn renew_failed(&self, reason: &str) {
        self.denied.with_label_values(&[reason]).inc();
    }

    /// The server was fenced: method `soft`, `stop` or `kill`.
    pub fn fenced(&self, method: &str, ok: bool) {
        self.fences.with_label_values(&[method, if ok { "ok" } else { "failed" }]).inc();
    }
}

// === impl ProbeMetrics ===

impl ProbeMetrics {
    /// Makes the figures and registers them.
    ///
    /// # Errors
    /// When one of the names is registered already.
    pub fn register(registry: &Registry) -> Result<Self, Error> {
        let metrics = Self {
            duration: histograms(registry, "regent_probe_duration_seconds", "Time of a successful probe.", "probe", FAST)?,
            failures: counters(registry, "regent_probe_failures_total", "Probes that failed.", &["probe", "reason"])?,
        };
        for probe in ["kept", "connect", "write"] {
            metrics.duration.with_label_values(&[probe]);
            metrics.failures.with_label_values(&[probe, "timeout"]);
        }
        Ok(metrics)
    }

    /// A probe succeeded.
    pub fn succeeded(&self, probe: &str, took: Duration) {
        self.duration.with_label_values(&[probe]).observe(took.as_secs_f64());
    }

    /// A probe failed; `reason` is one of few words (`timeout`, `refused`, `error`), never a message.
    pub fn failed(&self, probe: &str, reason: &str) {
        self.failures.with_label_values(&[probe, reason]).inc();
    }
}
