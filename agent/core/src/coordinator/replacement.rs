//! Replaces the primary: fence the old epoch, freeze the replicas, compare, promote (docs/development/failover-protocol.md).
//!
//! ```text
//!   begin ──► Freeze to all ──► enough answers? ──► old epoch over? ──► Appoint (compare-and-swap) ──► Promote, Follow
//!     └ switchover: Demote first; its final position is what the target must reach
//! ```
//!
//! The old epoch ends when its primary steps down ("vacates" it) or all its leases expire. In `sync` mode it also ends when so
//! many replicas have stopped receiving ("frozen") that fewer than `required_acks` remain.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Coordinator, Output};
use crate::Reason;
use crate::ids::{Ballot, Epoch, MemberId};
use crate::member;
use crate::message::{FrozenAnswer, Order};
use crate::position::Position;
use crate::state::{Command, Phase, PromotionReason};
use crate::time::Clocks;

/// An unanswered or refused order is repeated at this interval.
pub(super) const ORDER_RETRY: Duration = Duration::from_millis(200);
/// A switchover is rolled back if its demotion or its catch-up shows no progress for this long.
pub(super) const SWITCHOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// A demotion has three steps, each with a deadline of its own: the preparation, the end of writes and the shutdown.
const DEMOTION_STEPS: u32 = 3;

/// A failover or switchover in progress.
#[derive(Debug)]
pub(crate) struct Replacement {
    pub(crate) reason: PromotionReason,
    pub(crate) message: String,
    /// How many consecutive primaries failed their health checks soon after their promotion.
    pub(crate) failed_promotions: u32,
    pub(crate) epoch: Epoch,
    pub(crate) former_primary: MemberId,
    pub(crate) ballot: Ballot,
    pub(crate) target: Option<MemberId>,
    pub(crate) forced: bool,
    pub(crate) started: Clocks,
    pub(crate) stage: Stage,
    pub(crate) stepped_down: bool,
    /// The step-down (`Vacate`) was proposed for a handover to another cluster, which must not take writes until Raft commits it.
    pub(crate) step_down_proposed: bool,
    pub(crate) final_position: Option<Position>,
    pub(crate) answers: BTreeMap<MemberId, TimedAnswer>,
    pub(crate) member_refusals: BTreeMap<MemberId, String>,
    pub(crate) freeze_sent_at: BTreeMap<MemberId, Clocks>,
    pub(crate) freezing_since: Clocks,
    /// When a replica that is not ready yet last reported a smaller backlog.
    pub(crate) applied_at: Option<Clocks>,
    /// When the order to demote was found to have no answer.
    pub(crate) demote_lost_at: Option<Clocks>,
    pub(crate) phases_ms: BTreeMap<String, f64>,
    pub(crate) phase_started: Clocks,
    pub(crate) no_candidate_reason: String,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Stage {
    /// Switchover: the old primary was told to stop writing.
    Demoting,
    /// Waiting for answers and the end of the epoch.
    Freezing,
    /// The promotion is proposed. Nothing else happens until its outcome is known.
    Promoting { id: u64, member: MemberId },
}

/// A frozen member's answer.
#[derive(Clone, Debug)]
pub(crate) struct TimedAnswer {
    pub(crate) received_at: Clocks,
    /// No freeze was sent to the member after this answer.
    pub(crate) is_current: bool,
    pub(crate) answer: FrozenAnswer,
}

pub(super) fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

impl Replacement {
    /// Whether `member` is the old primary and gets no more leases. It still gets them while a switchover demotes it.
    pub(super) fn denies_lease(&self, member: MemberId) -> bool {
        member == self.former_primary && self.stage != Stage::Demoting
    }

    /// Whether the old primary stopped for a switchover, even if its request has ended since.
    pub(super) fn is_planned(&self) -> bool {
        self.reason == PromotionReason::Switchover || (!self.forced && member::is_demotion(&self.message))
    }

    /// Whether nothing irreversible has happened, so that a primary that was only unreachable may stay.
    pub(super) fn is_cancellable(&self) -> bool {
        self.reason == PromotionReason::Silent && self.stage == Stage::Freezing && !self.stepped_down
    }

    /// Records the time since the previous phase ended, so that the phases add up to the total.
    pub(super) fn end_phase(&mut self, phase: &str, now: Clocks) {
        if !self.phases_ms.contains_key(phase) {
            self.phases_ms.insert(phase.to_owned(), millis(now.at_least_since(self.phase_started)));
            self.phase_started = now;
        }
    }
}

impl Coordinator {
    pub(super) fn begin_replacement(&mut self, now: Clocks, reason: PromotionReason, message: &str) {
        let Some(primary) = self.state.primary.clone() else { return };
        let request = self.pending_switchover().cloned();
        // If an earlier attempt to replace this primary saw it step down, that step-down is still valid.
        let ended = self.replacement.as_ref().is_some_and(|before| before.epoch == primary.epoch && before.stepped_down);
        let planned = reason == PromotionReason::Switchover;
        let was_stalled = crate::Reasons::parse(message).has(Reason::ServerStalled);
        self.ballot = self.ballot.next();
        let detect = match reason {
            PromotionReason::Silent | PromotionReason::NotServing => {
                self.lease_renewed_at.map_or(Duration::ZERO, |(_, at)| now.at_least_since(at))
            }
            // The time that the primary's own agent waited before it killed the server.
            PromotionReason::Unhealthy if was_stalled => self.state.stall_timeout(),
            PromotionReason::Unhealthy => self.state.health_timeout(self.primary_age(now)),
            _ => Duration::ZERO,
        };
        let failures = match reason {
            PromotionReason::Switchover | PromotionReason::Forced => 0,
            _ => self.state.early_failures(self.primary_age(now), reason == PromotionReason::Unhealthy && !was_stalled),
        };
        let forced = request.as_ref().is_some_and(|request| request.allow_data_loss);
        let reported = self.reports.get(&primary.member).is_some_and(|last| last.report.vacated >= primary.epoch);
        // In a standby cluster, an earlier coordinator may already have fenced the source server and recorded its final position.
        // A forced cutover does not wait for the replicas to reach that position.
        let final_position = match &primary.phase {
            Phase::Vacated { position, .. } if primary.member.is_source() && !forced => position.clone(),
            _ => None,
        };
        // A primary that was declared lost in a recovery from quorum loss does not count as stepped down. Its database server may
        // keep running without its agent until its lease expires.
        let recorded = matches!(primary.phase, Phase::Vacated { .. }) && !self.state.is_declared_lost(primary.member);
        let planned = planned && final_position.is_none();
        let replacement = Replacement {
            reason,
            message: message.to_owned(),
            failed_promotions: failures,
            epoch: primary.epoch,
            former_primary: primary.member,
            ballot: self.ballot,
            target: request.as_ref().and_then(|request| request.to),
            forced,
            started: now,
            stage: if planned { Stage::Demoting } else { Stage::Freezing },
            step_down_proposed: false,
            stepped_down: ended || reported || recorded,
            final_position,
            answers: BTreeMap::new(),
            member_refusals: BTreeMap::new(),
            freeze_sent_at: BTreeMap::new(),
            freezing_since: now,
            applied_at: None,
            demote_lost_at: None,
            phases_ms: BTreeMap::from([("detect".to_owned(), millis(detect))]),
            phase_started: now,
            no_candidate_reason: String::new(),
        };
        self.log(format!("replacing {} in {}: {message} ({reason:?}, ballot {})", primary.member, primary.epoch, self.ballot));
        if planned {
            self.outputs.push_back(Output::Send {
                to: primary.member,
                order: Order::Demote { ballot: self.ballot, epoch: primary.epoch },
            });
        }
        self.replacement = Some(replacement);
    }

    /// The time since the promotion, or since this coordinator's election if that is later. A recent election is treated like a
    /// recent promotion, because overloaded hosts cause both.
    fn primary_age(&self, now: Clocks) -> Duration {
        let last = self.promoted_at.filter(|(epoch, _)| *epoch == self.state.epoch);
        last.map_or(Duration::MAX, |(_, at)| now.at_least_since(at))
    }

    pub(super) fn drive_replacement(&mut self, now: Clocks) {
        let Some(replacement) = self.replacement.as_mut() else { return };
        if replacement.epoch != self.state.epoch {
            self.replacement = None;
            return;
        }
        if self.state.is_standby() {
            self.drive_cutover(now);
            return;
        }
        let reported = self.reports.get(&replacement.former_primary).is_some_and(|last| last.report.vacated >= replacement.epoch);
        // During a demotion, wait for the primary's answer, which has the final position. Use its periodic report only after a
        // timeout.
        if reported && replacement.stage != Stage::Demoting {
            replacement.stepped_down = true;
        }
        match replacement.stage {
            Stage::Demoting => self.watch_demotion(now),
            Stage::Freezing => {
                self.send_freeze(now);
                if !self.drive_handover(now) {
                    self.evaluate_answers(now);
                }
            }
            Stage::Promoting { .. } => self.status = "waiting for Raft to commit the promotion".to_owned(),
        }
    }

    fn watch_demotion(&mut self, now: Clocks) {
        let Some(replacement) = self.replacement.as_ref() else { return };
        let (former, epoch) = (replacement.former_primary, replacement.epoch);
        self.status = format!("switchover: blocking writes on {former}");
        let is_demoting = self.present_report(now, former).is_some_and(|report| report.vacated < epoch);
        let timeout = if is_demoting { self.state.settings.slow_step_timeout() * DEMOTION_STEPS } else { SWITCHOVER_TIMEOUT };
        let Some(replacement) = self.replacement.as_mut() else { return };
        if now.at_least_since(replacement.started) > timeout {
            // The primary may have stopped writes and its answer been lost, so its epoch must end now.
            replacement.stage = Stage::Freezing;
            replacement.freezing_since = now;
            self.log("switchover: the old primary did not answer; failing over".to_owned());
        } else if replacement.demote_lost_at.take_if(|at| now.at_least_since(*at) >= ORDER_RETRY).is_some() {
            // A member takes a newer ballot for the same demotion, as from a new leader.
            self.ballot = self.ballot.next();
            replacement.ballot = self.ballot;
            self.outputs.push_back(Output::Send { to: former, order: Order::Demote { ballot: self.ballot, epoch } });
        }
    }

    pub(super) fn on_step_down(&mut self, now: Clocks, epoch: Epoch, position: Option<Position>) {
        let Some(replacement) = self.replacement.as_mut().filter(|replacement| replacement.epoch == epoch) else { return };
        replacement.stepped_down = true;
        replacement.end_phase("fence", now);
        // Record the final position even after the switchover's timeout, because a planned change must lose nothing in any mode.
        // Replicas that froze before this position are then ineligible, and the old primary is promoted again.
        if replacement.is_planned() && replacement.final_position.is_none() {
            replacement.final_position = position;
        }
        if replacement.stage == Stage::Demoting {
            replacement.stage = Stage::Freezing;
            replacement.freezing_since = now;
        }
    }

    /// Ends a switchover that has changed nothing.
    pub(super) fn abort_switchover(&mut self, now: Clocks, message: &str) {
        self.log(format!("switchover aborted: {message}"));
        self.replacement = None;
        self.switchover_aborted_at = Some(now);
        self.demotions_refused += u32::from(self.state.switchover.is_none());
        self.ballot = self.ballot.next();
        if let Some(request) = &self.state.switchover {
            let id = request.id;
            self.ended_switchover_id = Some(id);
            self.propose_with_retry(Command::EndSwitchover { id, why: message.to_owned(), at_ms: self.wall_ms });
        }
    }

    pub(super) fn end_phase(&mut self, phase: &str, now: Clocks) {
        if let Some(replacement) = self.replacement.as_mut() {
            replacement.end_phase(phase, now);
        }
    }
}
