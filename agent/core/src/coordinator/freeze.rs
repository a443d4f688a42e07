//! Orders the members to stop replicating for a failover (a "freeze"), and collects their answers.

use std::collections::BTreeSet;

use super::choice::enough_answers;
use super::replacement::{ORDER_RETRY, Replacement, Stage, TimedAnswer};
use super::{Coordinator, Output};
use crate::ClusterState;
use crate::ids::{Ballot, MemberId};
use crate::message::{Answer, FrozenAnswer, Ineligible, Order};
use crate::state::SyncMode;
use crate::time::Clocks;

impl Replacement {
    /// Records a member's answer to the freeze. If its position went back since its previous answer, the member becomes
    /// ineligible. The previous position is then kept, because its writes may have been acknowledged. Neither happens if the
    /// member reports that it may have lost writes in a reboot, or if a forced failover makes it give up what it cannot apply.
    fn record_answer(&mut self, now: Clocks, from: MemberId, mut answer: FrozenAnswer) {
        if let Some(before) = self.answers.get(&from).map(|timed| &timed.answer.position)
            && answer.memory.is_intact()
            && !(self.forced && matches!(answer.unfit, Some(Ineligible::For(_))))
            && !answer.position.contains(before)
        {
            answer.unfit = Some(Ineligible::For(format!("its position went back from {before} to {}", answer.position)));
            answer.position.clone_from(before);
        }
        self.answers.insert(from, TimedAnswer { received_at: now, is_current: true, answer });
    }

    /// The members whose answers count. It excludes those that may have lost acknowledged writes in a reboot.
    pub(super) fn counted_members(&self) -> BTreeSet<MemberId> {
        self.answers.iter().filter(|(_, timed)| timed.answer.memory.is_intact()).map(|(id, _)| *id).collect()
    }

    pub(super) fn is_applying(&self, id: MemberId) -> bool {
        self.answers.get(&id).is_some_and(|timed| timed.answer.unfit == Some(Ineligible::Applies))
    }
}

impl Coordinator {
    /// Sends the freeze to every replica, and repeats it for those that have not answered or were not eligible yet.
    pub(super) fn send_freeze(&mut self, now: Clocks) {
        let Some(replacement) = self.replacement.as_mut() else { return };
        let Replacement { ballot, epoch, forced, .. } = *replacement;
        let order = Order::Freeze { ballot, epoch, reach: replacement.final_position.clone(), forced };
        for (id, _) in self.state.databases().filter(|(id, _)| *id != replacement.former_primary) {
            let answered = replacement.answers.get(&id).is_some_and(|answered| answered.answer.unfit.is_none());
            let just_sent = replacement.freeze_sent_at.get(&id).is_some_and(|at| now.at_least_since(*at) < ORDER_RETRY);
            if !answered && !just_sent {
                replacement.freeze_sent_at.insert(id, now);
                replacement.answers.entry(id).and_modify(|answered| answered.is_current = false);
                self.outputs.push_back(Output::Send { to: id, order: order.clone() });
            }
        }
    }

    /// Repeats the freeze at once for each member that is still applying, to learn when it finishes. Skipped once another member
    /// is being promoted, because the new primary's commits would wait for the repeated freeze to end.
    pub(super) fn poll_appliers(&mut self, now: Clocks) {
        let Some(replacement) = self.replacement.as_mut().filter(|replacement| replacement.stage == Stage::Freezing) else {
            return;
        };
        let is_due = |timed: &TimedAnswer| timed.is_current && timed.answer.unfit == Some(Ineligible::Applies);
        if replacement.answers.values().any(is_due) {
            replacement.freeze_sent_at.retain(|id, _| !replacement.answers.get(id).is_some_and(is_due));
            self.send_freeze(now);
        }
    }

    pub(super) fn on_answer(&mut self, now: Clocks, from: MemberId, ballot: Ballot, answer: Option<Answer>) {
        let is_handover = self.requested_successor().is_some();
        let Some(replacement) = self.replacement.as_mut().filter(|replacement| replacement.ballot == ballot) else { return };
        match answer {
            // The member may still have data that a restore has replaced. Its position then says nothing about the writes
            // acknowledged since that restore, so treat its answer as a refusal.
            Some(Answer::Frozen(frozen)) if !replacement.forced && may_have_obsolete_data(&self.state, from, &frozen) => {
                replacement.member_refusals.insert(from, "its data predate a restore".to_owned());
            }
            Some(Answer::Frozen(frozen)) if frozen.ballot == ballot && frozen.epoch == replacement.epoch => {
                replacement.member_refusals.remove(&from);
                replacement.record_answer(now, from, *frozen);
                let answered = replacement.counted_members();
                if self.state.sync.mode == SyncMode::Sync && enough_answers(&self.state, &answered) {
                    replacement.end_phase("freeze", now);
                }
            }
            Some(Answer::Vacated { epoch, position }) if from == replacement.former_primary => {
                self.on_step_down(now, epoch, position)
            }
            Some(Answer::Refused { reason }) if from == replacement.former_primary && replacement.stage == Stage::Demoting => {
                // A site whose primary has stopped must still be fenced, so that it is not promoted again.
                let epoch = replacement.epoch;
                let reported = self.reports.get(&from).is_some_and(|last| last.report.vacated >= epoch);
                if is_handover && (replacement.stepped_down || reported) {
                    self.on_step_down(now, epoch, None);
                } else {
                    self.abort_switchover(now, &format!("{from} refused: {reason}"));
                }
            }
            Some(Answer::Refused { reason }) => {
                replacement.member_refusals.insert(from, reason);
            }
            None if from == replacement.former_primary => replacement.demote_lost_at = Some(now),
            _ => {}
        }
    }
}

/// Whether a replica may hold data that a restore or its rollback has replaced. A rollback reuses the old data version number
/// (`life`), so a matching number is trusted only if the replica was recloned after the rollback.
fn may_have_obsolete_data(state: &ClusterState, member: MemberId, frozen: &FrozenAnswer) -> bool {
    let predates_rollback =
        frozen.lives.is_some_and(|lives| lives < state.rolled_back) && !state.is_primary_in(member, state.epoch);
    predates_rollback || frozen.life.is_some_and(|life| life != state.life)
}
