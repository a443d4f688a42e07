//! Messages that are sent only once their state is durable: stepping down from an epoch, and the answer to a freeze.

use super::{Goal, Member, Output, Server, What};
use crate::ids::{EngineKind, Epoch};
use crate::message::{Answer, FrozenAnswer, Notice, NoticeKind};
use crate::position::Position;
use crate::time::Clocks;

/// An epoch that is being vacated: said once it is durable.
#[derive(Clone, Debug)]
pub(crate) struct Vacating {
    pub(crate) seq: u64,
    pub(crate) epoch: Epoch,
    pub(crate) reason: String,
    pub(crate) position: Option<Position>,
    pub(crate) answer: Option<u64>,
}

// === impl Member ===

impl Member {
    /// Gives the epoch up for good. What waits for a switchover's end gets the final position once that is durable.
    pub(super) fn vacate(&mut self, epoch: Epoch, reason: &str, position: Option<Position>, answer: Option<u64>) {
        let words = reason.to_owned();
        let seq = self.persist(|record| {
            record.vacated = record.vacated.max(epoch);
            record.vacated_reason.clone_from(&words);
            record.must_drain |= record.promoted == Some(epoch);
        });
        if matches!(&self.goal, Goal::Serve { epoch: serving, .. } if *serving <= epoch) {
            self.goal = Goal::None;
        }
        self.vacating = Some(Vacating { seq, epoch, reason: words, position, answer });
    }

    pub(super) fn say_vacated(&mut self) {
        let Some(vacating) = self.vacating.take_if(|vacating| self.persisted >= vacating.seq) else { return };
        let Vacating { epoch, reason, position, answer, .. } = vacating;
        if let Some(token) = answer {
            self.out.push_back(Output::Answer { token, answer: Answer::Vacated { epoch, position: position.clone() } });
        }
        let what = NoticeKind::Vacated { reason, position };
        self.out.push_back(Output::Notice(Notice { from: self.config.id, epoch, what }));
    }

    pub(super) fn answer_freeze(&mut self, now: Clocks) {
        let durable = self.is_durable(self.goal_seq);
        let (Goal::Freeze { ballot, epoch, tokens, .. }, Server::Up(What::Frozen(frozen, held))) = (&mut self.goal, &self.server)
        else {
            return;
        };
        if !durable || frozen != ballot || tokens.is_empty() {
            return;
        }
        let (ballot, epoch, tokens, held) = (*ballot, *epoch, std::mem::take(tokens), held.clone());
        // Before anything of a later one comes, that is noted (`is_of_this_history`).
        let known = self.config.engine == EngineKind::Mariadb && self.record.has_data;
        let received = self.record.received.filter(|_| known).map(Epoch::next);
        for token in tokens {
            let lease_request = self.supervisor.map(|nonce| (self.config.incarnation, self.holder.request(now), nonce));
            let answer = Answer::Frozen(Box::new(FrozenAnswer {
                ballot,
                epoch,
                position: held.position.clone(),
                origin: held.origin.clone(),
                unfit: held.unfit.clone(),
                memory: self.record.memory(),
                received,
                life: Some(self.record.life),
                lives: Some(self.record.lives),
                lease_request,
            }));
            self.out.push_back(Output::Answer { token, answer });
        }
        if held.unfit.is_some() {
            // It may be fit in a moment: what it received is applied meanwhile.
            self.server = Server::Up(What::Detached);
        }
    }
}
