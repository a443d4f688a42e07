//! Evaluates the frozen members' answers: whether the old epoch has ended, and which member can be promoted.

use std::collections::BTreeMap;
use std::time::Duration;

use super::choice::enough;
use super::replacement::{ASYNC_PATIENCE, Answered, Replacement, SWITCHOVER_PATIENCE};
use super::{Candidate, Coordinator, Verdict, choose};
use crate::ids::MemberId;
use crate::message::{FrozenAnswer, ServerStatus, Unfit};
use crate::state::SyncMode;
use crate::time::Clocks;

// === impl Coordinator ===

impl Coordinator {
    pub(super) fn evaluate(&mut self, now: Clocks) {
        let Some(replacement) = self.replacement.as_ref() else { return };
        let answered = replacement.counted();
        let fenced = self.state.sync.mode == SyncMode::Sync && enough(&self.state, &answered);
        let over = replacement.vacated || fenced || self.lease_over(now);
        let lease_over = replacement.vacated || self.lease_over(now);
        if !over {
            let wait = self.lease_wait(now);
            self.status = format!(
                "replacing {}: {} answers, the lease ends in {} ms",
                replacement.former,
                answered.len(),
                wait.as_millis()
            );
            return;
        }
        self.mark("fence", now);
        if self.replacement.as_ref().is_some_and(|replacement| replacement.forced) {
            if lease_over {
                self.force(now);
            }
            return;
        }
        if self.state.restoring.is_some() {
            self.await_restored(now, lease_over);
            return;
        }
        if self.state.sync.mode == SyncMode::Async && !self.async_complete(now, lease_over) {
            return;
        }
        if self.state.sync.mode != SyncMode::Sync {
            self.mark("freeze", now);
        }
        let Some(replacement) = self.replacement.as_ref() else { return };
        let candidates = self.candidates(now, replacement);
        let verdict = choose(&self.state, &candidates, replacement.to, self.primary_position());
        let wait_for_target = replacement.to.is_some_and(|to| {
            (!self.reaches(to) || replacement.applies(to))
                && !replacement.refused.contains_key(&to)
                && now.at_least_since(replacement.began) < SWITCHOVER_PATIENCE
        });
        match verdict {
            Verdict::Appoint { .. } if wait_for_target => {}
            Verdict::Appoint { member, counted } => {
                if let Some(replacement) = self.replacement.as_mut() {
                    replacement.refusal.clear();
                }
                let candidate = candidates.get(&member);
                if self.prefers_restart(now, Some(member), candidate) {
                    self.restart_in_place(now, lease_over, true);
                } else {
                    self.appoint(now, member, counted, candidate.map(|candidate| candidate.position.clone()), false);
                }
            }
            Verdict::Refuse(reason) => {
                self.status = format!("no member can be promoted: {reason}{}", self.remedy(now, replacement));
                if let Some(replacement) = self.replacement.as_mut() {
                    replacement.refusal = reason;
                }
                let hurries = self.prefers_restart(now, None, None);
                self.restart_in_place(now, lease_over, hurries);
            }
        }
    }

    /// What an operator can do when nobody can be promoted. Empty while the cluster may still recover by itself.
    fn remedy(&self, now: Clocks, replacement: &Replacement) -> String {
        let former = replacement.former;
        let returns = self.fresh_report(now, former).is_some() && !self.is_late(now, replacement);
        if returns || replacement.answers.keys().any(|id| replacement.applies(*id)) {
            return String::new();
        }
        format!(". Starting {former} loses nothing. Only if its data are permanently lost: regentctl failover --allow-data-loss")
    }

    /// Whether a member that may hold more than the others has been waited for long enough.
    pub(super) fn is_late(&self, now: Clocks, replacement: &Replacement) -> bool {
        now.at_least_since(replacement.began) > Duration::from_millis(self.state.settings.failover.restart_timeout_ms)
    }

    /// All that answered. Who froze short of the old primary's last write still counts with what it holds.
    pub(super) fn candidates(&self, now: Clocks, replacement: &Replacement) -> BTreeMap<MemberId, Candidate> {
        let words = || Unfit::For("did not reach the old primary's last write".to_owned());
        let short = |id: &MemberId| (!self.reaches(*id)).then(words);
        let late = self.is_late(now, replacement);
        let unserved = self.is_unserved(now, replacement);
        let candidate = |(id, answered): (&MemberId, &Answered)| {
            let FrozenAnswer { mut position, unfit, memory, received, .. } = answered.answer.clone();
            // It holds nothing of this reign. What the primary wrote in an earlier one, and nobody kept, looks the same.
            // Whoever holds what the reign began with has received of it, known to its agent or not.
            let has_begun = self.state.beginnings.began().is_some_and(|began| position.contains(began));
            if !has_begun
                && received.is_some_and(|newest| newest < self.state.beginnings.newest())
                && let Some(floor) = &self.state.sync.floor
            {
                position = position.without_errant(floor, &[]);
            }
            // Only in `sync` mode do others surely hold what was acknowledged. Elsewhere whoever holds most counts, and whom a person names.
            let older = unfit == Some(Unfit::Older);
            let named = replacement.to.is_some_and(|to| to == *id || to.is_outside());
            let waits = !late && !named && self.state.sync.mode == SyncMode::Sync;
            let unfit = unfit.filter(|_| !older || waits);
            // In `async` the others wait for who holds more, and not for ever.
            let unfit = unfit.map(|unfit| if late { Unfit::For(unfit.into()) } else { unfit });
            let lag_s = self.seen.get(id).and_then(|seen| seen.report.lag_ms).unwrap_or(0) / 1000;
            let copies = self.seen.get(id).and_then(|seen| seen.report.capture.as_ref()).map_or(0, |capture| capture.copies);
            let outruns = older || (replacement.to != Some(*id) && self.outrun(*id, replacement.former).is_some());
            // Replicas cannot follow an unreachable server either. If all are unreachable, the fault is probably the observer's.
            let is_reachable = |id: &MemberId| self.unreachable(*id).is_none();
            let outruns = outruns || (!is_reachable(id) && replacement.answers.keys().any(is_reachable));
            (
                *id,
                Candidate {
                    position,
                    unfit: unfit.or_else(|| short(id)),
                    lag_s,
                    outruns,
                    copies,
                    forgot: !memory.is_whole() && !unserved,
                    wrong: self.wrong_table(*id).is_some(),
                },
            )
        };
        replacement.answers.iter().map(candidate).collect()
    }

    /// Whether the former primary has written nothing in its epoch: it never took the appointment, or its machine lost what it was
    /// appointed for before it could serve. Then the floor is all that was ever acknowledged.
    fn is_unserved(&self, now: Clocks, replacement: &Replacement) -> bool {
        let Some(report) = self.fresh_report(now, replacement.former) else { return false };
        let lacks =
            self.state.sync.floor.as_ref().zip(report.position.as_ref()).is_some_and(|(floor, held)| !held.contains(floor));
        let forgot = !report.memory.is_whole() && report.server == ServerStatus::Running && lacks;
        report.epoch < replacement.epoch || forgot
    }

    /// A switchover's candidate must hold the final position of the old primary.
    fn reaches(&self, id: MemberId) -> bool {
        let Some(replacement) = self.replacement.as_ref() else { return false };
        match (&replacement.reach, replacement.answers.get(&id)) {
            (Some(reach), Some(answered)) => answered.answer.position.contains(reach),
            (None, Some(_)) => true,
            _ => false,
        }
    }

    fn async_complete(&self, now: Clocks, lease_over: bool) -> bool {
        let Some(replacement) = self.replacement.as_ref() else { return false };
        let waiting = self
            .state
            .databases()
            .filter(|(id, _)| *id != replacement.former && !replacement.answers.contains_key(id))
            .any(|(id, _)| self.fresh_report(now, id).is_some() && !replacement.refused.contains_key(&id));
        lease_over && (!waiting || now.at_least_since(replacement.began) > ASYNC_PATIENCE)
    }
}
