//! Detects the conditions that require a new primary.

use super::Coordinator;
use crate::member::DEMOTED;
use crate::message::{Notice, NoticeKind, Report, Role, ServerStatus};
use crate::state::{Phase, PromotionReason};
use crate::time::Clocks;
use crate::{Reason, Reasons};

/// Classifies the message with which a member reports its server's exit.
fn classify_exit(reason: &str) -> PromotionReason {
    if Reasons::parse(reason).has(Reason::ServerUnhealthy) { PromotionReason::Unhealthy } else { PromotionReason::Crash }
}

impl Coordinator {
    pub(super) fn on_notice(&mut self, now: Clocks, notice: Notice) {
        let Notice { from, epoch, what } = notice;
        let is_primary = self.state.primary.as_ref().is_some_and(|primary| primary.member == from && primary.epoch == epoch);
        if !is_primary {
            return;
        }
        match what {
            NoticeKind::Exited { reason } => self.ensure_replacement(now, classify_exit(&reason), &reason),
            // Do not treat a lost supervisor as a crash. After a crash, the coordinator may wait for a recently promoted primary
            // to restart. It must not wait like that for a lost host or container.
            NoticeKind::Lost { reason } => self.ensure_replacement(now, PromotionReason::Silent, &reason),
            NoticeKind::Vacated { reason, position } => {
                self.ensure_replacement(now, self.classify_step_down(&reason), &reason);
                self.on_step_down(now, epoch, position);
            }
        }
    }

    /// An earlier Raft leader may have begun the pending switchover.
    fn classify_step_down(&self, reason: &str) -> PromotionReason {
        let is_planned = reason == DEMOTED && self.pending_switchover().is_some_and(|request| !request.allow_data_loss);
        if is_planned { PromotionReason::Switchover } else { classify_exit(reason) }
    }

    fn ensure_replacement(&mut self, now: Clocks, reason: PromotionReason, message: &str) {
        if self.replacement.is_none() && !self.state.paused && !self.state.stopped {
            self.begin_replacement(now, reason, message);
        }
    }

    /// Why the primary must be replaced, if it must.
    pub(super) fn reason_to_replace(&mut self, now: Clocks) -> Option<(PromotionReason, String)> {
        let primary = self.state.primary.clone()?;
        if primary.member.is_source() {
            return self.cutover_trigger(now, &primary);
        }
        if let Some(reason) = self.switchover_trigger(now) {
            return Some(reason);
        }
        if let Some(reason) = self.restore_trigger(now, &primary) {
            return Some(reason);
        }
        if self.state.paused && !self.state.is_starting() {
            self.status = "paused: no automatic failover".to_owned();
            return None;
        }
        if let Phase::Vacated { reason, .. } = &primary.phase {
            return Some((classify_exit(reason), reason.clone()));
        }
        let report = self.reports.get(&primary.member);
        if let Some(last) = report
            && last.report.vacated >= primary.epoch
        {
            let message = last.report.vacated_reason.clone();
            return Some((self.classify_step_down(&message), message));
        }
        if primary.phase == Phase::Appointed {
            let since = self.promoted_at.filter(|(epoch, _)| *epoch == primary.epoch).map_or(self.elected_at, |(_, at)| at);
            let is_working = |report: &Report| {
                matches!(report.role, Role::Promoting | Role::Primary) && report.server == ServerStatus::Running
            };
            // The timeout grows for a slow member, but not for one that does not report.
            let timeout = match self.present_report(now, primary.member) {
                Some(report) if self.network.is_slow || is_working(report) => self.state.slow_promotion_timeout(),
                Some(_) => self.state.promotion_timeout(),
                None => self.state.settings.serving_timeout(),
            };
            let timed_out = now.at_least_since(since) > timeout;
            return timed_out
                .then(|| (PromotionReason::NotServing, format!("{} did not become writable in time", primary.member)));
        }
        self.unreachable_trigger(now, primary.member, primary.epoch)
    }
}
