//! Prometheus metrics.

use std::sync::Arc;

use prometheus::{Encoder, Gauge, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry, TextEncoder};

use crate::webhook::serving::Serving;

/// All figures of the controller.
#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    serving: Arc<Serving>,
    expiry: Gauge,
    /// 1 on the replica that reconciles.
    pub leader: IntGauge,
    /// Pods by `result`: injected, skipped, refused.
    pub injections: IntCounterVec,
    /// Rounds over a StatefulSet that failed, by `object`.
    pub reconcile_errors: IntCounterVec,
    /// Slices emptied, by `reason`.
    pub janitor: IntCounterVec,
    /// Admission policies that refuse older epochs, by `policy`: 1 in force, 0 not.
    pub policies: IntGaugeVec,
    /// Seconds since the last complete look at all StatefulSets; 0 on replicas that never led.
    pub sweep_age: Gauge,
}

// === impl Metrics ===

impl Metrics {
    /// Figures with a registry of their own.
    ///
    /// # Errors
    /// When a name is taken twice: a defect.
    pub fn new(serving: Arc<Serving>) -> Result<Self, prometheus::Error> {
        let counter = |name: &str, help: &str, label: &str| IntCounterVec::new(Opts::new(name, help), &[label]);
        let metrics = Self {
            registry: Registry::new(),
            serving,
            expiry: Gauge::new(
                "regent_controller_certificate_expiry_timestamp_seconds",
                "Expiry of the webhook's serving certificate, seconds since 1970.",
            )?,
            leader: IntGauge::new("regent_controller_is_leader", "1 on the replica that reconciles the clusters' objects.")?,
            injections: counter("regent_controller_injections_total", "Pods seen by the webhook, by result.", "result")?,
            reconcile_errors: counter("regent_controller_reconcile_errors_total", "Failed rounds, by object.", "object")?,
            janitor: counter("regent_controller_janitor_total", "Primary slices emptied, by reason.", "reason")?,
            policies: IntGaugeVec::new(
                Opts::new("regent_controller_policy_in_force", "1 while the admission policy refuses older epochs."),
                &["policy"],
            )?,
            sweep_age: Gauge::new("regent_controller_sweep_age_seconds", "Seconds since all StatefulSets were last reconciled.")?,
        };
        for result in ["injected", "skipped", "refused"] {
            metrics.injections.with_label_values(&[result]);
        }
        metrics.registry.register(Box::new(metrics.expiry.clone()))?;
        metrics.registry.register(Box::new(metrics.leader.clone()))?;
        metrics.registry.register(Box::new(metrics.injections.clone()))?;
        metrics.registry.register(Box::new(metrics.reconcile_errors.clone()))?;
        metrics.registry.register(Box::new(metrics.janitor.clone()))?;
        metrics.registry.register(Box::new(metrics.policies.clone()))?;
        metrics.registry.register(Box::new(metrics.sweep_age.clone()))?;
        Ok(metrics)
    }

    /// The text that Prometheus scrapes.
    ///
    /// # Errors
    /// When a figure cannot be written as text: a defect.
    pub fn encode(&self) -> Result<Vec<u8>, prometheus::Error> {
        if let Some(end) = self.serving.end() {
            #[allow(clippy::cast_precision_loss, reason = "seconds since 1970 fit")]
            self.expiry.set(end.as_second() as f64);
        }
        let mut text = Vec::new();
        TextEncoder::new().encode(&self.registry.gather(), &mut text)?;
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn named(text: &str) -> BTreeSet<&str> {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        words.filter(|word| word.starts_with("regent_controller_")).collect()
    }

    #[test]
    fn docs_dashboard_and_alerts_name_the_figures_that_there_are() {
        let metrics = Metrics::new(Arc::new(Serving::default())).unwrap();
        for counter in [&metrics.injections, &metrics.reconcile_errors, &metrics.janitor] {
            counter.with_label_values(&["any"]);
        }
        metrics.policies.with_label_values(&["any"]).set(1);
        let families = metrics.registry.gather();
        let there: BTreeSet<&str> = families.iter().map(|family| family.name()).collect();
        assert_eq!(named(include_str!("../../docs/reference/metrics.md")), there);
        for used in
            [include_str!("../../charts/regent/files/dashboard.json"), include_str!("../../charts/regent/files/alerts.yaml")]
        {
            let unknown: Vec<&str> = named(used).difference(&there).copied().collect();
            assert!(unknown.is_empty(), "{unknown:?}");
        }
    }
}
