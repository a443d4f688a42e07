//! Coordinates a standby cluster and its cutover from the source server.
//!
//! ```text
//!   source is primary ── all members replicate from it; the first empty one clones it, the others clone a member
//!   cutover requested ──► Demote it ──► Vacate{its last position} ──► Freeze all once they reach it ──► promote
//!        └ not fenced, or no member catches up in time ──► the source is made primary again, and unfenced
//! ```
//!
//! The source has no agent, so the Raft leader acts and reports for it. `Vacate` records that the source has stepped down, and
//! `Freeze` stops a member's replication.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use super::housekeeping::PROMOTE_RETRY;
use super::replacement::{ORDER_RETRY, Stage};
use super::{Coordinator, Output};
use crate::Reason;
use crate::ids::{EngineKind, MemberId};
use crate::message::{Ineligible, Report, ServerStatus};
use crate::position::Position;
use crate::state::{Phase, Primary, PromotionReason, Switchover};
use crate::time::Clocks;

/// If fencing the source takes longer than this, the cutover is rolled back.
const FENCE_TIMEOUT: Duration = Duration::from_secs(6);
/// The fence timeout for PostgreSQL, where the other site's primary must shut down. It has already flushed its buffers by then.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(16);
/// How long members have to reach the old primary's final position.
pub(super) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// The source counts as down when no replica has received anything from it for this long.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a forced cutover waits for proof that the source is down. Probing an unreachable host takes seconds.
const SOURCE_PROBE_TIMEOUT: Duration = Duration::from_secs(10);

impl Coordinator {
    /// The reason to start or resume a cutover now, if there is one. Only an operator starts a cutover, because an unreachable
    /// source may still take writes.
    pub(super) fn cutover_trigger(&mut self, now: Clocks, primary: &Primary) -> Option<(PromotionReason, String)> {
        let forced = self.pending_switchover().filter(|request| request.allow_data_loss).cloned();
        match (&primary.phase, forced) {
            // The source is already fenced and takes no new writes, so there is no need to prove that it is down.
            (Phase::Vacated { .. }, Some(request)) => Some((PromotionReason::Forced, request.reason)),
            // Resume the cutover of an earlier coordinator.
            (Phase::Vacated { reason, .. }, None) => Some((PromotionReason::Switchover, reason.clone())),
            (_, Some(request)) => self.forced_cutover_trigger(now, &request),
            (Phase::Appointed, None) => None,
            (Phase::Serving, None) => self.switchover_trigger(now),
        }
    }

    fn forced_cutover_trigger(&mut self, now: Clocks, request: &Switchover) -> Option<(PromotionReason, String)> {
        let Some(reason) = self.forced_cutover_refusal(now) else {
            return Some((PromotionReason::Forced, request.reason.clone()));
        };
        self.switchover_blocked.take_if(|(id, _)| *id != request.id);
        let (_, since) = *self.switchover_blocked.get_or_insert((request.id, now));
        if now.at_least_since(since) > SOURCE_PROBE_TIMEOUT {
            self.abort_switchover(now, &reason);
        }
        None
    }

    /// Why a forced cutover is refused, or `None` if the source is known to be down. A forced cutover does not fence the source,
    /// so a running source could still take writes. A missing report does not prove that the source is down.
    fn forced_cutover_refusal(&self, now: Clocks) -> Option<String> {
        let Some(report) = self.fresh_report(now, MemberId::SOURCE) else {
            return Some("the Raft leader does not know yet whether the source server is down: try again shortly".to_owned());
        };
        if report.server != ServerStatus::Stopped {
            let problem = if report.trouble.is_empty() { String::new() } else { format!(" ({})", report.trouble) };
            let refusal =
                format!("the source server is still up{problem}: cut over without --lost, or stop it permanently first");
            return Some(Reason::SourceStillUp.tag(refusal));
        }
        // A connection to a failed host stays open for a long time, so judge by heartbeats, which a live source sends every second.
        let wait_left = |report: &Report| {
            let idle = Duration::from_millis(report.receiver.filter(|receiver| receiver.connected)?.silent_ms);
            SOURCE_TIMEOUT.checked_sub(idle).filter(|left| !left.is_zero())
        };
        let last = self.state.databases().filter_map(|(id, _)| Some((wait_left(self.fresh_report(now, id)?)?, id))).max()?;
        let (left, member) = (last.0.as_secs() + 1, last.1);
        Some(format!(
            "{member} has just heard from the source server: stop the source permanently; if it is down, try again in {left} s"
        ))
    }

    /// Whether a forced request may override the primary change in progress.
    pub(super) fn may_force_replacement(&self, now: Clocks) -> bool {
        let vacated = self.replacement.as_ref().is_some_and(|replacement| replacement.stepped_down);
        !self.state.is_standby() || vacated || self.forced_cutover_refusal(now).is_none()
    }

    /// Why the source's state prevents a cutover now.
    pub(super) fn source_refusal_reason(&self, now: Clocks) -> Option<String> {
        match self.fresh_report(now, MemberId::SOURCE) {
            None => Some("the source server's status is not known yet: try again shortly".to_owned()),
            // A running source with a reported problem also blocks the cutover: the operator may have to fence it manually.
            Some(report) if report.server != ServerStatus::Running || !report.trouble.is_empty() => Some(report.trouble.clone()),
            Some(_) => None,
        }
    }

    /// The source's last reported position, if this is a standby cluster.
    pub(super) fn source_position(&self) -> Option<Position> {
        if self.state.is_standby() { self.primary_position().cloned() } else { None }
    }

    /// The server from which member `id` is cloned, if it needs a clone. `None`: no donor is available yet.
    pub(super) fn donor_for(&self, now: Clocks, id: MemberId, primary: MemberId) -> Option<MemberId> {
        if !primary.is_source() {
            return Some(primary);
        }
        let streams = |id| self.fresh(now, id).is_some_and(|last| last.is_current_replica(last.report.epoch));
        let reports = || self.state.active_databases().filter_map(|(id, _)| Some((id, self.fresh_report(now, id)?)));
        if let Some((donor, _)) = reports().find(|(other, _)| *other != id && streams(*other)) {
            return Some(donor);
        }
        // Only one member at a time clones the source, which is serving clients.
        let lacks_data = |report: &Report| report.empty || report.server == ServerStatus::Recloning;
        let has_data = self.fresh_report(now, id).is_some_and(|report| !lacks_data(report));
        let first = reports().find(|(_, report)| lacks_data(report)).map(|(first, _)| first);
        let source_is_up = self.fresh_report(now, MemberId::SOURCE).is_some_and(|report| report.server == ServerStatus::Running);
        (has_data || (source_is_up && first == Some(id))).then_some(primary)
    }

    /// Routine work of a standby cluster while no cutover is running.
    pub(super) fn housekeep_standby(&mut self, now: Clocks, primary: &Primary) {
        let report = self.fresh_report(now, MemberId::SOURCE);
        let problem = report.map_or("its status is not known yet", |report| report.trouble.as_str());
        self.status = match (&primary.phase, problem) {
            (Phase::Appointed, _) => "re-enabling writes on the source server".to_owned(),
            (_, "") if self.switchover_obstacle(now, None).is_some() => {
                "standby of the source server: no member is ready for a cutover".to_owned()
            }
            (_, "") => "standby of the source server: regentctl cutover promotes this cluster".to_owned(),
            (_, problem) => format!("standby of the source server: {problem}"),
        };
        let just_sent = self.promote_sent_at.is_some_and(|at| now.at_least_since(at) < PROMOTE_RETRY);
        if primary.phase == Phase::Appointed && !just_sent {
            self.send_promote(now, primary.member, primary.epoch, None);
        }
        self.move_leadership_off_witness(now);
        self.send_follow_orders(now, false);
    }

    /// A witness cannot connect to the source, so it transfers Raft leadership to a database member.
    fn move_leadership_off_witness(&mut self, now: Clocks) {
        let witness = self.state.members.get(&self.me).is_some_and(|info| info.witness);
        if !witness || self.leadership_transfer_sent_at.is_some_and(|at| now.at_least_since(at) < FENCE_TIMEOUT) {
            return;
        }
        let target = self.state.active_databases().map(|(id, _)| id).find(|id| self.fresh_report(now, *id).is_some());
        if let Some(to) = target {
            self.leadership_transfer_sent_at = Some(now);
            self.outputs.push_back(Output::Transfer { to });
        }
    }

    fn fence_timeout(&self, is_working: bool) -> Duration {
        let usual = if self.state.engine() == Some(EngineKind::Postgres) { SHUTDOWN_TIMEOUT } else { FENCE_TIMEOUT };
        self.state.settings.deadline(usual, is_working)
    }

    pub(super) fn drive_cutover(&mut self, now: Clocks) {
        let Some(replacement) = self.replacement.as_ref() else { return };
        let waited = now.at_least_since(replacement.started);
        // While the order is under way, its own deadlines apply, which grow for a slow source that answers.
        let is_working = replacement.demote_lost_at.is_none()
            && self.present_report(now, MemberId::SOURCE).is_some_and(|report| report.server == ServerStatus::Running);
        let fence_timeout = self.fence_timeout(is_working);
        let lost = replacement.forced && !replacement.stepped_down;
        match replacement.stage {
            Stage::Promoting { .. } => "waiting for Raft to commit the promotion".clone_into(&mut self.status),
            Stage::Demoting if waited > fence_timeout => self.roll_back_cutover(now, "the source server was not fenced in time"),
            Stage::Demoting => "cutover: blocking writes on the source server".clone_into(&mut self.status),
            Stage::Freezing if lost && self.source_is_back(now) => {
                let refusal = "the source server responds, so data loss is avoidable: cut over without --lost";
                self.abort_switchover(now, &Reason::SourceStillUp.tag(refusal));
            }
            Stage::Freezing => {
                self.send_freeze(now);
                self.choose_successor(now);
            }
        }
    }

    /// A message suffix that describes the data loss that an operator has accepted. A lost source's last writes cannot be
    /// counted, so the suffix gives its last known position instead.
    pub(super) fn describe_loss(&self, now: Clocks, former: MemberId, resumed: &Position) -> String {
        match self.timed_primary_position() {
            Some((at, position)) if former.is_source() => {
                let age = now.at_least_since(at).as_secs_f64();
                let unknown = Reason::LossUnknown.tag("its later writes are unknown");
                format!("; the source was at {position} {age:.1} s earlier, and this cluster continues from {resumed}; {unknown}")
            }
            _ => String::new(),
        }
    }

    fn source_is_back(&self, now: Clocks) -> bool {
        self.fresh_report(now, MemberId::SOURCE).is_some_and(|report| report.server != ServerStatus::Stopped)
    }

    /// Promotes the eligible member that has most of the source's writes.
    fn choose_successor(&mut self, now: Clocks) {
        let Some(replacement) = self.replacement.as_ref() else { return };
        let waited = now.at_least_since(replacement.freezing_since);
        let (to, forced) = (replacement.target, replacement.forced);
        let candidates = self.candidates(now, replacement);
        let info = |id: &MemberId| self.state.members.get(id);
        let is_eligible = |id: &MemberId| info(id).is_some_and(|info| !info.tags.nofailover) && !self.state.retiring.contains(id);
        let priority = |id: &MemberId| info(id).map_or(0, |info| info.tags.priority);
        let has_followed = |id: &MemberId| {
            !forced || self.reports.get(id).is_none_or(|last| last.warning_of(Reason::NeverFollowedSite).is_none())
        };
        // A diverged member's own writes add to its position, so first compare what each lacks of the source's. If that
        // is unknown, a member that has replicated from the source is the safer choice.
        let missing = |position: &Position| self.primary_position().and_then(|source| position.missing_from(source));
        let progress = |id: &MemberId, position: &Position| {
            (missing(position).map(Reverse), has_followed(id), position.timeline(), position.amount())
        };
        let successor = candidates
            .iter()
            .filter(|(id, candidate)| candidate.unfit.is_none() && is_eligible(id) && to.is_none_or(|to| to == **id))
            .max_by_key(|(id, candidate)| (progress(id, &candidate.position), !candidate.outruns, priority(id), Reverse(**id)));
        // Only a forced cutover can pass over a member with more data. Otherwise each candidate has the final position.
        let awaits_others = self.awaits_answers(now) && ((forced && to.is_none()) || successor.is_none() || waited < ORDER_RETRY);
        // A forced cutover without a named target waits for a more advanced member that is still applying transactions. After a
        // timeout, that member is marked ineligible.
        let applier_is_ahead = |best: MemberId, position: &Position| {
            let mut appliers =
                candidates.iter().filter(|(id, candidate)| is_eligible(id) && candidate.unfit == Some(Ineligible::Applies));
            forced
                && to.is_none()
                && appliers.any(|(id, candidate)| progress(id, &candidate.position) > progress(&best, position))
        };
        match successor.map(|(id, candidate)| (*id, candidate.position.clone())) {
            Some(_) if awaits_others => {}
            Some((best, position)) if applier_is_ahead(best, &position) => {
                "cutover: the most advanced member is still applying transactions".clone_into(&mut self.status);
            }
            Some((successor, position)) => {
                let counted: BTreeSet<MemberId> = candidates.keys().copied().collect();
                self.propose_promotion(now, successor, counted, Some(position), forced);
            }
            None if awaits_others || self.idle_time(now, replacement) < self.deadline(CATCH_UP_TIMEOUT) => {
                "cutover: members are receiving the source server's last writes".clone_into(&mut self.status)
            }
            None => {
                let reason = |(id, candidate): (&MemberId, &super::Candidate)| {
                    let unfit = candidate.unfit.clone().map(String::from);
                    format!("{id}: {}", unfit.unwrap_or_else(|| "is not eligible for promotion".to_owned()))
                };
                let reason = candidates.iter().map(reason).collect::<Vec<_>>().join("; ");
                let reason = if reason.is_empty() { "no member has answered".to_owned() } else { reason };
                if replacement.stepped_down { self.roll_back_cutover(now, &reason) } else { self.abort_switchover(now, &reason) }
            }
        }
    }

    /// Makes the source primary again. The new epoch voids any delayed order to fence it.
    fn roll_back_cutover(&mut self, now: Clocks, reason: &str) {
        let final_position = self.replacement.as_ref().and_then(|replacement| replacement.final_position.clone());
        let Some(position) = final_position.or_else(|| self.primary_position().cloned()) else {
            self.status = format!("cutover: {reason}");
            return;
        };
        if let Some(replacement) = self.replacement.as_mut() {
            reason.clone_into(&mut replacement.no_candidate_reason);
        }
        self.log(format!("cutover aborted: {reason}"));
        self.propose_promotion(now, MemberId::SOURCE, BTreeSet::new(), Some(position), false);
    }
}
