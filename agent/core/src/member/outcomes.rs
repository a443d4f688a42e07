//! Handles the result of each operation on the local server.

use std::time::Duration;

use super::backoff::{BACK_OFF_MAX, back_off};
use super::orders::NEEDS_RECLONE;
use super::{DEMOTED, DEMOTING, FrozenFacts, Goal, Member, Op, OpOutcome, Output, Server, ServerMode};
use crate::ids::{EngineKind, Epoch, MemberId};
use crate::message::{Answer, Ineligible};
use crate::time::Clocks;

/// The initial and the maximum pause between full clones that fail to restore replication. The pause starts after the second
/// clone and doubles each time.
const RECLONE_PAUSE: (Duration, Duration) = (Duration::from_secs(30), Duration::from_secs(600));
/// A clone that fails sooner than this has hardly loaded the primary, so it does not count toward the clone limit.
const COSTLY_CLONE_DURATION: Duration = Duration::from_secs(60);
/// Pause after the first failed attempt to follow.
const FOLLOW_RETRY: Duration = Duration::from_millis(300);

impl Member {
    pub(super) fn on_op_done(&mut self, now: Clocks, id: u64, outcome: OpOutcome) {
        let Some(running) = self.running_op.take_if(|running| running.id == id) else { return };
        if let OpOutcome::Failed { reason, .. } = &outcome {
            self.problem.clone_from(reason);
        } else if !matches!(running.op, Op::Admit | Op::Freeze { .. }) {
            self.problem.clear();
        }
        match (running.op, outcome) {
            (Op::Start, OpOutcome::Held { .. }) => {
                if matches!(self.server, Server::Down { .. }) {
                    self.cancel_reclone_after_start();
                    self.mark_running(now, ServerMode::Detached);
                }
            }
            // The server runs but cannot apply what it received. Only a reclone helps.
            (Op::Start, OpOutcome::Failed { reason, diverged: true, .. })
                if self.record.has_data && self.startup_exit_reason.is_none() && matches!(self.server, Server::Down { .. }) =>
            {
                self.mark_diverged(reason);
                // On MySQL and MariaDB, the unapplied transactions may have been acknowledged, yet no reported position includes
                // them. So treat the data as unusable rather than diverged, which keeps the member out of failovers.
                self.reclone.diverged = self.config.engine == EngineKind::Postgres;
                if matches!(self.goal, Goal::Freeze { .. }) {
                    self.abandon_goal(NEEDS_RECLONE);
                    self.goal = Goal::None;
                }
                self.mark_running(now, ServerMode::Detached);
            }
            (Op::Start, OpOutcome::Waits) if self.startup_exit_reason.is_none() && self.shutdown_request.is_none() => {
                self.needs_wal = true
            }
            (Op::Start, outcome) => {
                self.start_limiter.record_failure(now);
                let error = if let OpOutcome::Failed { reason, .. } = outcome { Some(reason) } else { None };
                let cause = self.startup_exit_reason.take().or(error).unwrap_or_default();
                self.kill(&format!("{}{cause}", crate::compat::DID_NOT_START));
            }
            (Op::EndRecovery, OpOutcome::Done) => {}
            (Op::EndRecovery, _) => self.start_limiter.record_failure(now),
            (Op::Initialise, OpOutcome::Done) => {
                self.empty_dir = false;
                self.server = Server::Down { empty: false };
                self.goal = Goal::None;
                self.persist(|record| record.has_data = true);
            }
            (Op::Initialise, _) => {
                self.goal = Goal::None;
                self.start_limiter.record_failure(now);
            }
            (Op::TakeIn { .. }, outcome) => self.on_swap_done(now, outcome),
            // A forced freeze may report less than was received, so neither kind may answer for the other. It is repeated.
            (Op::Freeze { .. }, _) if running.accepts_loss != self.accepts_loss => self.on_freeze_done(OpOutcome::Done),
            (Op::Freeze { .. }, outcome) => self.on_freeze_done(outcome),
            (Op::Follow { primary, acknowledges, unsynced, .. }, outcome) => {
                self.on_follow_done(now, (running.epoch, primary), (acknowledges, unsynced), outcome);
            }
            (Op::Promote { .. }, OpOutcome::Done) => self.on_promoted(now),
            (Op::Promote { .. }, OpOutcome::Failed { reason, .. }) => self.kill(&format!("promotion failed: {reason}")),
            (Op::Demote, outcome) if self.is_ending_writes() => self.on_writes_ended(now, outcome),
            (Op::Demote, outcome) => self.on_demote_done(outcome),
            (Op::SoftFence, _) if self.shutdown_request.is_some() => self.kill("its agent is shutting down"),
            (Op::SoftFence | Op::Promote { .. }, _) => self.kill("the lease expired"),
            (Op::PrepareStop, OpOutcome::Failed { reason, refused: true, .. }) if self.is_serving() => {
                self.refuse_demotion(reason)
            }
            (Op::PrepareStop, _) => {
                if let Goal::Demote { prepared, .. } = &mut self.goal {
                    *prepared = true;
                }
            }
            (Op::Admit, OpOutcome::Done) => {
                self.is_closed = false;
                // Update the cached status now, or `Admit` would be repeated until the next status poll.
                if let Some((_, facts)) = &mut self.status {
                    facts.open = true;
                }
            }
            (Op::Admit, _) => self.admit_not_before = Some(now.plus(FOLLOW_RETRY)),
            (Op::Stop, OpOutcome::Held { unfit: None, .. }) => self.mark_synced(),
            (Op::Stop | Op::PauseReceiver, _) => {}
            (Op::Reclone { rewind, .. }, outcome) => self.on_reclone_done(now, running.started_at, rewind, outcome),
        }
    }

    fn on_freeze_done(&mut self, outcome: OpOutcome) {
        if !matches!(self.server, Server::Up(_)) || self.server == Server::Up(ServerMode::Doomed) {
            return;
        }
        match (outcome, &self.goal) {
            (OpOutcome::Held { position, origin, unfit, .. }, Goal::Freeze { ballot, .. }) => {
                let needs_reclone = || self.reclone.reason.as_ref().map(|_| Ineligible::For(NEEDS_RECLONE.to_owned()));
                let facts = FrozenFacts { position, origin, unfit: unfit.or_else(needs_reclone) };
                self.server = Server::Up(ServerMode::Frozen(*ballot, Box::new(facts)));
            }
            (OpOutcome::Failed { reason, .. }, Goal::Freeze { .. }) => {
                self.abandon_goal(&reason);
                self.goal = Goal::None;
                self.server = Server::Up(ServerMode::Found);
            }
            _ => self.server = Server::Up(ServerMode::Detached),
        }
    }

    /// Handles the result of [`Op::Follow`]. A success holds only for `epoch`, in which the server's history was compared with
    /// the primary's. A later epoch needs a new comparison, even with the same primary.
    fn on_follow_done(
        &mut self,
        now: Clocks,
        (epoch, primary): (Epoch, MemberId),
        (acknowledges, unsynced): (bool, bool),
        outcome: OpOutcome,
    ) {
        if !matches!(self.server, Server::Up(_)) || self.server == Server::Up(ServerMode::Doomed) {
            return;
        }
        match (outcome, &self.goal) {
            (OpOutcome::Done, Goal::Follow { primary: desired, .. }) if *desired == primary => {
                self.server = Server::Up(ServerMode::Following { epoch, primary, acknowledges, unsynced });
                self.status = None;
                self.follow_failures = 0;
                if !self.record.has_data || self.record.received < Some(epoch) {
                    self.persist(|record| {
                        record.has_data = true;
                        record.received = record.received.max(Some(epoch));
                    });
                }
            }
            (OpOutcome::Failed { reason, diverged: true, .. }, _) if !self.record.has_data && self.has_transactions() => {
                // Data of unknown origin are never wiped without an operator's request.
                self.problem = format!(
                    "its data are unknown to this cluster and have a different history ({reason}): nothing was changed; empty \
                     the data directory, or run regentctl reclone --force"
                );
                self.schedule_follow_retry(now);
            }
            (OpOutcome::Failed { reason, diverged: true, .. }, _) => {
                self.mark_diverged(reason);
                self.server = Server::Up(ServerMode::Detached);
            }
            (OpOutcome::Failed { unknown: true, .. }, _) => {
                self.schedule_follow_retry(now);
                self.kill("the outcome of starting replication is unknown");
            }
            (OpOutcome::Failed { .. }, _) => self.schedule_follow_retry(now),
            _ => self.server = Server::Up(ServerMode::Found),
        }
    }

    /// Retries quickly at first, since most failures are transient, and then backs off.
    fn schedule_follow_retry(&mut self, now: Clocks) {
        self.follow_failures += 1;
        let pause = FOLLOW_RETRY.saturating_mul(1 << self.follow_failures.saturating_sub(4).min(5)).min(BACK_OFF_MAX);
        self.follow_not_before = Some(now.plus(pause));
        self.server = Server::Up(ServerMode::Found);
    }

    /// Whether the server may have any transactions. If it has none, its data can be discarded without loss.
    fn has_transactions(&self) -> bool {
        self.status.as_ref().is_none_or(|(_, facts)| facts.position.amount() > 0)
    }

    fn on_demote_done(&mut self, outcome: OpOutcome) {
        let Goal::Demote { epoch, token, .. } = self.goal else {
            self.kill("demoted without a request");
            return;
        };
        if let OpOutcome::Failed { reason, refused: true, .. } = &outcome
            && self.server == Server::Up(ServerMode::Demoting(epoch))
        {
            self.server = Server::Up(ServerMode::Serving(epoch));
            self.announce_to_routers(epoch, true);
            return self.refuse_demotion(reason.clone());
        }
        self.goal = Goal::None;
        match outcome {
            OpOutcome::Final { position, stopped } => {
                self.lease.clear();
                self.status = None;
                if stopped || !matches!(self.server, Server::Up(_)) {
                    self.server = Server::Down { empty: false };
                } else {
                    // The server is fenced for the rest of the epoch. Only now may the supervisor stop enforcing the lease
                    // deadline.
                    self.server = Server::Up(ServerMode::Detached);
                    self.outputs.push_back(Output::Disarm { epoch });
                }
                self.armed_deadline = None;
                self.demoted_at = position.clone().map(|position| (epoch, position));
                self.step_down(epoch, DEMOTED, position, Some(token));
            }
            _ => {
                let reason = "the demotion's outcome is unknown".to_owned();
                self.outputs.push_back(Output::Answer { token, answer: Answer::Refused { reason: reason.clone() } });
                if matches!(self.server, Server::Up(_)) {
                    self.kill(&reason);
                } else {
                    self.step_down(epoch, &format!("{DEMOTING}: {reason}"), None, None);
                }
            }
        }
    }

    /// Goes on as primary, after a step of the demotion that has changed nothing.
    fn refuse_demotion(&mut self, reason: String) {
        let Goal::Demote { epoch, token, .. } = self.goal else { return };
        self.persist(|record| record.vacated_reason.clear());
        self.goal = Goal::Serve { epoch, required_acks: self.state.sync.required_acks };
        self.outputs.push_back(Output::Answer { token, answer: Answer::Refused { reason } });
    }

    /// Requests a reclone and reports how much it discards, because only a former primary knows its last writes.
    pub(super) fn mark_diverged(&mut self, reason: String) {
        let position = self.facts().map(|facts| &facts.position);
        let start = self.state.primary.as_ref().and_then(|primary| primary.began_at.as_ref());
        self.reclone.discarded_amount = start.zip(position).and_then(|(start, position)| start.missing_from(position));
        self.reclone.diverged = true;
        if self.reclone.reason.replace(reason).is_none() {
            // Report immediately, because the reclone cannot start until the primary has removed this member from the sync set.
            self.last_renew = None;
        }
    }

    fn on_reclone_done(&mut self, now: Clocks, started: Clocks, rewind: bool, outcome: OpOutcome) {
        if !rewind && (matches!(outcome, OpOutcome::Done) || now.at_least_since(started) > COSTLY_CLONE_DURATION) {
            self.reclone.limiter.record(self.reclone.epoch, now);
        }
        let refused = matches!(outcome, OpOutcome::Failed { refused: true, .. });
        match outcome {
            OpOutcome::Done => {
                let (clones_since_streaming, epoch) =
                    (self.reclone.clones_since_streaming + u32::from(!rewind), self.reclone.epoch);
                let (incarnation, incarnations) = (self.reclone.donor_data_version, self.state.lives);
                // Pause between repeated clones. Under full load, the clones would make the primary write and purge its WAL or
                // binlog even faster.
                let not_before = (clones_since_streaming > 1).then(|| now.plus(reclone_pause(clones_since_streaming)));
                self.reclone = super::Reclone {
                    skip_rewind: true,
                    clones_since_streaming,
                    not_before,
                    limiter: self.reclone.limiter,
                    ..super::Reclone::default()
                };
                self.empty_dir = false;
                self.skips_checked = self.skips_checked.max(epoch);
                self.persist(|record| {
                    record.has_data = true;
                    record.received = record.received.max(Some(epoch));
                    record.life = incarnation;
                    record.lives = record.lives.max(incarnations);
                });
            }
            outcome => {
                if rewind && matches!(outcome, OpOutcome::Failed { diverged: true, .. }) {
                    // A rewind cannot help, because the primary no longer has the missing WAL.
                    self.reclone.skip_rewind = true;
                } else if rewind && !matches!(outcome, OpOutcome::Failed { refused: true, .. }) {
                    // Partly rewound data are unusable.
                    self.reclone.skip_rewind = true;
                    self.empty_dir = true;
                }
                if let OpOutcome::Failed { reason, .. } = outcome {
                    self.reclone.last_error = reason;
                }
                // The member left the sync set for this clone. Make the reclone mandatory, or a server start before the retry
                // would bring the member back with incorrect rows.
                self.reclone.deferrable &= !self.reclone.for_mismatch;
                self.reclone.for_failed_start &= refused;
                self.reclone.failures += 1;
                self.reclone.not_before = Some(now.plus(back_off(self.reclone.failures)));
            }
        }
        // A refused clone leaves the server running, so keep it marked as up. Starting it again would fail and get it killed.
        if refused && matches!(&self.server, Server::Up(mode) if *mode != ServerMode::Doomed) {
            self.server = Server::Up(ServerMode::Found);
            return;
        }
        self.started_at = None;
        self.server = Server::Down { empty: self.empty_dir };
    }
}

fn reclone_pause(clones_since_streaming: u32) -> Duration {
    RECLONE_PAUSE.0.saturating_mul(1 << clones_since_streaming.saturating_sub(2).min(6)).min(RECLONE_PAUSE.1)
}
