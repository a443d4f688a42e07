//! Decides whether the old epoch has ended, and which member to promote. It uses the answers of the "frozen" replicas, which have
//! stopped replicating for the failover.

use std::collections::BTreeMap;
use std::time::Duration;

use super::choice::enough_answers;
use super::replacement::{Replacement, SWITCHOVER_TIMEOUT, TimedAnswer};
use super::{Candidate, Coordinator, Verdict, choose};
use crate::ids::MemberId;
use crate::message::{FrozenAnswer, Ineligible, Report, ServerStatus};
use crate::state::{PromotionReason, SyncMode};
use crate::time::Clocks;

impl Coordinator {
    pub(super) fn evaluate_answers(&mut self, now: Clocks) {
        let Some(replacement) = self.replacement.as_ref() else { return };
        let answered = replacement.counted_members();
        let fenced = self.state.sync.mode == SyncMode::Sync && enough_answers(&self.state, &answered);
        let epoch_ended = replacement.stepped_down || fenced || self.lease_expired(now);
        let lease_expired = replacement.stepped_down || self.lease_expired(now);
        if !epoch_ended {
            let wait = self.lease_expiry_wait(now);
            self.status = format!(
                "replacing {}: {} member(s) answered, the lease ends in {} ms",
                replacement.former_primary,
                answered.len(),
                wait.as_millis()
            );
            return;
        }
        self.end_phase("fence", now);
        if self.replacement.as_ref().is_some_and(|replacement| replacement.forced) {
            if lease_expired {
                self.force_promotion(now);
            }
            return;
        }
        if self.state.restoring.is_some() {
            self.await_restored(now, lease_expired);
            return;
        }
        if self.state.sync.mode == SyncMode::Async && (!lease_expired || self.awaits_answers(now)) {
            return;
        }
        if self.state.sync.mode != SyncMode::Sync {
            self.end_phase("freeze", now);
        }
        let Some(replacement) = self.replacement.as_ref() else { return };
        let candidates = self.candidates(now, replacement);
        let verdict = choose(&self.state, &candidates, replacement.target, self.primary_position());
        let wait_for_target = replacement.target.filter(|to| *to != replacement.former_primary).is_some_and(|to| {
            let is_applying = replacement.is_applying(to) && !replacement.member_refusals.contains_key(&to);
            self.awaits_answer(now, to) || (is_applying && self.idle_time(now, replacement) < self.deadline(SWITCHOVER_TIMEOUT))
        });
        match verdict {
            Verdict::Refuse(_) if replacement.reason == PromotionReason::Switchover && self.awaits_answers(now) => {
                "switchover: waiting for the replicas' positions".clone_into(&mut self.status);
            }
            Verdict::Appoint { .. } if wait_for_target => {}
            Verdict::Appoint { member, counted } => {
                if let Some(replacement) = self.replacement.as_mut() {
                    replacement.no_candidate_reason.clear();
                }
                let candidate = candidates.get(&member);
                if self.prefers_restart(now, Some(member), candidate) {
                    self.restart_in_place(now, lease_expired, true);
                } else {
                    self.propose_promotion(now, member, counted, candidate.map(|candidate| candidate.position.clone()), false);
                }
            }
            Verdict::Refuse(reason) => {
                self.status = format!("no member can be promoted: {reason}{}", self.operator_hint(now, replacement));
                if let Some(replacement) = self.replacement.as_mut() {
                    replacement.no_candidate_reason = reason;
                }
                let skip_wait = self.prefers_restart(now, None, None);
                self.restart_in_place(now, lease_expired, skip_wait);
            }
        }
    }

    /// What an operator can do when no member can be promoted. Empty while the cluster may still recover by itself.
    fn operator_hint(&self, now: Clocks, replacement: &Replacement) -> String {
        let former = replacement.former_primary;
        let may_return = self.fresh_report(now, former).is_some() && !self.candidate_wait_expired(now, replacement);
        if may_return || replacement.answers.keys().any(|id| replacement.is_applying(*id)) {
            return String::new();
        }
        if !self.state.members.contains_key(&former) {
            return format!(". {former} was declared lost, so run: regentctl failover --allow-data-loss");
        }
        format!(". Starting {former} loses nothing. Only if its data are permanently lost: regentctl failover --allow-data-loss")
    }

    /// Whether the wait for a possibly more advanced member has timed out. It starts again while that member applies its backlog.
    pub(super) fn candidate_wait_expired(&self, now: Clocks, replacement: &Replacement) -> bool {
        let since = replacement.started.max_with(replacement.applied_at);
        now.at_least_since(since) > Duration::from_millis(self.state.settings.failover.restart_timeout_ms)
    }

    /// All members that answered. A member that lacks the old primary's last write is ineligible, but its position is still
    /// compared.
    pub(super) fn candidates(&self, now: Clocks, replacement: &Replacement) -> BTreeMap<MemberId, Candidate> {
        let reason = || Ineligible::For("did not reach the old primary's last write".to_owned());
        let is_unproven = self.needs_former_primary(now, replacement);
        let if_behind = |id: &MemberId| (is_unproven || !self.has_caught_up(*id)).then(reason);
        let expired = self.candidate_wait_expired(now, replacement);
        let no_writes = self.former_primary_never_served(now, replacement);
        let candidate = |(id, timed): (&MemberId, &TimedAnswer)| {
            let FrozenAnswer { mut position, unfit, memory, received, .. } = timed.answer.clone();
            // The old primary may also have been primary in an earlier epoch. Its discarded writes from that epoch have the same
            // server ID in their GTIDs as its current writes. So if this member received nothing in the current epoch, ignore its
            // transactions beyond the minimum promotion position. A member that has reached the epoch's start position has
            // replicated in this epoch, even if its agent has not recorded that.
            let has_start = self.state.beginnings.start_position().is_some_and(|start| position.contains(start));
            if !has_start
                && received.is_some_and(|newest| newest < self.state.beginnings.newest())
                && let Some(min_position) = &self.state.sync.floor
            {
                position = position.without_errant(min_position, &[]);
            }
            // `Older` means that the server's system tables come from a newer server version. That makes it ineligible only in
            // `sync` mode, where other members are sure to have all acknowledged writes. Even then it is eligible if the operator
            // named it, or once the wait for another candidate has timed out.
            let older = unfit == Some(Ineligible::Older);
            let is_target = replacement.target.is_some_and(|to| to == *id || to.is_source());
            let waits = !expired && !is_target && self.state.sync.mode == SyncMode::Sync;
            let unfit = unfit.filter(|_| !older || waits);
            // In `async` mode, a member that is still applying blocks the promotion of less advanced members. After the timeout,
            // treat it as permanently ineligible, so that it no longer blocks them.
            let unfit = unfit.map(|unfit| if expired { Ineligible::For(unfit.into()) } else { unfit });
            let lag_s = self.reports.get(id).and_then(|last| last.report.lag_ms).unwrap_or(0) / 1000;
            let copies = self.reports.get(id).and_then(|last| last.report.capture.as_ref()).map_or(0, |capture| capture.copies);
            let outruns =
                older || (replacement.target != Some(*id) && self.version_conflict(*id, replacement.former_primary).is_some());
            // Replicas cannot follow an unreachable server, so rank it lower. Skip this if all seem unreachable: the probing
            // member is then probably at fault.
            let is_reachable = |id: &MemberId| self.address_problem(*id).is_none();
            let outruns = outruns || (!is_reachable(id) && replacement.answers.keys().any(is_reachable));
            let outruns = outruns || (replacement.target != Some(*id) && self.keeps_crashing(*id));
            (
                *id,
                Candidate {
                    position,
                    unfit: unfit.or_else(|| if_behind(id)),
                    lag_s,
                    outruns,
                    copies,
                    forgot: !memory.is_intact() && !no_writes,
                    wrong: self.mismatched_table(*id).is_some(),
                },
            )
        };
        replacement.answers.iter().map(candidate).collect()
    }

    /// Whether the former primary wrote nothing in its epoch: it never accepted the promotion, or lost data in a reboot before it
    /// became writable. The position that every candidate must have reached (`sync.floor`) then includes every acknowledged
    /// write.
    fn former_primary_never_served(&self, now: Clocks, replacement: &Replacement) -> bool {
        let Some(report) = self.fresh_report(now, replacement.former_primary) else { return false };
        let is_behind =
            self.state.sync.floor.as_ref().zip(report.position.as_ref()).is_some_and(|(min, position)| !position.contains(min));
        let lost_writes = !report.memory.is_intact() && report.server == ServerStatus::Running && is_behind;
        report.epoch < replacement.epoch || lost_writes
    }

    /// Whether member `id` has answered with a position that includes the old primary's final position, as a switchover requires.
    /// If no final position is known, any answer suffices.
    fn has_caught_up(&self, id: MemberId) -> bool {
        let Some(replacement) = self.replacement.as_ref() else { return false };
        match (&replacement.final_position, replacement.answers.get(&id)) {
            (Some(target), Some(timed)) => timed.answer.position.contains(target),
            (None, Some(_)) => true,
            _ => false,
        }
    }

    /// Whether only the old primary is known to have all its writes, after an `async` switchover that left no final position. It
    /// is then promoted again, unless its member is lost or its server does not start.
    fn needs_former_primary(&self, now: Clocks, replacement: &Replacement) -> bool {
        let former = replacement.former_primary;
        let runs =
            |report: &Report| matches!(report.server, ServerStatus::Starting | ServerStatus::Running) && !report.wants_reclone;
        let may_return = self.is_present(now, former)
            && self.state.members.get(&former).is_some_and(|info| !info.tags.nofailover)
            && (self.present_report(now, former).is_some_and(runs) || !self.candidate_wait_expired(now, replacement));
        self.state.sync.mode == SyncMode::Async && replacement.is_planned() && replacement.final_position.is_none() && may_return
    }
}
