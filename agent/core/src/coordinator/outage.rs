//! Measures a write outage. It may have begun before this coordinator was elected, so its start comes from the members' reports.

use std::collections::BTreeMap;
use std::time::Duration;

use super::replacement::millis;
use super::{Coordinator, LastReport, Replacement};
use crate::state::PromotionReason;
use crate::time::Clocks;

impl Coordinator {
    /// The duration of each phase of a failover or switchover, in ms. The first phase, `detect`, is extended so that it starts
    /// when the cluster last accepted writes.
    pub(super) fn outage_phases(&self, now: Clocks, replacement: &Replacement) -> BTreeMap<String, f64> {
        let mut phases = replacement.phases_ms.clone();
        if let Some(ago_ms) = self.writable_ago_ms(now).filter(|_| !self.was_writable_until(replacement)) {
            let unaccounted = millis(Duration::from_millis(ago_ms)) - phases.values().sum::<f64>();
            *phases.entry("detect".to_owned()).or_default() += unaccounted.max(0.0);
        }
        phases
    }

    /// Whether writes continued until the primary change began. The coordinator's timing is then more exact than a periodic report.
    fn was_writable_until(&self, replacement: &Replacement) -> bool {
        let was_writable = self.primary_report_if_served().is_some_and(|entry| {
            self.is_fresh(replacement.started, entry) && entry.report.last_writable.is_some_and(|last| last.ago_ms == 0)
        });
        was_writable || replacement.reason == PromotionReason::Switchover || replacement.former_primary.is_source()
    }

    /// The time since the cluster last took writes: as observed by the primary, or else the lowest value that any member reports.
    fn writable_ago_ms(&self, now: Clocks) -> Option<u64> {
        self.observed_writable_ago_ms(now)
            .or_else(|| self.reports.values().filter_map(|entry| reported_writable_ago_ms(now, entry)).min())
    }

    /// The time since the cluster last took writes, as the primary itself observed it. Only this value is sent to members,
    /// because a value relayed back and forth would shrink by the network delay on each trip.
    pub(super) fn observed_writable_ago_ms(&self, now: Clocks) -> Option<u64> {
        if let Some(entry) = self.primary_report_if_served() {
            return reported_writable_ago_ms(now, entry);
        }
        // An older agent reports no observation. Its last lease renewal is the best evidence.
        let primary = self.reports.get(&self.state.primary.as_ref()?.member)?;
        let (_, renewed) = self.lease_renewed_at.filter(|_| primary.report.last_writable.is_none())?;
        u64::try_from(now.at_most_since(renewed).as_millis()).ok()
    }

    /// The primary's last report, if its agent has seen it take writes in this epoch.
    fn primary_report_if_served(&self) -> Option<&LastReport> {
        let primary = self.state.primary.as_ref()?;
        let entry = self.reports.get(&primary.member)?;
        (entry.report.last_writable?.observed_in == Some(primary.epoch)).then_some(&**entry)
    }
}

fn reported_writable_ago_ms(now: Clocks, entry: &LastReport) -> Option<u64> {
    Some(entry.report.last_writable?.aged_by(now.at_most_since(entry.at)).ago_ms)
}
