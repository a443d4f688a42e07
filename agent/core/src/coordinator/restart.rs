//! Promotes the former primary again after it has restarted in place.

use std::time::Duration;

use super::choice::{ahead, enough};
use super::{Candidate, Coordinator};
use crate::ids::MemberId;
use crate::message::ServerStatus;
use crate::state::{AppointReason, Phase};
use crate::time::Clocks;

/// A switchover's target has this time to take over; then the old primary is appointed again.
const ROLLBACK_PATIENCE: Duration = Duration::from_secs(2);
/// A former primary is restarted in place at once if no replica can follow it; before that, replicas have this time.
const RESTART_PATIENCE: Duration = Duration::from_millis(500);
/// If a promotion will take longer than this in all, restarting the former primary is probably quicker.
const WORTH_WAITING: Duration = Duration::from_secs(10);

// === impl Coordinator ===

impl Coordinator {
    /// Whether a replica is about to serve. A former primary that restarted before would commit the unacknowledged end of its binlog
    /// during crash recovery, and would need a reclone.
    pub(super) fn successor_soon(&self, now: Clocks) -> bool {
        let Some(replacement) = &self.replacement else {
            return self.state.phase_of(self.state.epoch) == Some(&Phase::Appointed);
        };
        let left = WORTH_WAITING.saturating_sub(now.at_least_since(replacement.began));
        let is_quick =
            |id| self.fresh_report(now, id).is_some_and(|report| Duration::from_millis(report.apply_ms.unwrap_or(0)) < left);
        let comes = |id: &MemberId| self.state.is_candidate(*id) && replacement.applies(*id) && is_quick(*id);
        let answered = replacement.counted();
        enough(&self.state, &answered) && answered.iter().any(comes)
    }

    /// Whether the former primary is rather appointed again than `chosen`, for a bounded time:
    /// * anti-flapping: it was appointed a moment ago;
    /// * a switchover was to end at another member;
    /// * a stopped cluster is starting;
    /// * a replica could not follow so new a server;
    /// * its rows are known to be wrong.
    pub(super) fn prefers_restart(&self, now: Clocks, chosen: Option<MemberId>, candidate: Option<&Candidate>) -> bool {
        let Some(replacement) = self.replacement.as_ref() else { return false };
        let limit = Duration::from_millis(self.state.settings.failover.min_interval_ms);
        let patience = Duration::from_millis(self.state.settings.failover.restart_timeout_ms);
        let recent = self.last_replaced.is_some_and(|at| now.at_least_since(at) < limit);
        let died = matches!(replacement.reason, AppointReason::Crash | AppointReason::Unhealthy);
        let elsewhere = replacement.reason == AppointReason::Switchover
            && chosen.is_some_and(|chosen| replacement.to.is_some_and(|to| to != chosen));
        let unsuited = candidate.is_some_and(|candidate| candidate.outruns || candidate.wrong);
        let starts = chosen.is_some() && self.starts_with(now, replacement.former);
        (elsewhere || starts || (died && (recent || unsuited))) && now.at_least_since(replacement.began) < patience
    }

    /// The member that the state names needs no answers: the end of its own lease, and the floor. It must have restarted
    /// detached, and tell what it holds.
    pub(super) fn restart_in_place(&mut self, now: Clocks, lease_over: bool, hurries: bool) {
        let Some(replacement) = self.replacement.as_ref() else { return };
        let former = replacement.former;
        let rollback = replacement.reason == AppointReason::Switchover;
        let patience = if rollback || self.state.is_starting() { ROLLBACK_PATIENCE } else { RESTART_PATIENCE };
        let early = now.at_least_since(replacement.freezing_since) < patience && !hurries;
        if !lease_over || early || self.state.members.get(&former).is_none_or(|info| info.tags.nofailover) {
            return;
        }
        let Some(report) = self.fresh_report(now, former) else { return };
        // One that never took the order to promote has nothing to vacate: else it would be waited for, for ever.
        let ended = report.vacated >= replacement.epoch || report.epoch < replacement.epoch;
        // A promise for an older epoch says nothing about the next one; nobody else would ever lift it while this goes on.
        let bound = report.frozen.is_some_and(|(_, up_to)| up_to >= replacement.epoch);
        let ready = report.server == ServerStatus::Running && ended && !bound && !report.leaving;
        let ready = ready && report.life.is_none_or(|life| life == self.state.life);
        let Some(position) = report.position.clone().filter(|_| ready && !report.wants_reclone) else { return };
        if report.lag_ms.is_some_and(|lag| lag > 0) {
            self.status = format!("{former} is restarted in place once it has applied what it had received");
            return;
        }
        if let Some(floor) = &self.state.sync.floor
            && !position.contains(floor)
        {
            self.status =
                format!("{former} cannot be restarted in place: it has not reached the minimum promotion position {floor}");
            return;
        }
        // Only who followed this epoch can hold what it wrote; who is to go is not asked.
        let mut followers = self.candidates(now, replacement);
        followers.retain(|id, _| {
            let followed = self.seen.get(id).is_some_and(|seen| seen.report.epoch == replacement.epoch);
            followed && !self.state.retiring.contains(id)
        });
        if let Some(other) = ahead(&self.state, &position, &followers) {
            self.status = format!(
                "{former} cannot be restarted in place: {other} holds transactions that it lacks (was its volume restored?); \
                 to keep them, run regentctl failover --allow-data-loss --to {other}"
            );
            return;
        }
        let counted = replacement.answers.keys().copied().filter(|id| self.state.sync.members.contains(id)).collect();
        self.appoint(now, former, counted, Some(position), false);
    }
}
