//! Forced failover. The user has accepted the loss of acknowledged writes, so the candidate need not hold them.

use std::time::Duration;

use super::Coordinator;
use super::replacement::{ASYNC_PATIENCE, Replacement, Stage};
use crate::ids::MemberId;
use crate::message::{FrozenAnswer, Unfit};
use crate::state::Switchover;
use crate::time::Clocks;

/// Whoever may be appointed by force has this time to answer; then what was asked for is given up.
const FORCED_PATIENCE: Duration = Duration::from_secs(30);

// === impl Replacement ===

impl Replacement {
    /// Whether `request` changes what is done: it is asked for where nobody can be appointed, so while a replacement runs.
    fn yields_to(&self, request: &Switchover) -> bool {
        let settled = self.forced && self.to == request.to;
        request.allow_data_loss && !settled && !matches!(self.stage, Stage::Appointing { .. })
    }
}

// === impl Coordinator ===

impl Coordinator {
    /// The request for another primary in this epoch that has not ended.
    pub(crate) fn request(&self) -> Option<&Switchover> {
        let request = self.state.switchover.as_ref()?;
        (request.epoch == self.state.epoch && Some(request.id) != self.switchover_done).then_some(request)
    }

    /// A request by force that the running replacement does not know.
    pub(super) fn forced_anew(&self) -> Option<&Switchover> {
        let replacement = self.replacement.as_ref()?;
        self.request().filter(|request| replacement.yields_to(request))
    }

    /// Appoints the member that was named, and nobody in its place; else the most advanced.
    pub(super) fn force(&mut self, now: Clocks) {
        let Some(replacement) = self.replacement.as_ref() else { return };
        let waited = now.at_least_since(replacement.began);
        if waited < ASYNC_PATIENCE {
            return;
        }
        let member = match replacement.to {
            Some(to) => Some(to).filter(|to| replacement.answers.contains_key(to)),
            None => self.most_advanced(now, replacement),
        };
        let Some(member) = member else {
            let refused = replacement.to.and_then(|to| replacement.refused.get(&to)).map(|why| format!(" ({why})"));
            let why = match replacement.to {
                Some(to) => format!("{to} has not answered{}", refused.unwrap_or_default()),
                None => "no replica that is eligible for promotion has answered".to_owned(),
            };
            self.status = format!("forced failover: {why}");
            if waited > FORCED_PATIENCE {
                self.end_switchover(now, &why);
            }
            return;
        };
        if replacement.applies(member) {
            // A promotion that takes too long is ended by a kill, and the work begins anew.
            self.status = format!("forced failover: {member} is still applying received transactions");
            return;
        }
        let position = replacement.answers.get(&member).map(|answered| answered.answer.position.clone());
        self.appoint(now, member, [member].into(), position, true);
    }

    /// Of those that answered and may be appointed: one that can be promoted, on the newest history, that holds most of it.
    fn most_advanced(&self, now: Clocks, replacement: &Replacement) -> Option<MemberId> {
        let may = |id: &MemberId| self.state.members.get(id).is_some_and(|info| !info.tags.nofailover);
        let waits = !self.is_late(now, replacement);
        let rank = |FrozenAnswer { position, unfit, .. }: &FrozenAnswer| {
            let holds_floor = self.state.sync.floor.as_ref().is_none_or(|floor| position.contains(floor));
            // An older server can be promoted, and may alone hold what was acknowledged; so may one that still applies it.
            let applies = *unfit == Some(Unfit::Applies);
            let fits = unfit.as_ref().is_none_or(|why| *why == Unfit::Older) || (applies && waits);
            // An epoch before may have written more than the newest, and nobody acknowledged it.
            (fits, holds_floor, position.timeline(), position.amount(), !applies)
        };
        let answers = replacement.answers.iter().filter(|(id, _)| may(id));
        answers.max_by_key(|(_, answered)| rank(&answered.answer)).map(|(id, _)| *id)
    }
}
