//! Promotes the former primary again after it has restarted in place.

use std::time::Duration;

use super::choice::{enough_answers, find_member_ahead};
use super::{Candidate, Coordinator};
use crate::ids::MemberId;
use crate::message::ServerStatus;
use crate::state::{Phase, PromotionReason};
use crate::time::Clocks;

/// A switchover's target has this long to become eligible. Then the old primary is promoted again.
const ROLLBACK_DELAY: Duration = Duration::from_secs(2);
/// Replicas have this long to become eligible before the former primary is restarted in place.
const RESTART_DELAY: Duration = Duration::from_millis(500);
/// The former primary delays its restart only for a replica that can be promoted within this time of the failover's start. Beyond
/// that, restarting the former primary is probably quicker.
const MAX_PROMOTION_WAIT: Duration = Duration::from_secs(10);

impl Coordinator {
    /// Whether a replica will soon be primary, so that the former primary should delay its restart. An earlier restart would
    /// commit the unacknowledged end of its binlog during crash recovery, and force a reclone.
    pub(super) fn is_successor_imminent(&self, now: Clocks) -> bool {
        let Some(replacement) = &self.replacement else {
            return self.state.phase_of(self.state.epoch) == Some(&Phase::Appointed);
        };
        let left = MAX_PROMOTION_WAIT.saturating_sub(now.at_least_since(replacement.started));
        let is_quick =
            |id| self.fresh_report(now, id).is_some_and(|report| Duration::from_millis(report.apply_ms.unwrap_or(0)) < left);
        let is_ready_soon = |id: &MemberId| self.state.is_candidate(*id) && replacement.is_applying(*id) && is_quick(*id);
        let answered = replacement.counted_members();
        enough_answers(&self.state, &answered) && answered.iter().any(is_ready_soon)
    }

    /// Whether the former primary is preferred to `chosen`, for a bounded time, because:
    /// * it was promoted only recently (anti-flapping);
    /// * a switchover named another target, or the former primary itself;
    /// * a stopped cluster is starting;
    /// * `chosen` is too new for some replica to follow;
    /// * `chosen` has known incorrect rows.
    pub(super) fn prefers_restart(&self, now: Clocks, chosen: Option<MemberId>, candidate: Option<&Candidate>) -> bool {
        let Some(replacement) = self.replacement.as_ref() else { return false };
        let min_interval = Duration::from_millis(self.state.settings.failover.min_interval_ms);
        let timeout = Duration::from_millis(self.state.settings.failover.restart_timeout_ms);
        let recent = self.primary_replaced_at.is_some_and(|at| now.at_least_since(at) < min_interval);
        let died = matches!(replacement.reason, PromotionReason::Crash | PromotionReason::Unhealthy);
        let wrong_target = replacement.reason == PromotionReason::Switchover
            && chosen.is_some_and(|chosen| replacement.target.is_some_and(|to| to != chosen));
        let unsuited = candidate.is_some_and(|candidate| candidate.outruns || candidate.wrong);
        let is_start = chosen.is_some() && self.can_start_cluster_with(now, replacement.former_primary);
        (wrong_target || is_start || (died && (recent || unsuited))) && now.at_least_since(replacement.started) < timeout
    }

    /// Promotes the former primary again. No replica has to report its position. The old lease must have expired. The server must
    /// have restarted without replication, and reported a position that includes `sync.floor`, the minimum for any promotion.
    pub(super) fn restart_in_place(&mut self, now: Clocks, lease_expired: bool, skip_wait: bool) {
        let Some(replacement) = self.replacement.as_ref() else { return };
        let former = replacement.former_primary;
        let rollback = replacement.reason == PromotionReason::Switchover;
        let delay = if rollback || self.state.is_starting() { ROLLBACK_DELAY } else { RESTART_DELAY };
        let waited = if rollback { self.idle_time(now, replacement) } else { now.at_least_since(replacement.freezing_since) };
        let early = waited < delay && !skip_wait;
        if !lease_expired || early || self.state.members.get(&former).is_none_or(|info| info.tags.nofailover) {
            return;
        }
        let Some(report) = self.fresh_report(now, former) else { return };
        // A member that never accepted its promotion will never step down, so do not wait for that.
        let ended = report.vacated >= replacement.epoch || report.epoch < replacement.epoch;
        // Ignore a freeze (an order to stop replicating) for an older epoch. Such a freeze does not forbid a promotion in the
        // next epoch, and would never be lifted during this failover.
        let is_frozen = report.frozen.is_some_and(|(_, up_to)| up_to >= replacement.epoch);
        let ready = report.server == ServerStatus::Running && ended && !is_frozen && !report.leaving;
        let ready = ready && report.life.is_none_or(|life| life == self.state.life);
        let Some(position) = report.position.clone().filter(|_| ready && !report.wants_reclone) else { return };
        if report.lag_ms.is_some_and(|lag| lag > 0) {
            self.status = format!("{former} is restarted in place once it has applied what it had received");
            return;
        }
        if let Some(min_position) = &self.state.sync.floor
            && !position.contains(min_position)
        {
            self.status = format!(
                "{former} cannot be restarted in place: it has not reached the minimum promotion position {min_position}"
            );
            return;
        }
        // Only replicas of this epoch can have the former primary's writes, so compare with those. Ignore members that are being
        // removed.
        let mut followers = self.candidates(now, replacement);
        followers.retain(|id, _| {
            let followed = self.reports.get(id).is_some_and(|last| last.report.epoch == replacement.epoch);
            followed && !self.state.retiring.contains(id)
        });
        if let Some(other) = find_member_ahead(&self.state, &position, &followers) {
            self.status = format!(
                "{former} cannot be restarted in place: {other} holds transactions that it lacks (was its volume restored?); \
                 to keep them, run regentctl failover --allow-data-loss --to {other}"
            );
            return;
        }
        let counted = replacement.answers.keys().copied().filter(|id| self.state.sync.members.contains(id)).collect();
        self.propose_promotion(now, former, counted, Some(position), false);
    }
}
