//! Rejoins of former primaries and of replicas that fell behind.

use std::time::Duration;

use prometheus::{Error, Histogram, IntCounterVec, Registry};

use super::register::{CLONE_BUCKETS, counters, histogram};

#[derive(Clone, Debug)]
pub struct RejoinMetrics {
    rejoins: IntCounterVec,
    duration: Histogram,
}

impl RejoinMetrics {
    pub fn register(registry: &Registry) -> Result<Self, Error> {
        let metrics = Self {
            rejoins: counters(registry, "regent_rejoin_total", "Attempts to rejoin the current primary.", &["method", "result"])?,
            duration: histogram(registry, "regent_rejoin_duration_seconds", "Duration of a successful rejoin.", CLONE_BUCKETS)?,
        };
        for method in ["follow", "rewind", "reclone"] {
            metrics.rejoins.with_label_values(&[method, "ok"]);
            metrics.rejoins.with_label_values(&[method, "failed"]);
        }
        Ok(metrics)
    }

    /// Records a finished rejoin. `method` is `follow`, `rewind` or `reclone`.
    pub fn ended(&self, method: &str, ok: bool, elapsed: Duration) {
        self.rejoins.with_label_values(&[method, if ok { "ok" } else { "failed" }]).inc();
        if ok {
            self.duration.observe(elapsed.as_secs_f64());
        }
    }
}
