//! Consistency check metrics. They are absent on a primary and on a witness.

use prometheus::{Error, GaugeVec, Registry};
use regent_core::message::Role;
use regent_core::view::MemberView;

use super::register::gauges;

/// How this member's data stand against the primary's.
#[derive(Clone, Debug)]
pub struct VerifyMetrics {
    proven: GaugeVec,
    progress: GaugeVec,
    differences: GaugeVec,
    unproven: GaugeVec,
}

// === impl VerifyMetrics ===

impl VerifyMetrics {
    /// Makes the figures and registers them.
    ///
    /// # Errors
    /// When one of the names is registered already.
    pub fn register(registry: &Registry) -> Result<Self, Error> {
        let optional = |name: &str, help: &str| gauges(registry, name, help, &[]);
        Ok(Self {
            proven: optional(
                "regent_verify_proven_timestamp_seconds",
                "Time of the last full consistency check that found no difference; 0: never.",
            )?,
            progress: optional("regent_verify_progress_ratio", "Progress of the running consistency check; absent without one.")?,
            differences: optional("regent_verify_differences", "Tables that differ from the primary's.")?,
            unproven: optional("regent_verify_unproven", "Tables that could not be compared, 5 at most.")?,
        })
    }

    /// Takes the gauges from the view.
    pub fn observe(&self, member: &MemberView) {
        let verify = member.verify.as_ref().filter(|_| member.role != Role::Primary);
        let set = |gauge: &GaugeVec, value: Option<f64>| match value {
            Some(value) => gauge.with_label_values::<&str>(&[]).set(value),
            None => gauge.reset(),
        };
        set(&self.proven, verify.map(|verify| verify.proven_at_ms.unwrap_or_default() as f64 / 1000.0));
        set(&self.progress, verify.and_then(|verify| verify.progress));
        set(&self.differences, verify.map(|verify| verify.differences.len() as f64));
        set(&self.unproven, verify.map(|verify| verify.unproven.len() as f64));
    }
}
