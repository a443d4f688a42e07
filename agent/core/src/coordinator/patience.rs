//! How long a change of primary waits for members that are slow, but still there.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Coordinator;
use super::replacement::Replacement;
use crate::ids::MemberId;
use crate::message::{Report, ServerStatus};
use crate::time::Clocks;

/// What the transport between the agents has observed.
#[derive(Debug, Default)]
pub(super) struct Network {
    pub(super) connected: BTreeSet<MemberId>,
    pub(super) is_slow: bool,
}

impl Coordinator {
    /// Notes the members to whose agents a connection is open, and whether messages between agents are late.
    pub fn observe_network(&mut self, connected: BTreeSet<MemberId>, is_slow: bool) {
        self.network = Network { connected, is_slow };
    }

    /// The time allowed for a step that takes at most `usual` in a fast cluster.
    pub(super) fn deadline(&self, usual: Duration) -> Duration {
        self.state.settings.deadline(usual, self.network.is_slow)
    }

    /// The member's report, unless the member has been silent for longer than a slow one may be.
    pub(super) fn present_report(&self, now: Clocks, member: MemberId) -> Option<&Report> {
        let last = self.reports.get(&member)?;
        (now.at_least_since(last.at) < self.state.settings.patience()).then_some(&last.report)
    }

    /// Whether the member reports, or has not yet had the time to report to this leader.
    pub(super) fn is_present(&self, now: Clocks, member: MemberId) -> bool {
        let heard_at = self.reports.get(&member).map_or(self.elected_at, |last| last.at);
        now.at_least_since(heard_at) < self.state.settings.patience()
    }

    /// Whether any member is [awaited](Self::awaits_answer).
    pub(super) fn awaits_answers(&self, now: Clocks) -> bool {
        self.state.databases().any(|(id, _)| self.awaits_answer(now, id))
    }

    /// Whether a replica is there, has yet to answer the freeze, and may be ahead of those that have answered. One whose freeze
    /// has failed is asked again, and is worth the wait only if it is known to be ahead.
    pub(super) fn awaits_answer(&self, now: Clocks, member: MemberId) -> bool {
        let Some(replacement) = &self.replacement else { return false };
        let is_ahead = |report: &Report| {
            let is_usable = report.server == ServerStatus::Running && !report.wants_reclone && !report.leaving;
            let is_covered = |position| replacement.answers.values().any(|timed| timed.answer.position.contains(position));
            is_usable && report.position.as_ref().is_some_and(|position| !is_covered(position))
        };
        let may_answer = match replacement.member_refusals.contains_key(&member) {
            true => self.present_report(now, member).is_some_and(is_ahead),
            false => self.is_present(now, member),
        };
        let is_asked = member != replacement.former_primary && !replacement.answers.contains_key(&member);
        is_asked && may_answer && self.idle_time(now, replacement) < self.state.settings.slow_step_timeout()
    }

    /// Notes whether a replica that holds up the change of primary has applied more of its backlog.
    pub(super) fn record_apply_progress(&mut self, now: Clocks, from: MemberId, report: &Report) {
        let (Some(replacement), Some(before)) = (&mut self.replacement, self.reports.get(&from)) else { return };
        let backlog = |report: &Report| report.unapplied.or(report.apply_ms);
        let has_shrunk = backlog(report).zip(backlog(&before.report)).is_some_and(|(new, old)| new < old);
        if has_shrunk && (replacement.is_applying(from) || !replacement.answers.contains_key(&from)) {
            replacement.applied_at = Some(now);
        }
    }

    /// The time since the replicas were frozen, or last made progress. Progress does not extend a switchover for long, because
    /// its rollback loses nothing.
    pub(super) fn idle_time(&self, now: Clocks, replacement: &Replacement) -> Duration {
        let waited = now.at_least_since(replacement.freezing_since);
        if replacement.is_planned() && waited >= self.state.settings.slow_step_timeout() {
            return waited;
        }
        now.at_least_since(replacement.freezing_since.max_with(replacement.applied_at))
    }
}
