//! Forced failover. The user has accepted the loss of acknowledged writes, so the candidate need not hold them.

use std::time::Duration;

use super::Coordinator;
use super::replacement::{ORDER_RETRY, Replacement, Stage};
use crate::ids::MemberId;
use crate::message::{FrozenAnswer, Ineligible};
use crate::state::Switchover;
use crate::time::Clocks;

/// A forced failover is aborted if no candidate answers within this time.
const FORCED_TIMEOUT: Duration = Duration::from_secs(30);

impl Replacement {
    /// Whether `request` overrides this failover. Operators force a failover when the automatic one finds no candidate.
    fn is_overridden_by(&self, request: &Switchover) -> bool {
        let is_same = self.forced && self.target == request.to;
        request.allow_data_loss && !is_same && !matches!(self.stage, Stage::Promoting { .. })
    }
}

impl Coordinator {
    /// The pending switchover or failover request of this epoch.
    pub(crate) fn pending_switchover(&self) -> Option<&Switchover> {
        let request = self.state.switchover.as_ref()?;
        (request.epoch == self.state.epoch && Some(request.id) != self.ended_switchover_id).then_some(request)
    }

    /// A forced failover request that differs from the failover or switchover in progress.
    pub(super) fn new_forced_request(&self) -> Option<&Switchover> {
        let replacement = self.replacement.as_ref()?;
        self.pending_switchover().filter(|request| replacement.is_overridden_by(request))
    }

    /// Promotes the named member and no other. If none is named, promotes the most advanced.
    pub(super) fn force_promotion(&mut self, now: Clocks) {
        let Some(replacement) = self.replacement.as_ref() else { return };
        let waited = now.at_least_since(replacement.started);
        if replacement.target.is_none() && (waited < ORDER_RETRY || self.awaits_answers(now)) {
            "forced failover: waiting for the replicas' positions".clone_into(&mut self.status);
            return;
        }
        let member = match replacement.target {
            Some(to) => Some(to).filter(|to| replacement.answers.contains_key(to)),
            None => self.most_advanced(now, replacement),
        };
        let Some(member) = member else {
            let refused =
                replacement.target.and_then(|to| replacement.member_refusals.get(&to)).map(|reason| format!(" ({reason})"));
            let reason = match replacement.target {
                Some(to) => format!("{to} has not answered{}", refused.unwrap_or_default()),
                None => "no replica that is eligible for promotion has answered".to_owned(),
            };
            self.status = format!("forced failover: {reason}");
            if waited > self.deadline(FORCED_TIMEOUT) {
                self.abort_switchover(now, &reason);
            }
            return;
        };
        if replacement.is_applying(member) {
            // Wait, because the server is killed if its promotion times out, and must then start applying again.
            self.status = format!("forced failover: {member} is still applying received transactions");
            return;
        }
        let position = replacement.answers.get(&member).map(|timed| timed.answer.position.clone());
        self.propose_promotion(now, member, [member].into(), position, true);
    }

    /// The best candidate among the members that answered and are not tagged `nofailover`. The criteria are, in order: being
    /// ready for promotion, having reached the minimum promotion position, the newest timeline, and the highest position.
    fn most_advanced(&self, now: Clocks, replacement: &Replacement) -> Option<MemberId> {
        let is_eligible = |id: &MemberId| self.state.members.get(id).is_some_and(|info| !info.tags.nofailover);
        let waits = !self.candidate_wait_expired(now, replacement);
        let rank = |FrozenAnswer { position, unfit, .. }: &FrozenAnswer| {
            let has_min = self.state.sync.floor.as_ref().is_none_or(|min| position.contains(min));
            // A server whose version is older than its system tables, or that is still applying, may have the only copy of
            // acknowledged writes, so count it as ready.
            let is_applying = *unfit == Some(Ineligible::Applies);
            let is_ready = unfit.as_ref().is_none_or(|reason| *reason == Ineligible::Older) || (is_applying && waits);
            // Unacknowledged writes of an earlier epoch may give a higher position, so rank by history before position.
            (is_ready, has_min, position.timeline(), position.amount(), !is_applying)
        };
        let answers = replacement.answers.iter().filter(|(id, _)| is_eligible(id));
        answers.max_by_key(|(_, timed)| rank(&timed.answer)).map(|(id, _)| *id)
    }
}
