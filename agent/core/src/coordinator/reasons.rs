//! Detects the conditions that require a new primary.

use std::time::Duration;

use super::Coordinator;
use crate::Reason;
use crate::message::{Notice, NoticeKind};
use crate::state::{AppointReason, Phase};
use crate::time::Clocks;

/// By the words with which a member tells the end of its server.
fn ended(reason: &str) -> AppointReason {
    if Reason::ServerUnhealthy.is_in(reason) { AppointReason::Unhealthy } else { AppointReason::Crash }
}

// === impl Coordinator ===

impl Coordinator {
    pub(super) fn notice(&mut self, now: Clocks, notice: Notice) {
        let Notice { from, epoch, what } = notice;
        let primary = self.state.primary.as_ref().is_some_and(|primary| primary.member == from && primary.epoch == epoch);
        if !primary {
            return;
        }
        match what {
            NoticeKind::Exited { reason } => self.begin_unless_begun(now, ended(&reason), &reason),
            // Not a crash: whoever lost a machine or a container is not waited for, however young its epoch is.
            NoticeKind::Lost { reason } => self.begin_unless_begun(now, AppointReason::Silent, &reason),
            NoticeKind::Vacated { reason, position } => {
                self.begin_unless_begun(now, ended(&reason), &reason);
                self.note_vacated(now, epoch, position);
            }
        }
    }

    fn begin_unless_begun(&mut self, now: Clocks, reason: AppointReason, why: &str) {
        if self.replacement.is_none() && !self.state.paused && !self.state.stopped {
            self.begin_replacement(now, reason, why);
        }
    }

    /// Why the primary must be replaced, if it must.
    pub(super) fn reason_to_replace(&mut self, now: Clocks) -> Option<(AppointReason, String)> {
        let primary = self.state.primary.clone()?;
        let settings = self.state.settings.clone();
        if primary.member.is_outside() {
            return self.take_over_wanted(now, &primary);
        }
        if let Some(reason) = self.switchover_wanted(now) {
            return Some(reason);
        }
        if let Some(reason) = self.restore_wanted(now, &primary) {
            return Some(reason);
        }
        if self.state.paused && !self.state.is_starting() {
            self.status = "paused: no automatic failover".to_owned();
            return None;
        }
        if let Phase::Vacated { reason, .. } = &primary.phase {
            return Some((ended(reason), reason.clone()));
        }
        let report = self.seen.get(&primary.member);
        if let Some(seen) = report
            && seen.report.vacated >= primary.epoch
        {
            let why = seen.report.vacated_reason.clone();
            return Some((ended(&why), why));
        }
        if primary.phase == Phase::Appointed {
            let since = self.appointed_at.filter(|(epoch, _)| *epoch == primary.epoch).map_or(self.elected_at, |(_, at)| at);
            // The back-off is for a slow member, not for a dead one.
            let patience = match self.fresh_report(now, primary.member) {
                Some(_) => self.state.promotion_timeout(),
                None => Duration::from_millis(settings.failover.serving_timeout_ms),
            };
            let late = now.at_least_since(since) > patience;
            return late.then(|| (AppointReason::NotServing, format!("{} did not become writable in time", primary.member)));
        }
        self.silent(now, primary.member, primary.epoch)
    }
}
