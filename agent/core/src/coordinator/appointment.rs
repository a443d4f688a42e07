//! Proposes the new primary with its evidence, and orders the promotion once Raft has committed it.

use std::collections::BTreeSet;

use super::replacement::{Replacement, Stage, millis};
use super::{Coordinator, Output};
use crate::ids::{Epoch, MemberId, Nonce};
use crate::message::Order;
use crate::position::Position;
use crate::state::{Applied, AppointReason, Appointment, Command, Rejection, SyncMode};
use crate::time::Clocks;

// === impl Replacement ===

impl Replacement {
    /// Why somebody is appointed, for people; where the former primary is, also why nobody else was.
    fn words(&self, restart: bool) -> String {
        let mut words = vec![self.why.clone()];
        if restart {
            words.extend(self.refused.iter().map(|(id, reason)| format!("{id}: {reason}")));
            words.push(self.refusal.clone());
            // Another member could have been promoted, but the switchover named this one.
            let target = self.to.filter(|_| self.refusal.is_empty());
            words.extend(
                target.and_then(|to| Some(format!("{to}: {}", String::from(self.answers.get(&to)?.answer.unfit.clone()?)))),
            );
        }
        words.retain(|word| !word.is_empty());
        words.join("; ")
    }
}

// === impl Coordinator ===

impl Coordinator {
    /// Estimate of what a candidate lacks: what the former primary reported beyond it, and what it may have written since.
    fn estimated_loss(&self, now: Clocks, candidate: &Position) -> u64 {
        let Some((told, base)) = self.primary_held() else { return 0 };
        let known = candidate.missing_from(base).unwrap_or(0);
        let former = self.replacement.as_ref().and_then(|replacement| self.seen.get(&replacement.former));
        let ended = former.filter(|seen| seen.report.position.is_none()).map_or(now, |seen| seen.at);
        let silent = ended.at_most_since(told) + self.state.settings.renew_interval();
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        let since = (self.growth * silent.as_secs_f64()).ceil() as u64;
        known.saturating_add(since)
    }

    pub(super) fn appoint(
        &mut self,
        now: Clocks,
        member: MemberId,
        counted: BTreeSet<MemberId>,
        floor: Option<Position>,
        forced: bool,
    ) {
        let Some(floor) = floor else { return };
        self.mark("freeze", now);
        self.mark("choose", now);
        let Some(replacement) = self.replacement.as_ref() else { return };
        let report = self.seen.get(&member).map(|seen| seen.report.clone()).unwrap_or_default();
        let answer = replacement.answers.get(&member);
        let origin = answer.map_or_else(|| report.origin.clone(), |answered| answered.answer.origin.clone());
        let loses = forced || self.state.sync.mode == SyncMode::Async;
        let lost = if loses { self.estimated_loss(now, &floor) } else { 0 };
        let restart = member == replacement.former;
        let reason = match (restart, forced) {
            (true, _) => AppointReason::Restart,
            (_, true) => AppointReason::Forced,
            _ => replacement.reason,
        };
        let behind = self.outrun(member, replacement.former).map(|words| format!("; {words}")).unwrap_or_default();
        let unknown = if forced { self.loss_words(now, replacement.former, &floor) } else { String::new() };
        let appointment = Appointment {
            member,
            epoch: replacement.epoch,
            sync_version: self.state.sync.version,
            floor,
            origin,
            system_id: report.system_id,
            answered: counted,
            reason,
            why: replacement.words(restart) + &behind + &unknown,
            in_vain: replacement.in_vain,
            at_ms: self.wall_ms,
            phases_ms: self.outage_phases(now, replacement),
            lost,
            forced,
            life: answer.map_or(report.life, |answered| answered.answer.life),
        };
        let epoch = replacement.epoch;
        let id = self.insist(Command::Appoint(appointment));
        if let Some(replacement) = self.replacement.as_mut() {
            replacement.stage = Stage::Appointing { id, member };
        }
        self.log(format!("promoting {member} after {epoch}"));
    }

    pub(super) fn proposed(&mut self, now: Clocks, id: u64, applied: Option<Applied>) {
        self.settle(now, id, applied.is_some());
        let Some(replacement) = self.replacement.as_mut() else { return };
        if !matches!(replacement.stage, Stage::Appointing { id: of, .. } if of == id) {
            return;
        }
        match applied {
            // The state brings the news: also where the epoch has passed, maybe by an earlier copy of this very proposal.
            Some(Applied::Changed | Applied::Unchanged | Applied::Rejected(Rejection::StaleEpoch { .. })) => {}
            Some(Applied::Rejected(rejection)) => {
                // Something changed under the evidence: gather it again, under a newer ballot.
                self.log(format!("the promotion was rejected: {rejection}"));
                self.ballot = self.ballot.next();
                let ballot = self.ballot;
                if let Some(replacement) = self.replacement.as_mut() {
                    replacement.ballot = ballot;
                    replacement.stage = Stage::Freezing;
                    replacement.answers.clear();
                    replacement.asked.clear();
                }
            }
            // Unknown: neither thaw nor grant, until a commit shows in the state or a lost leadership ends this coordinator.
            None => self.log(format!("the outcome of proposal {id} is not known yet: retrying")),
        }
    }

    /// A newer epoch is in the state: promote its member, tell the others.
    pub(super) fn appointed(&mut self, now: Clocks) {
        let Some(primary) = self.state.primary.clone() else { return };
        let replaced = self.replacement.take();
        self.last_replaced = Some(now);
        self.commit_ms = replaced.as_ref().map_or(0.0, |replacement| millis(now.at_least_since(replacement.marked)));
        self.follow_sent.clear();
        let lease = self.state.settings.lease();
        let grant = replaced.as_ref().and_then(|replacement| {
            let answered = replacement.answers.get(&primary.member)?;
            let young = now.at_least_since(answered.at) < lease / 3;
            let ours = replacement.epoch.next() == primary.epoch;
            answered.answer.lease_request.filter(|_| young && ours)
        });
        self.send_promote(now, primary.member, primary.epoch, grant);
        if let Some(replacement) = replaced
            && replacement.reason == AppointReason::Switchover
            && primary.member == replacement.former
        {
            self.log("switchover rolled back: the old primary was promoted again".to_owned());
        }
        self.order_followers(now, true);
    }

    /// The freeze answer asked for the lease; the commit of the appointment, begun after it, was its quorum round.
    pub(super) fn send_promote(&mut self, now: Clocks, member: MemberId, epoch: Epoch, request: Option<(u64, u64, Nonce)>) {
        let grant = request.filter(|(_, _, nonce)| self.grantor.may_grant(epoch, *nonce, now)).map(|(_, request, nonce)| {
            self.grantor.remember(epoch, nonce, self.state.settings.lease(), now);
            // It may serve before its first renewal comes.
            self.renewed = Some((epoch, now));
            (request, self.state.settings.lease_ms)
        });
        let required_acks = if self.state.sync.mode == SyncMode::Sync { self.state.sync.required_acks } else { 0 };
        self.promote_sent = Some(now);
        self.out.push_back(Output::Send {
            to: member,
            order: Order::Promote {
                ballot: self.ballot,
                epoch,
                grant,
                sync_version: self.state.sync.version,
                required_acks,
                timeline: self.state.timeline_ahead(),
                commit_ms: self.commit_ms,
            },
        });
    }
}
