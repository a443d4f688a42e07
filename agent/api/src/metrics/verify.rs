//! Consistency check metrics. They are absent on a primary and on a witness.

use prometheus::{Error, GaugeVec, Registry};
use regent_core::message::Role;
use regent_core::view::MemberView;

use super::register::gauges;

#[derive(Clone, Debug)]
pub struct VerifyMetrics {
    verified_at: GaugeVec,
    progress: GaugeVec,
    differences: GaugeVec,
    unverified: GaugeVec,
}

impl VerifyMetrics {
    pub fn register(registry: &Registry) -> Result<Self, Error> {
        let optional = |name: &str, help: &str| gauges(registry, name, help, &[]);
        Ok(Self {
            verified_at: optional(
                "regent_verify_proven_timestamp_seconds",
                "Time of the last full consistency check that found no difference; 0: never.",
            )?,
            progress: optional("regent_verify_progress_ratio", "Progress of the running consistency check; absent without one.")?,
            differences: optional("regent_verify_differences", "Tables that differ from the primary's.")?,
            unverified: optional("regent_verify_unproven", "Tables that could not be compared, 5 at most.")?,
        })
    }

    pub fn observe(&self, member: &MemberView) {
        let verify = member.verify.as_ref().filter(|_| member.role != Role::Primary);
        let set = |gauge: &GaugeVec, value: Option<f64>| match value {
            Some(value) => gauge.with_label_values::<&str>(&[]).set(value),
            None => gauge.reset(),
        };
        set(&self.verified_at, verify.map(|verify| verify.proven_at_ms.unwrap_or_default() as f64 / 1000.0));
        set(&self.progress, verify.and_then(|verify| verify.progress));
        set(&self.differences, verify.map(|verify| verify.differences.len() as f64));
        set(&self.unverified, verify.map(|verify| verify.unproven.len() as f64));
    }
}
