//! Proposes the new primary with the positions and answers that justify the choice, and orders the promotion once Raft has
//! committed it.

use std::collections::BTreeSet;

use super::other_site::Obstacle;
use super::replacement::{Replacement, Stage, millis};
use super::{Coordinator, Output};
use crate::Reason;
use crate::ids::{Epoch, MemberId, Nonce};
use crate::message::{Ineligible, Order};
use crate::position::Position;
use crate::state::{Applied, Command, PromotionDecision, PromotionReason, Rejection, SyncMode};
use crate::time::Clocks;

impl Replacement {
    /// The reason for the promotion. If the former primary is promoted again (`restart`), it also says why no replica was
    /// promoted.
    fn describe(&self, restart: bool) -> String {
        let mut parts = vec![self.message.clone()];
        if restart {
            parts.extend(self.member_refusals.iter().map(|(id, reason)| format!("{id}: {reason}")));
            parts.push(self.no_candidate_reason.clone());
            // Another member could have been promoted, but the switchover named a target, so say why that target is ineligible.
            let target = self.target.filter(|_| self.no_candidate_reason.is_empty());
            parts.extend(
                target.and_then(|to| Some(format!("{to}: {}", String::from(self.answers.get(&to)?.answer.unfit.clone()?)))),
            );
        }
        parts.retain(|part| !part.is_empty());
        parts.join("; ")
    }
}

impl Coordinator {
    /// Estimates the data loss: the former primary's reported writes that `candidate` lacks, plus its probable writes since that
    /// report. A final position needs no estimate. `None` if that position is unknown, or on a diverged timeline.
    fn estimated_loss(&self, now: Clocks, candidate: &Position) -> Option<u64> {
        if let Some(last) = self.replacement.as_ref().and_then(|replacement| replacement.final_position.as_ref()) {
            return Some(candidate.missing_from(last).unwrap_or(0));
        }
        let (reported_at, position) = self.timed_primary_position()?;
        let known = candidate.missing_from(position)?;
        // A source has no lease that would limit its later writes, so `describe_loss` calls them unknown.
        if self.state.is_standby() {
            return Some(known);
        }
        let former = self.replacement.as_ref().and_then(|replacement| self.reports.get(&replacement.former_primary));
        let ended = former.filter(|last| last.report.position.is_none()).map_or(now, |last| last.at);
        // Its writes ended with its lease, however long the cluster has waited for a promotion since.
        let settings = &self.state.settings;
        let unreported = ended.at_most_since(reported_at).min(settings.lease()) + settings.renew_interval();
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        let estimated = (self.write_rate * unreported.as_secs_f64()).ceil() as u64;
        Some(known.saturating_add(estimated))
    }

    /// The most that a replica of this epoch has received and `candidate` lacks. The primary may have died before it reported that.
    fn received_beyond(&self, candidate: &Position) -> u64 {
        let reports = self.reports.values().map(|last| &last.report);
        let stuck = reports.filter(|report| report.epoch == self.state.epoch && report.unapplied.is_some_and(|count| count > 0));
        stuck.filter_map(|report| candidate.missing_from(report.position.as_ref()?)).max().unwrap_or(0)
    }

    /// The most that a member has beyond `candidate`. An operator may name a candidate that is not the most advanced.
    fn held_beyond(&self, candidate: &Position) -> u64 {
        let ahead =
            self.reports.values().filter_map(|last| last.report.position.as_ref()).filter(|held| held.contains(candidate));
        ahead.filter_map(|held| candidate.missing_from(held)).max().unwrap_or(0)
    }

    pub(super) fn propose_promotion(
        &mut self,
        now: Clocks,
        member: MemberId,
        counted: BTreeSet<MemberId>,
        min_position: Option<Position>,
        forced: bool,
    ) {
        let Some(min_position) = min_position else { return };
        if self.hand_over_without_primary(now, member, &min_position) {
            return;
        }
        let Some(mut promotion) = self.decide_promotion(now, member, counted, min_position, forced) else { return };
        if let Some(obstacle) = self.obstacle_to(&promotion) {
            return self.yield_to_other_site(obstacle);
        }
        self.end_phase("freeze", now);
        self.end_phase("choose", now);
        let Some(replacement) = self.replacement.as_ref() else { return };
        promotion.phases_ms = self.outage_phases(now, replacement);
        let epoch = replacement.epoch;
        let id = self.propose_with_retry(Command::Appoint(promotion));
        if let Some(replacement) = self.replacement.as_mut() {
            replacement.stage = Stage::Promoting { id, member };
        }
        self.log(format!("promoting {member} after {epoch}"));
    }

    /// The Raft entry that promotes `member`, with the phases that have ended so far.
    fn decide_promotion(
        &self,
        now: Clocks,
        member: MemberId,
        counted: BTreeSet<MemberId>,
        min_position: Position,
        forced: bool,
    ) -> Option<PromotionDecision> {
        let replacement = self.replacement.as_ref()?;
        let report = self.reports.get(&member).map(|last| last.report.clone()).unwrap_or_default();
        let answer = replacement.answers.get(&member);
        let origin = answer.map_or_else(|| report.origin.clone(), |timed| timed.answer.origin.clone());
        let may_lose = forced || self.state.sync.mode == SyncMode::Async;
        let estimate = if may_lose { self.estimated_loss(now, &min_position) } else { Some(0) };
        let lost = if may_lose { estimate.unwrap_or(0).max(self.received_beyond(&min_position)) } else { 0 };
        let lost = if forced { lost.max(self.held_beyond(&min_position)) } else { lost };
        let restart = member == replacement.former_primary;
        let reason = match (restart, forced) {
            (true, _) => PromotionReason::Restart,
            (_, true) => PromotionReason::Forced,
            _ => replacement.reason,
        };
        let version_note =
            self.version_conflict(member, replacement.former_primary).map(|note| format!("; {note}")).unwrap_or_default();
        let loss_note = match estimate {
            None if forced || !restart => format!("; {}", Reason::LossUnknown.tag("the amount of lost data is unknown")),
            _ if forced => self.describe_loss(now, replacement.former_primary, &min_position),
            _ => String::new(),
        };
        let loss_note = match answer.and_then(|timed| timed.answer.unfit.as_ref()) {
            Some(Ineligible::For(reason)) if forced => format!("{loss_note}; {member}: {reason}"),
            _ => loss_note,
        };
        let skips = self.reports.get(&member).and_then(|last| last.warning_of(Reason::TransactionSkipped));
        let skips = skips.map(|skips| format!("; {skips}")).unwrap_or_default();
        Some(PromotionDecision {
            member,
            epoch: replacement.epoch,
            sync_version: self.state.sync.version,
            floor: min_position,
            origin,
            system_id: report.system_id,
            answered: counted,
            reason,
            why: replacement.describe(restart) + &version_note + &loss_note + &skips,
            in_vain: replacement.failed_promotions,
            at_ms: self.wall_ms,
            phases_ms: self.outage_phases(now, replacement),
            lost,
            forced,
            life: answer.map_or(report.life, |timed| timed.answer.life),
        })
    }

    pub(super) fn on_proposed(&mut self, now: Clocks, id: u64, applied: Option<Applied>) {
        self.finish_attempt(now, id, applied.is_some());
        let Some(replacement) = self.replacement.as_mut() else { return };
        if !matches!(replacement.stage, Stage::Promoting { id: pending, .. } if pending == id) {
            return;
        }
        match applied {
            // Wait for the next cluster state to show the result. A stale epoch may mean that an earlier attempt of this proposal
            // was applied.
            Some(Applied::Changed | Applied::Unchanged | Applied::Rejected(Rejection::StaleEpoch { .. })) => {}
            Some(Applied::Rejected(rejection)) => {
                // The state has changed since the members answered. Ask for their positions again under a newer ballot, which
                // voids the old answers.
                self.log(format!("the promotion was rejected: {rejection}"));
                self.ballot = self.ballot.next();
                let ballot = self.ballot;
                if let Some(replacement) = self.replacement.as_mut() {
                    replacement.ballot = ballot;
                    replacement.stage = Stage::Freezing;
                    replacement.answers.clear();
                    replacement.freeze_sent_at.clear();
                }
            }
            // Outcome unknown. Neither resume replication nor grant a lease until the state shows a commit or leadership is lost.
            None => self.log(format!("the outcome of proposal {id} is not known yet: retrying")),
        }
    }

    /// Orders the new epoch's primary to promote, and the other members to follow it.
    pub(super) fn on_new_epoch(&mut self, now: Clocks) {
        let Some(primary) = self.state.primary.clone() else { return };
        let replaced = self.replacement.take();
        self.primary_replaced_at = Some(now);
        self.promotion_commit_ms =
            replaced.as_ref().map_or(0.0, |replacement| millis(now.at_least_since(replacement.phase_started)));
        self.follow_sent.clear();
        let lease = self.state.settings.lease();
        let grant = replaced.as_ref().and_then(|replacement| {
            let timed = replacement.answers.get(&primary.member)?;
            let is_recent = now.at_least_since(timed.received_at) < lease / 3;
            let is_next_epoch = replacement.epoch.next() == primary.epoch;
            timed.answer.lease_request.filter(|_| is_recent && is_next_epoch)
        });
        self.send_promote(now, primary.member, primary.epoch, grant);
        if let Some(replacement) = replaced
            && replacement.reason == PromotionReason::Switchover
            && primary.member == replacement.former_primary
        {
            self.log("switchover rolled back: the old primary was promoted again".to_owned());
        }
        self.send_follow_orders(now, true);
    }

    /// Orders `member` to promote, and grants the lease that the candidate requested when it reported its position. Raft
    /// committed the promotion after that request, so no further quorum check is needed.
    pub(super) fn send_promote(&mut self, now: Clocks, member: MemberId, epoch: Epoch, request: Option<(u64, u64, Nonce)>) {
        if let Some(obstacle) = self.obstacle_in(&self.state) {
            // A live member's deadline starts after the fence. With any other obstacle it runs on, and its end allows a handover.
            if matches!(obstacle, Obstacle::Unfenced { .. }) && self.present_report(now, member).is_some() {
                self.promoted_at = Some((epoch, now));
            }
            return self.yield_to_other_site(obstacle);
        }
        let grant = request.filter(|(_, _, nonce)| self.grantor.may_grant(epoch, *nonce, now)).map(|(_, request, nonce)| {
            self.grantor.remember(epoch, nonce, self.state.settings.lease(), now);
            // The new primary may take writes before its first renewal arrives, so count this grant as a renewal.
            self.lease_renewed_at = Some((epoch, now));
            (request, self.state.settings.lease_ms)
        });
        let required_acks = if self.state.sync.mode == SyncMode::Sync { self.state.sync.required_acks } else { 0 };
        self.promote_sent_at = Some(now);
        self.outputs.push_back(Output::Send {
            to: member,
            order: Order::Promote {
                ballot: self.ballot,
                epoch,
                grant,
                sync_version: self.state.sync.version,
                required_acks,
                timeline: self.state.timeline_ahead(),
                commit_ms: self.promotion_commit_ms,
            },
        });
    }
}
