//! Prometheus metrics.

use std::sync::Arc;

use prometheus::{Encoder, Gauge, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry, TextEncoder};

use crate::webhook::serving::Serving;

#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    serving_cert: Arc<Serving>,
    cert_expiry: Gauge,
    /// 1 on the replica that reconciles.
    pub leader: IntGauge,
    /// Pods by `result`: injected, skipped, refused.
    pub injections: IntCounterVec,
    /// Failed reconciliations of a StatefulSet, by `object`.
    pub reconcile_errors: IntCounterVec,
    /// The primary's EndpointSlices that were emptied because their endpoint was stale, by `reason`.
    pub janitor: IntCounterVec,
    /// By `policy`: 1 if that admission policy is enforced, else 0. The policies reject updates of the primary Service or its
    /// EndpointSlices that carry an older epoch, and so come from a former primary.
    pub policies: IntGaugeVec,
    /// Seconds since all StatefulSets were last reconciled. 0 on replicas that were never the leader.
    pub sweep_age: Gauge,
}

impl Metrics {
    pub fn new(serving: Arc<Serving>) -> Result<Self, prometheus::Error> {
        let counter = |name: &str, help: &str, label: &str| IntCounterVec::new(Opts::new(name, help), &[label]);
        let metrics = Self {
            registry: Registry::new(),
            serving_cert: serving,
            cert_expiry: Gauge::new(
                "regent_controller_certificate_expiry_timestamp_seconds",
                "Expiry of the webhook's serving certificate, seconds since 1970.",
            )?,
            leader: IntGauge::new("regent_controller_is_leader", "1 on the replica that reconciles the clusters' objects.")?,
            injections: counter("regent_controller_injections_total", "Pods seen by the webhook, by result.", "result")?,
            reconcile_errors: counter("regent_controller_reconcile_errors_total", "Failed reconciles, by object.", "object")?,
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
        metrics.registry.register(Box::new(metrics.cert_expiry.clone()))?;
        metrics.registry.register(Box::new(metrics.leader.clone()))?;
        metrics.registry.register(Box::new(metrics.injections.clone()))?;
        metrics.registry.register(Box::new(metrics.reconcile_errors.clone()))?;
        metrics.registry.register(Box::new(metrics.janitor.clone()))?;
        metrics.registry.register(Box::new(metrics.policies.clone()))?;
        metrics.registry.register(Box::new(metrics.sweep_age.clone()))?;
        Ok(metrics)
    }

    /// The text that Prometheus scrapes.
    pub fn encode(&self) -> Result<Vec<u8>, prometheus::Error> {
        if let Some(expiry) = self.serving_cert.end() {
            #[allow(clippy::cast_precision_loss, reason = "seconds since 1970 fit")]
            self.cert_expiry.set(expiry.as_second() as f64);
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

    fn metric_names(text: &str) -> BTreeSet<&str> {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        words.filter(|word| word.starts_with("regent_controller_")).collect()
    }

    #[test]
    fn docs_dashboard_and_alerts_match_the_registered_metrics() {
        let metrics = Metrics::new(Arc::new(Serving::default())).unwrap();
        for counter in [&metrics.injections, &metrics.reconcile_errors, &metrics.janitor] {
            counter.with_label_values(&["any"]);
        }
        metrics.policies.with_label_values(&["any"]).set(1);
        let families = metrics.registry.gather();
        let registered: BTreeSet<&str> = families.iter().map(|family| family.name()).collect();
        assert_eq!(metric_names(include_str!("../../docs/reference/metrics.md")), registered);
        for used in
            [include_str!("../../charts/regent/files/dashboard.json"), include_str!("../../charts/regent/files/alerts.yaml")]
        {
            let unknown: Vec<&str> = metric_names(used).difference(&registered).copied().collect();
            assert!(unknown.is_empty(), "{unknown:?}");
        }
    }
}
