//! Helpers that create and register metrics.

use prometheus::core::Collector;
use prometheus::{
    Error, Gauge, GaugeVec, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts,
    Registry,
};

/// Histogram buckets for fast operations: 0.5 ms to 5 s.
pub(crate) const FAST_BUCKETS: &[f64] = &[0.0005, 0.001, 0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0];
/// Buckets for phases of a failover: 5 ms to 60 s.
pub(crate) const PHASE_BUCKETS: &[f64] = &[0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0, 60.0];
/// Buckets for copies of a data directory: 0.1 s to 6 h.
pub(crate) const CLONE_BUCKETS: &[f64] = &[0.1, 0.5, 1.0, 5.0, 15.0, 60.0, 300.0, 900.0, 3600.0, 10_800.0, 21_600.0];

pub(super) fn register_collector<C: Collector + Clone + 'static>(registry: &Registry, collector: C) -> Result<C, Error> {
    registry.register(Box::new(collector.clone()))?;
    Ok(collector)
}

pub(crate) fn gauge(registry: &Registry, name: &str, help: &str) -> Result<Gauge, Error> {
    register_collector(registry, Gauge::new(name, help)?)
}

pub(crate) fn int_gauge(registry: &Registry, name: &str, help: &str) -> Result<IntGauge, Error> {
    register_collector(registry, IntGauge::new(name, help)?)
}

/// A gauge with labels. With an empty `labels`, it is a single gauge that `reset` removes from the output.
pub(crate) fn gauges(registry: &Registry, name: &str, help: &str, labels: &[&str]) -> Result<GaugeVec, Error> {
    register_collector(registry, GaugeVec::new(Opts::new(name, help), labels)?)
}

pub(crate) fn int_gauges(registry: &Registry, name: &str, help: &str, labels: &[&str]) -> Result<IntGaugeVec, Error> {
    register_collector(registry, IntGaugeVec::new(Opts::new(name, help), labels)?)
}

pub(crate) fn counter(registry: &Registry, name: &str, help: &str) -> Result<IntCounter, Error> {
    register_collector(registry, IntCounter::new(name, help)?)
}

pub(crate) fn counters(registry: &Registry, name: &str, help: &str, labels: &[&str]) -> Result<IntCounterVec, Error> {
    register_collector(registry, IntCounterVec::new(Opts::new(name, help), labels)?)
}

pub(crate) fn histogram(registry: &Registry, name: &str, help: &str, buckets: &[f64]) -> Result<Histogram, Error> {
    register_collector(registry, Histogram::with_opts(HistogramOpts::new(name, help).buckets(buckets.to_vec()))?)
}

pub(crate) fn histograms(
    registry: &Registry,
    name: &str,
    help: &str,
    label: &str,
    buckets: &[f64],
) -> Result<HistogramVec, Error> {
    register_collector(registry, HistogramVec::new(HistogramOpts::new(name, help).buckets(buckets.to_vec()), &[label])?)
}

/// Mirrors an external counter, which restarts from zero with its process.
pub(crate) fn mirror_counter(counter: &IntCounter, total: Option<u64>) {
    let Some(total) = total else { return };
    if total < counter.get() {
        counter.reset();
    }
    counter.inc_by(total - counter.get());
}
