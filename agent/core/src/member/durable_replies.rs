//! Messages that are sent only once their state is durable: stepping down from an epoch, and the answer to a freeze (the order to
//! stop replicating for a failover).

use super::{Goal, Member, Output, Server, ServerMode};
use crate::ids::{EngineKind, Epoch};
use crate::message::{Answer, FrozenAnswer, Notice, NoticeKind};
use crate::position::Position;
use crate::time::Clocks;

/// A step-down that is reported once it is durable.
#[derive(Clone, Debug)]
pub(crate) struct StepDown {
    pub(crate) persist_seq: u64,
    pub(crate) epoch: Epoch,
    pub(crate) reason: String,
    pub(crate) position: Option<Position>,
    pub(crate) reply_to: Option<u64>,
}

impl Member {
    /// Gives up the epoch permanently. Once that is durable, a waiting switchover gets the final position.
    pub(super) fn step_down(&mut self, epoch: Epoch, reason: &str, position: Option<Position>, reply_to: Option<u64>) {
        let message = reason.to_owned();
        let seq = self.persist(|record| {
            record.vacated = record.vacated.max(epoch);
            record.vacated_reason.clone_from(&message);
            record.must_drain |= record.promoted == Some(epoch);
        });
        if matches!(&self.goal, Goal::Serve { epoch: serving, .. } if *serving <= epoch) {
            self.goal = Goal::None;
        }
        self.step_down = Some(StepDown { persist_seq: seq, epoch, reason: message, position, reply_to });
    }

    pub(super) fn report_step_down(&mut self) {
        let Some(pending) = self.step_down.take_if(|pending| self.durable_seq >= pending.persist_seq) else { return };
        let StepDown { epoch, reason, position, reply_to, .. } = pending;
        if let Some(token) = reply_to {
            self.outputs.push_back(Output::Answer { token, answer: Answer::Vacated { epoch, position: position.clone() } });
        }
        let what = NoticeKind::Vacated { reason, position };
        self.outputs.push_back(Output::Notice(Notice { from: self.config.id, epoch, what }));
    }

    pub(super) fn answer_freeze(&mut self, now: Clocks) {
        let durable = self.is_durable(self.goal_seq);
        let (Goal::Freeze { ballot, epoch, tokens, .. }, Server::Up(ServerMode::Frozen(frozen, facts))) =
            (&mut self.goal, &self.server)
        else {
            return;
        };
        if !durable || frozen != ballot || tokens.is_empty() {
            return;
        }
        let (ballot, epoch, tokens, facts) = (*ballot, *epoch, std::mem::take(tokens), facts.clone());
        // The server has transactions from at most one epoch after the recorded one, because `verify_history` records any later
        // epoch before its first transaction arrives.
        let known = self.config.engine == EngineKind::Mariadb && self.record.has_data;
        let received = self.record.received.filter(|_| known).map(Epoch::next);
        for token in tokens {
            let lease_request = self.supervisor.map(|nonce| (self.config.incarnation, self.lease.request(now), nonce));
            let answer = Answer::Frozen(Box::new(FrozenAnswer {
                ballot,
                epoch,
                position: facts.position.clone(),
                origin: facts.origin.clone(),
                unfit: facts.unfit.clone(),
                memory: self.record.acked_writes(),
                received,
                life: Some(self.record.life),
                lives: Some(self.record.lives),
                lease_request,
            }));
            self.outputs.push_back(Output::Answer { token, answer });
        }
        if facts.unfit.is_some() {
            // The server keeps applying what it received and may soon be eligible, so make the next freeze check it again.
            self.server = Server::Up(ServerMode::Detached);
        }
    }
}
