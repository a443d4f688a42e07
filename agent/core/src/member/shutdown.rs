//! Shuts the server down cleanly, because the agent is exiting or the cluster is stopped.
//!
//! ```text
//!   primary:  Demote (close clients, replicas catch up) ──► step down ──► Stop
//!   replica:  in a stopped cluster, wait for the primary ───────────────► Stop
//! ```
//!
//! The primary stays under its lease until writes have provably ended. If they cannot be ended it is killed, because a clean
//! shutdown of MySQL or MariaDB would release commits that wait for a replica.

use std::time::Duration;

use super::{Goal, Member, Op, OpOutcome, Output, Server, ServerFacts, What};
use crate::state::{Command, Phase};
use crate::{Clocks, Epoch, Position, Reason};

/// How long a replica of a stopped cluster waits for a primary that still streams, and a starting server gets to open.
const STOP_PATIENCE: Duration = Duration::from_secs(360);
/// How long after an agent's death its demotion can still take effect on the server.
const DEMOTION_LINGERS: Duration = Duration::from_secs(10);
const PROPOSE_AGAIN: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct Shutdown {
    /// See [`Member::expect_leave`].
    expected: bool,
    /// The epoch that the running [`Op::Demote`] ends, and why.
    ending: Option<(Epoch, String)>,
    final_position: Option<(Epoch, Position)>,
    stopped_since: Option<Clocks>,
    proposed_at: Option<Clocks>,
}

fn stop_reason() -> String {
    Reason::ClusterStopped.tag("the cluster was stopped")
}

// === impl Member ===

impl Member {
    /// Notes that [`super::Input::Leave`] will follow. Until then the member works on, but takes no part in a failover.
    pub fn expect_leave(&mut self) {
        self.shutdown.expected = true;
    }

    /// See [`Self::expect_leave`].
    #[must_use]
    pub fn expects_leave(&self) -> bool {
        self.shutdown.expected
    }

    /// Whether the running [`Op::Demote`] belongs to a shutdown. Unlike that of a switchover, it does not yield to clients.
    #[must_use]
    pub fn is_ending_writes(&self) -> bool {
        self.shutdown.ending.is_some()
    }

    /// A primary's report starts a switchover, so it waits for the preflight checks.
    pub(super) fn reports_leaving(&self) -> bool {
        self.leaving.is_some() || (self.shutdown.expected && self.live_epoch().is_none())
    }

    /// A restarted agent may see the stop of an earlier epoch until its Raft log has caught up.
    pub(crate) fn is_stopped(&self) -> bool {
        self.state.stopped && self.state.epoch >= self.record.newest
    }

    /// A later request can only shorten the wait.
    pub(super) fn leave_within(&mut self, now: Clocks, patience: Duration) {
        let (since, limit) = self.leaving.get_or_insert((now, patience));
        *limit = (*limit).min(now.at_least_since(*since).saturating_add(patience));
    }

    pub(super) fn shut_down(&mut self, now: Clocks) {
        if self.is_ending_writes() {
            // Probes fail during a shutdown. That must not cost the lease, and the operation has its own deadline.
            self.health.reset();
        }
        self.obey_stop(now);
        self.publish_stop(now);
        self.leave(now);
    }

    fn obey_stop(&mut self, now: Clocks) {
        if !self.is_stopped() {
            self.shutdown.stopped_since = None;
            return;
        }
        let is_late = now.at_least_since(*self.shutdown.stopped_since.get_or_insert(now)) > STOP_PATIENCE;
        let primary_is_done = matches!(self.state.phase_of(self.state.epoch), Some(Phase::Vacated { .. }));
        let catches_up = !primary_is_done && !is_late && self.facts().is_none_or(ServerFacts::streams);
        match self.server {
            _ if is_late && self.is_opening() => self.doom(&stop_reason()),
            _ if self.op.is_some() || self.supervisor.is_none() || self.is_suspended() => {}
            Server::Up(What::Serving(epoch)) => self.end_writes(now, epoch, stop_reason()),
            Server::Up(What::Following { .. }) if catches_up => {}
            Server::Up(What::Following { .. } | What::Detached | What::Found | What::Frozen(..)) => self.start_op(now, Op::Stop),
            // After the start, it must not try to follow an epoch that has ended.
            Server::Down { .. } if matches!(self.goal, Goal::Follow { .. }) => self.goal = Goal::None,
            _ => {}
        }
    }

    /// Commits the end of the epoch. Replicas wait for it, and a later Raft leader learns from it that nothing has failed.
    fn publish_stop(&mut self, now: Clocks) {
        let (member, epoch) = (self.config.id, self.vacated_durable);
        let is_due =
            self.state.names(member, epoch) && (self.is_stopped() || Reason::ClusterStopped.is_in(&self.record.vacated_reason));
        if !is_due || self.shutdown.proposed_at.is_some_and(|at| now.at_most_since(at) < PROPOSE_AGAIN) {
            return;
        }
        self.shutdown.proposed_at = Some(now);
        self.op_next += 1;
        let position = self.shutdown.final_position.clone().filter(|(of, _)| *of == epoch).map(|(_, position)| position);
        let proposal = Box::new(Command::Vacate { member, epoch, reason: stop_reason(), position });
        self.out.push_back(Output::Propose { id: self.op_next, proposal });
    }

    fn leave(&mut self, now: Clocks) {
        let Some((since, patience)) = self.leaving.filter(|_| self.op.is_none()) else { return };
        let alone = self.state.databases().all(|(id, _)| id == self.config.id);
        let waited = alone || now.at_least_since(since) > patience;
        match self.server {
            _ if self.config.witness => self.out.push_back(Output::Done),
            Server::Down { .. } | Server::Unknown if self.vacating.is_none() && self.is_durable(self.memory_seq) => {
                self.out.push_back(Output::Done);
            }
            // A clean shutdown would let it run without a lease.
            _ if waited && self.is_suspended() => self.doom("its agent is shutting down"),
            Server::Up(What::Serving(epoch)) if waited => self.end_writes(now, epoch, "its agent was shut down".to_owned()),
            Server::Up(What::Promoting(_) | What::Demoting(_)) if waited => self.doom("its agent is shutting down"),
            Server::Up(What::Following { .. } | What::Detached | What::Found | What::Frozen(..)) => self.start_op(now, Op::Stop),
            _ => {}
        }
    }

    /// A new agent may adopt a primary that the previous one had begun to demote. It would stay read-only, so its epoch must end.
    pub(super) fn finish_interrupted_demotion(&mut self, now: Clocks, facts: &ServerFacts) {
        let Server::Up(What::Serving(epoch)) = self.server else { return };
        let is_recent = self.status.is_none() || self.serving_since.is_some_and(|at| now.at_least_since(at) < DEMOTION_LINGERS);
        if !facts.writable && self.appointed_at.is_none() && is_recent && self.op.is_none() {
            self.end_writes(now, epoch, "its agent restarted and found the server read-only".to_owned());
        }
    }

    fn end_writes(&mut self, now: Clocks, epoch: Epoch, reason: String) {
        // Announced first: routers and proxies would take a demotion for a switchover, and hold their clients.
        self.announce(epoch, false);
        self.server = Server::Up(What::Demoting(epoch));
        self.shutdown.ending = Some((epoch, reason));
        self.start_op(now, Op::Demote);
    }

    pub(super) fn writes_ended(&mut self, now: Clocks, outcome: OpOutcome) {
        let Some((epoch, reason)) = self.shutdown.ending.take() else { return };
        let position = match outcome {
            // The server's exit ends the epoch.
            _ if self.server == Server::Up(What::Doomed) || self.record.vacated >= epoch => return,
            OpOutcome::Final { position, stopped } => {
                let runs = !stopped && self.is_demoting();
                self.server = if runs { Server::Up(What::Detached) } else { Server::Down { empty: false } };
                position
            }
            _ if !self.is_demoting() => None,
            _ if self.commits_wait_for_nobody() => return self.start_op(now, Op::Stop),
            _ => return self.doom(&format!("{reason}, and a clean shutdown was not safe: {}", self.trouble)),
        };
        if self.armed.take().is_some() {
            self.out.push_back(Output::Disarm { epoch });
        }
        self.holder.clear();
        (self.status, self.serving_since) = (None, None);
        self.shutdown.final_position = position.clone().map(|position| (epoch, position));
        self.vacate(epoch, &reason, position, None);
    }
}
