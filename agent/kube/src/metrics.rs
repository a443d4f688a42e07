//! Metrics of the writes to Kubernetes; see `docs/reference/metrics.md`.

use std::time::Duration;

use prometheus::{Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry};
use regent_core::Epoch;

/// The `reason` labels of failures to point the primary Service to this pod. All are exported from the start.
const ERROR_REASONS: [&str; 6] = ["conflict", "timeout", "denied", "error", "newer_epoch", "unusable"];

/// The metrics of the publisher and the Event recorder.
#[derive(Clone, Debug)]
pub struct KubeMetrics {
    latency: Histogram,
    errors: IntCounterVec,
    epoch: IntGauge,
    published: IntGaugeVec,
    events: IntCounterVec,
    dropped: IntCounter,
}

impl KubeMetrics {
    /// Creates and registers the metrics.
    ///
    /// # Errors
    /// When one of the names is registered already.
    pub fn register(registry: &Registry) -> Result<Self, prometheus::Error> {
        let buckets = vec![0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 15.0, 60.0, 300.0];
        let latency = HistogramOpts::new(
            "regent_publish_seconds",
            "Time from becoming writable until the primary Service points to this pod.",
        );
        let opts = |name: &str, help: &str| Opts::new(name, help);
        let metrics = Self {
            latency: Histogram::with_opts(latency.buckets(buckets))?,
            errors: IntCounterVec::new(opts("regent_publish_errors_total", "Attempts to publish that failed."), &["reason"])?,
            epoch: IntGauge::with_opts(opts("regent_published_epoch", "Newest epoch that this member published."))?,
            published: IntGaugeVec::new(opts("regent_published", "Whether the Service points to this primary."), &[])?,
            events: IntCounterVec::new(opts("regent_events_total", "Events sent to Kubernetes."), &["result"])?,
            dropped: IntCounter::with_opts(opts("regent_events_dropped_total", "Events dropped because the queue was full."))?,
        };
        registry.register(Box::new(metrics.latency.clone()))?;
        registry.register(Box::new(metrics.errors.clone()))?;
        registry.register(Box::new(metrics.epoch.clone()))?;
        registry.register(Box::new(metrics.published.clone()))?;
        registry.register(Box::new(metrics.events.clone()))?;
        registry.register(Box::new(metrics.dropped.clone()))?;
        for reason in ERROR_REASONS {
            metrics.errors.with_label_values(&[reason]);
        }
        for result in ["ok", "failed"] {
            metrics.events.with_label_values(&[result]);
        }
        Ok(metrics)
    }

    /// Records that the primary Service points to this pod in `epoch`. `latency` is `None` if no write was needed.
    pub(crate) fn record_publish(&self, epoch: Epoch, latency: Option<Duration>) {
        if let Some(latency) = latency {
            self.latency.observe(latency.as_secs_f64());
        }
        self.epoch.set(i64::try_from(epoch.0).unwrap_or(i64::MAX));
    }

    /// Whether the Service points to this member. `None`, for a member that is not primary, removes the metric.
    pub(crate) fn set_published(&self, published: Option<bool>) {
        match published {
            Some(published) => self.published.with_label_values(&[] as &[&str]).set(i64::from(published)),
            None => self.published.reset(),
        }
    }

    pub(crate) fn count_error(&self, reason: &str) {
        self.errors.with_label_values(&[reason]).inc();
    }

    pub(crate) fn count_event(&self, ok: bool) {
        self.events.with_label_values(&[if ok { "ok" } else { "failed" }]).inc();
    }

    pub(crate) fn count_dropped(&self) {
        self.dropped.inc();
    }
}
