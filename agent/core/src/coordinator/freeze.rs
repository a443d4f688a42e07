//! Orders the members to stop replicating for a failover, and collects their answers.

use std::collections::BTreeSet;

use super::choice::enough;
use super::replacement::{ASK_AGAIN, Answered, Replacement, Stage};
use super::{Coordinator, Output};
use crate::ClusterState;
use crate::ids::{Ballot, MemberId};
use crate::message::{Answer, FrozenAnswer, Order, Unfit};
use crate::state::SyncMode;
use crate::time::Clocks;

// === impl Replacement ===

impl Replacement {
    /// What a member once said that it holds counts on: it may have been acknowledged.
    fn note(&mut self, now: Clocks, from: MemberId, mut answer: FrozenAnswer) {
        if let Some(before) = self.answers.get(&from).map(|answered| &answered.answer.position)
            && answer.memory.is_whole()
            && !answer.position.contains(before)
        {
            answer.unfit = Some(Unfit::For(format!("its position went back from {before} to {}", answer.position)));
            answer.position.clone_from(before);
        }
        self.answers.insert(from, Answered { at: now, is_last_word: true, answer });
    }

    /// Whose answers count: not of those that may have forgotten what they acknowledged.
    pub(super) fn counted(&self) -> BTreeSet<MemberId> {
        self.answers.iter().filter(|(_, answered)| answered.answer.memory.is_whole()).map(|(id, _)| *id).collect()
    }

    pub(super) fn applies(&self, id: MemberId) -> bool {
        self.answers.get(&id).is_some_and(|answered| answered.answer.unfit == Some(Unfit::Applies))
    }
}

// === impl Coordinator ===

impl Coordinator {
    /// Sends the freeze to every database member that may answer; again to those that have not, or were not fit yet.
    pub(super) fn ask(&mut self, now: Clocks) {
        let Some(replacement) = self.replacement.as_mut() else { return };
        let Replacement { ballot, epoch, forced, .. } = *replacement;
        let order = Order::Freeze { ballot, epoch, reach: replacement.reach.clone(), forced };
        for (id, _) in self.state.databases().filter(|(id, _)| *id != replacement.former) {
            let answered = replacement.answers.get(&id).is_some_and(|answered| answered.answer.unfit.is_none());
            let waits = replacement.asked.get(&id).is_some_and(|at| now.at_least_since(*at) < ASK_AGAIN);
            if !answered && !waits {
                replacement.asked.insert(id, now);
                replacement.answers.entry(id).and_modify(|answered| answered.is_last_word = false);
                self.out.push_back(Output::Send { to: id, order: order.clone() });
            }
        }
    }

    /// Whoever has just said that it still applies is to wait on, for the moment at which it is done counts; unless another one is appointed by
    /// that answer, whose commits would wait for the end of this freeze.
    pub(super) fn ask_on(&mut self, now: Clocks) {
        let Some(replacement) = self.replacement.as_mut().filter(|replacement| replacement.stage == Stage::Freezing) else {
            return;
        };
        let is_due = |answered: &Answered| answered.is_last_word && answered.answer.unfit == Some(Unfit::Applies);
        if replacement.answers.values().any(is_due) {
            replacement.asked.retain(|id, _| !replacement.answers.get(id).is_some_and(is_due));
            self.ask(now);
        }
    }

    pub(super) fn answered(&mut self, now: Clocks, from: MemberId, ballot: Ballot, answer: Option<Answer>) {
        let Some(replacement) = self.replacement.as_mut().filter(|replacement| replacement.ballot == ballot) else { return };
        match answer {
            // What it holds says nothing of what was acknowledged since the restore.
            Some(Answer::Frozen(frozen)) if !replacement.forced && may_have_other_data(&self.state, from, &frozen) => {
                replacement.refused.insert(from, "its data predate a restore".to_owned());
            }
            Some(Answer::Frozen(frozen)) if frozen.ballot == ballot && frozen.epoch == replacement.epoch => {
                replacement.refused.remove(&from);
                replacement.note(now, from, *frozen);
                let answered = replacement.counted();
                if self.state.sync.mode == SyncMode::Sync && enough(&self.state, &answered) {
                    replacement.mark("freeze", now);
                }
            }
            Some(Answer::Vacated { epoch, position }) if from == replacement.former => self.note_vacated(now, epoch, position),
            Some(Answer::Refused { reason }) if from == replacement.former && replacement.stage == Stage::Demoting => {
                self.end_switchover(now, &format!("{from} refused: {reason}"));
            }
            Some(Answer::Refused { reason }) => {
                replacement.refused.insert(from, reason);
            }
            _ => {}
        }
    }
}

/// A rollback reuses an incarnation's number, so a replica's claim to it counts only once it has been recloned since.
fn may_have_other_data(state: &ClusterState, member: MemberId, frozen: &FrozenAnswer) -> bool {
    let predates_rollback = frozen.lives.is_some_and(|lives| lives < state.rolled_back) && !state.names(member, state.epoch);
    predates_rollback || frozen.life.is_some_and(|life| life != state.life)
}
