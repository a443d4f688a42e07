//! Handles the result of each operation on the main lane.

use std::time::Duration;

use super::backoff::{BACK_OFF_MAX, back_off};
use super::orders::TO_BE_COPIED;
use super::{Goal, HeldFacts, Member, Op, OpOutcome, Output, Server, What};
use crate::ids::{EngineKind, Epoch, MemberId};
use crate::message::{Answer, Unfit};
use crate::time::Clocks;

/// Pause after the second whole copy that led to no stream; it doubles, up to a limit.
const BETWEEN_COPIES: (Duration, Duration) = (Duration::from_secs(30), Duration::from_secs(600));
/// A clone that fails sooner has hardly loaded the primary, and does not count toward the limit.
const COSTLY_CLONE: Duration = Duration::from_secs(60);
/// Pause after the first failed attempt to follow.
const FOLLOW_RETRY: Duration = Duration::from_millis(300);

// === impl Member ===

impl Member {
    pub(super) fn op_done(&mut self, now: Clocks, id: u64, outcome: OpOutcome) {
        let Some(running) = self.op.take_if(|running| running.id == id) else { return };
        if let OpOutcome::Failed { reason, .. } = &outcome {
            self.trouble.clone_from(reason);
        } else if !matches!(running.op, Op::Admit | Op::Freeze { .. }) {
            self.trouble.clear();
        }
        match (running.op, outcome) {
            (Op::Start, OpOutcome::Held { .. }) => {
                if matches!(self.server, Server::Down { .. }) {
                    // It may be the newer server again that its data need.
                    self.forget_what_may_wait();
                    self.came_up(now, What::Detached);
                }
            }
            // It runs, and what it received cannot be applied: only the primary's data help.
            (Op::Start, OpOutcome::Failed { reason, diverged: true, .. })
                if self.record.has_data && self.start_ended.is_none() && matches!(self.server, Server::Down { .. }) =>
            {
                self.has_parted(reason);
                // What the others hold and cannot apply may have been acknowledged, and is in no position that they tell.
                self.reclone.parted = self.config.engine == EngineKind::Postgres;
                if matches!(self.goal, Goal::Freeze { .. }) {
                    self.give_up_goal(TO_BE_COPIED);
                    self.goal = Goal::None;
                }
                self.came_up(now, What::Detached);
            }
            (Op::Start, OpOutcome::Waits) if self.start_ended.is_none() && self.leaving.is_none() => self.waits = true,
            (Op::Start, outcome) => {
                self.starts.failed(now);
                let told = if let OpOutcome::Failed { reason, .. } = outcome { Some(reason) } else { None };
                let why = self.start_ended.take().or(told).unwrap_or_default();
                self.doom(&format!("it did not start: {why}"));
            }
            (Op::EndRecovery, OpOutcome::Done) => {}
            (Op::EndRecovery, _) => self.starts.failed(now),
            (Op::Initialise, OpOutcome::Done) => {
                self.empty_dir = false;
                self.server = Server::Down { empty: false };
                self.goal = Goal::None;
                self.persist(|record| record.has_data = true);
            }
            (Op::Initialise, _) => {
                self.goal = Goal::None;
                self.starts.failed(now);
            }
            (Op::TakeIn { .. }, outcome) => self.took_in(now, outcome),
            (Op::Freeze { .. }, outcome) => self.froze(outcome),
            (Op::Follow { primary, acknowledges, unsynced, .. }, outcome) => {
                self.followed(now, (running.epoch, primary), (acknowledges, unsynced), outcome);
            }
            (Op::Promote { .. }, OpOutcome::Done) => self.promoted(now),
            (Op::Promote { .. }, OpOutcome::Failed { reason, .. }) => self.doom(&format!("promotion failed: {reason}")),
            (Op::Demote, outcome) if self.is_ending_writes() => self.writes_ended(now, outcome),
            (Op::Demote, outcome) => self.demoted(outcome),
            (Op::SoftFence, _) if self.leaving.is_some() => self.doom("its agent is shutting down"),
            (Op::SoftFence | Op::Promote { .. }, _) => self.doom("the lease expired"),
            (Op::PrepareStop, _) => {
                // A preparation that failed only makes the stop longer.
                if let Goal::Demote { prepared, .. } = &mut self.goal {
                    *prepared = true;
                }
            }
            (Op::Admit, OpOutcome::Done) => {
                // The next status may be some time away; without this the order would be given again at once.
                if let Some((_, facts)) = &mut self.status {
                    facts.open = true;
                }
            }
            (Op::Admit, _) => self.admit_not_before = Some(now.plus(FOLLOW_RETRY)),
            (Op::Stop, OpOutcome::Held { unfit: None, .. }) => self.is_synced(),
            (Op::Stop | Op::PauseReceiver, _) => {}
            (Op::Reclone { rewind, .. }, outcome) => self.recloned(now, running.since, rewind, outcome),
        }
    }

    fn froze(&mut self, outcome: OpOutcome) {
        if !matches!(self.server, Server::Up(_)) || self.server == Server::Up(What::Doomed) {
            return;
        }
        match (outcome, &self.goal) {
            (OpOutcome::Held { position, origin, unfit, .. }, Goal::Freeze { ballot, .. }) => {
                let useless = || self.reclone.wanted.as_ref().map(|_| Unfit::For(TO_BE_COPIED.to_owned()));
                let held = HeldFacts { position, origin, unfit: unfit.or_else(useless) };
                self.server = Server::Up(What::Frozen(*ballot, Box::new(held)));
            }
            (OpOutcome::Failed { reason, .. }, Goal::Freeze { .. }) => {
                self.give_up_goal(&reason);
                self.goal = Goal::None;
                self.server = Server::Up(What::Found);
            }
            _ => self.server = Server::Up(What::Detached),
        }
    }

    /// The histories were compared for `epoch`. That says nothing about a later epoch, even if it has the same primary.
    fn followed(
        &mut self,
        now: Clocks,
        (epoch, primary): (Epoch, MemberId),
        (acknowledges, unsynced): (bool, bool),
        outcome: OpOutcome,
    ) {
        if !matches!(self.server, Server::Up(_)) || self.server == Server::Up(What::Doomed) {
            return;
        }
        match (outcome, &self.goal) {
            (OpOutcome::Done, Goal::Follow { primary: wanted, .. }) if *wanted == primary => {
                self.server = Server::Up(What::Following { epoch, primary, acknowledges, unsynced });
                self.status = None;
                self.follow_failures = 0;
                if !self.record.has_data || self.record.received < Some(epoch) {
                    self.persist(|record| {
                        record.has_data = true;
                        record.received = record.received.max(Some(epoch));
                    });
                }
            }
            (OpOutcome::Failed { reason, diverged: true, .. }, _) if !self.record.has_data && self.holds_something() => {
                // Nobody knows whose they are: never wiped without a person.
                self.trouble = format!(
                    "its data are unknown to this cluster and have a different history ({reason}): nothing was changed; empty \
                     the data directory, or run regentctl reinit --force"
                );
                self.follow_later(now);
            }
            (OpOutcome::Failed { reason, diverged: true, .. }, _) => {
                self.has_parted(reason);
                self.server = Server::Up(What::Detached);
            }
            (OpOutcome::Failed { unknown: true, .. }, _) => {
                self.follow_later(now);
                self.doom("the outcome of starting replication is unknown");
            }
            (OpOutcome::Failed { .. }, _) => self.follow_later(now),
            _ => self.server = Server::Up(What::Found),
        }
    }

    /// A moment at first, since most obstacles pass; then more and more seldom.
    fn follow_later(&mut self, now: Clocks) {
        self.follow_failures += 1;
        let pause = FOLLOW_RETRY.saturating_mul(1 << self.follow_failures.saturating_sub(4).min(5)).min(BACK_OFF_MAX);
        self.follow_not_before = Some(now.plus(pause));
        self.server = Server::Up(What::Found);
    }

    /// A history with nothing in it is nobody's loss.
    fn holds_something(&self) -> bool {
        self.status.as_ref().is_none_or(|(_, facts)| facts.position.amount() > 0)
    }

    fn demoted(&mut self, outcome: OpOutcome) {
        let Goal::Demote { epoch, token, .. } = self.goal else {
            self.doom("demoted without a request");
            return;
        };
        self.goal = Goal::None;
        match outcome {
            OpOutcome::Final { position, stopped } => {
                self.holder.clear();
                self.status = None;
                if stopped || !matches!(self.server, Server::Up(_)) {
                    self.server = Server::Down { empty: false };
                } else {
                    // Fenced in place: disarmed only now, and final for the epoch.
                    self.server = Server::Up(What::Detached);
                    self.out.push_back(Output::Disarm { epoch });
                }
                self.armed = None;
                self.vacate(epoch, "switchover", position, Some(token));
            }
            OpOutcome::Failed { reason, refused: true, .. } if self.server == Server::Up(What::Demoting(epoch)) => {
                self.server = Server::Up(What::Serving(epoch));
                self.goal = Goal::Serve { epoch, required_acks: self.state.sync.required_acks };
                self.announce(epoch, true);
                self.out.push_back(Output::Answer { token, answer: Answer::Refused { reason } });
            }
            _ => {
                let reason = "the demotion's outcome is unknown".to_owned();
                self.out.push_back(Output::Answer { token, answer: Answer::Refused { reason: reason.clone() } });
                if matches!(self.server, Server::Up(_)) {
                    self.doom(&reason);
                } else {
                    self.vacate(epoch, &reason, None, None);
                }
            }
        }
    }

    /// Its history is not the primary's: it must be copied anew. What it discards by that is told, because nobody else knows
    /// what a former primary wrote last.
    pub(super) fn has_parted(&mut self, reason: String) {
        let held = self.facts().map(|facts| &facts.position);
        let began_at = self.state.primary.as_ref().and_then(|primary| primary.began_at.as_ref());
        self.reclone.discards = began_at.zip(held).and_then(|(began_at, held)| began_at.missing_from(held));
        self.reclone.parted = true;
        if self.reclone.wanted.replace(reason).is_none() {
            // Nothing is mended before the primary has heard of it.
            self.last_renew = None;
        }
    }

    fn recloned(&mut self, now: Clocks, began: Clocks, rewind: bool, outcome: OpOutcome) {
        if !rewind && (matches!(outcome, OpOutcome::Done) || now.at_least_since(began) > COSTLY_CLONE) {
            self.reclone.limiter.note(self.reclone.epoch, now);
        }
        let refused = matches!(outcome, OpOutcome::Failed { refused: true, .. });
        match outcome {
            OpOutcome::Done => {
                let (in_vain, epoch) = (self.reclone.in_vain + u32::from(!rewind), self.reclone.epoch);
                let (life, lives) = (self.reclone.life, self.state.lives);
                // Copied again and again at full load, the primary would write and throw away its log the faster.
                let not_before = (in_vain > 1).then(|| now.plus(between_copies(in_vain)));
                self.reclone = super::Reclone {
                    renewed: true,
                    in_vain,
                    not_before,
                    limiter: self.reclone.limiter,
                    ..super::Reclone::default()
                };
                self.empty_dir = false;
                self.persist(|record| {
                    record.has_data = true;
                    record.received = record.received.max(Some(epoch));
                    record.life = life;
                    record.lives = record.lives.max(lives);
                });
            }
            outcome => {
                if rewind && matches!(outcome, OpOutcome::Failed { diverged: true, .. }) {
                    // It would change nothing: the primary no longer has what is missing.
                    self.reclone.renewed = true;
                } else if rewind && !matches!(outcome, OpOutcome::Failed { refused: true, .. }) {
                    // What is half rewound is worth nothing.
                    self.reclone.renewed = true;
                    self.empty_dir = true;
                }
                if let OpOutcome::Failed { reason, .. } = outcome {
                    self.reclone.failed = reason;
                }
                // It has left the sync set for this copy: the start before the next attempt must not bring it back with its wrong rows.
                self.reclone.may_wait &= !self.reclone.for_rows;
                self.reclone.failures += 1;
                self.reclone.not_before = Some(now.plus(back_off(self.reclone.failures)));
            }
        }
        // Refused before it was stopped: it runs on. A start would be refused for that, and it would be killed.
        if refused && matches!(&self.server, Server::Up(what) if *what != What::Doomed) {
            self.server = Server::Up(What::Found);
            return;
        }
        self.started_at = None;
        self.server = Server::Down { empty: self.empty_dir };
    }
}

fn between_copies(in_vain: u32) -> Duration {
    BETWEEN_COPIES.0.saturating_mul(1 << in_vain.saturating_sub(2).min(6)).min(BETWEEN_COPIES.1)
}
