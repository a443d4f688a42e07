//! The length of an outage. It may have begun long before this coordinator was elected, so the members' reports date it.

use std::collections::BTreeMap;
use std::time::Duration;

use super::replacement::millis;
use super::{Coordinator, LastReport, Replacement};
use crate::state::PromotionReason;
use crate::time::Clocks;

impl Coordinator {
    /// The phases of `replacement`, with `detect` extended back to the last moment known to be writable.
    pub(super) fn outage_phases(&self, now: Clocks, replacement: &Replacement) -> BTreeMap<String, f64> {
        let mut phases = replacement.phases_ms.clone();
        if let Some(ago_ms) = self.writable_ago_ms(now).filter(|_| !self.saw_writes_end(replacement)) {
            let unaccounted = millis(Duration::from_millis(ago_ms)) - phases.values().sum::<f64>();
            *phases.entry("detect".to_owned()).or_default() += unaccounted.max(0.0);
        }
        phases
    }

    /// Whether writes went on until the replacement began. Its own timing is then more exact than a periodic report.
    fn saw_writes_end(&self, replacement: &Replacement) -> bool {
        let was_writable = self.primary_report().is_some_and(|entry| {
            self.is_fresh(replacement.started, entry) && entry.report.last_writable.is_some_and(|last| last.ago_ms == 0)
        });
        was_writable || replacement.reason == PromotionReason::Switchover || replacement.former.is_source()
    }

    /// By the primary's own observation, or else by the most recent moment that any member knows.
    fn writable_ago_ms(&self, now: Clocks) -> Option<u64> {
        self.observed_writable_ago_ms(now).or_else(|| self.reports.values().filter_map(|entry| ago_ms(now, entry)).min())
    }

    /// Only this is passed on to members: an age that went round in circles would lose the network delay each time.
    pub(super) fn observed_writable_ago_ms(&self, now: Clocks) -> Option<u64> {
        if let Some(entry) = self.primary_report() {
            return ago_ms(now, entry);
        }
        // An older agent reports no observation. Its last lease renewal is the best evidence.
        let primary = self.reports.get(&self.state.primary.as_ref()?.member)?;
        let (_, renewed) = self.renewed_at.filter(|_| primary.report.last_writable.is_none())?;
        u64::try_from(now.at_most_since(renewed).as_millis()).ok()
    }

    /// The primary's last report, if its agent has seen it take writes in this epoch.
    fn primary_report(&self) -> Option<&LastReport> {
        let primary = self.state.primary.as_ref()?;
        let entry = self.reports.get(&primary.member)?;
        (entry.report.last_writable?.observed_in == Some(primary.epoch)).then_some(entry)
    }
}

fn ago_ms(now: Clocks, entry: &LastReport) -> Option<u64> {
    Some(entry.report.last_writable?.after(now.at_most_since(entry.at)).ago_ms)
}
