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

use super::{DEMOTING, Goal, Member, Op, OpOutcome, Output, Server, ServerFacts, ServerMode};
use crate::state::{Command, Phase};
use crate::{Clocks, Epoch, Position, Reason};

/// In a stopped cluster, how long a replica waits for a primary that still streams, and how long a server may take to start.
const STOP_TIMEOUT: Duration = Duration::from_secs(360);
/// How long after an agent dies a demotion that it had started can still take effect on the server.
const LATE_DEMOTION_WINDOW: Duration = Duration::from_secs(10);
const PROPOSE_RETRY: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct Shutdown {
    /// The agent has begun to shut down. The request itself ([`super::Input::Leave`]) follows after the preflight checks.
    request_expected: bool,
    /// The epoch that the running [`Op::Demote`] ends, and why.
    ending_epoch: Option<(Epoch, String)>,
    final_position: Option<(Epoch, Position)>,
    stopped_since: Option<Clocks>,
    proposed_at: Option<Clocks>,
}

fn stop_reason() -> String {
    Reason::ClusterStopped.tag("the cluster was stopped")
}

impl Member {
    /// Notes that a shutdown request ([`super::Input::Leave`]) will follow. Until then the member keeps working, but takes no
    /// part in a failover.
    pub fn expect_shutdown(&mut self) {
        self.shutdown.request_expected = true;
    }

    /// Whether the agent has begun to shut down: see [`Self::expect_shutdown`].
    #[must_use]
    pub fn expects_shutdown(&self) -> bool {
        self.shutdown.request_expected
    }

    pub(crate) fn is_exiting(&self) -> bool {
        self.shutdown.request_expected || self.shutdown_request.is_some()
    }

    /// Whether the running [`Op::Demote`] belongs to a shutdown. Unlike a switchover's demotion, client activity cannot abort it.
    #[must_use]
    pub fn is_ending_writes(&self) -> bool {
        self.shutdown.ending_epoch.is_some()
    }

    /// Whether the report says that the member is shutting down. From a primary this starts a switchover, so a primary says so
    /// only after the preflight checks.
    pub(super) fn reports_shutdown(&self) -> bool {
        self.shutdown_request.is_some()
            || ((self.shutdown.request_expected || self.restart_requested) && self.writable_epoch().is_none())
    }

    /// Whether the cluster is stopped. Ignores a `regentctl stop` from an earlier epoch, which a restarted agent sees until its
    /// Raft log catches up.
    pub(crate) fn is_cluster_stopped(&self) -> bool {
        self.state.stopped && self.state.epoch >= self.record.newest
    }

    /// Requests a shutdown that waits at most `timeout` for a successor. A later request can only shorten the wait.
    pub(super) fn request_shutdown(&mut self, now: Clocks, timeout: Duration) {
        let (since, limit) = self.shutdown_request.get_or_insert((now, timeout));
        *limit = (*limit).min(now.at_least_since(*since).saturating_add(timeout));
    }

    pub(super) fn shut_down(&mut self, now: Clocks) {
        if self.is_ending_writes() {
            // Probes fail during a shutdown, so ignore them to keep the lease. The demotion has its own deadline.
            self.health.reset();
        }
        self.drive_cluster_stop(now);
        self.propose_step_down(now);
        self.drive_agent_exit(now);
    }

    fn drive_cluster_stop(&mut self, now: Clocks) {
        if !self.is_cluster_stopped() {
            self.shutdown.stopped_since = None;
            return;
        }
        let timed_out = now.at_least_since(*self.shutdown.stopped_since.get_or_insert(now)) > STOP_TIMEOUT;
        let primary_is_done = matches!(self.state.phase_of(self.state.epoch), Some(Phase::Vacated { .. }));
        let catches_up = !primary_is_done && !timed_out && self.facts().is_none_or(ServerFacts::streams);
        match self.server {
            _ if timed_out && self.is_starting() => self.kill(&stop_reason()),
            _ if self.running_op.is_some() || self.supervisor.is_none() || self.is_suspended() => {}
            Server::Up(ServerMode::Serving(epoch)) => self.end_writes(now, epoch, stop_reason()),
            Server::Up(ServerMode::Following { .. }) if catches_up => {}
            Server::Up(ServerMode::Following { .. } | ServerMode::Detached | ServerMode::Found | ServerMode::Frozen(..)) => {
                self.start_op(now, Op::Stop)
            }
            // Drop the goal, so that the member does not follow an ended epoch when the cluster starts again.
            Server::Down { .. } if matches!(self.goal, Goal::Follow { .. }) => self.goal = Goal::None,
            _ => {}
        }
    }

    /// Proposes the Raft entry that records this primary's step-down for a cluster stop. Replicas wait for that entry before they
    /// stop. A later Raft leader learns from the entry that nothing has failed.
    fn propose_step_down(&mut self, now: Clocks) {
        let (member, epoch) = (self.config.id, self.stepped_down_epoch);
        let is_due = self.state.is_primary_in(member, epoch)
            && (self.is_cluster_stopped() || self.record.step_down_causes().has(Reason::ClusterStopped));
        if !is_due || self.shutdown.proposed_at.is_some_and(|at| now.at_most_since(at) < PROPOSE_RETRY) {
            return;
        }
        self.shutdown.proposed_at = Some(now);
        self.last_op_id += 1;
        let position = self.shutdown.final_position.clone().filter(|(ended, _)| *ended == epoch).map(|(_, position)| position);
        let proposal = Box::new(Command::Vacate { member, epoch, reason: stop_reason(), position });
        self.outputs.push_back(Output::Propose { id: self.last_op_id, proposal });
    }

    fn drive_agent_exit(&mut self, now: Clocks) {
        let Some((since, timeout)) = self.shutdown_request.filter(|_| self.running_op.is_none()) else { return };
        let no_replicas = self.state.databases().all(|(id, _)| id == self.config.id);
        let wait_ended = no_replicas || now.at_least_since(since) > timeout;
        match self.server {
            _ if self.config.witness => self.outputs.push_back(Output::Done),
            Server::Down { .. } | Server::Unknown if self.step_down.is_none() && self.is_durable(self.unsynced_seq) => {
                self.outputs.push_back(Output::Done);
            }
            // Kill a suspended server, because a clean shutdown would let it run without a lease.
            _ if wait_ended && self.is_suspended() => self.kill("its agent is shutting down"),
            Server::Up(ServerMode::Serving(epoch)) if wait_ended => {
                self.end_writes(now, epoch, "its agent was shut down".to_owned())
            }
            Server::Up(ServerMode::Promoting(_) | ServerMode::Demoting(_)) if wait_ended => {
                self.kill("its agent is shutting down")
            }
            Server::Up(ServerMode::Following { .. } | ServerMode::Detached | ServerMode::Found | ServerMode::Frozen(..)) => {
                self.start_op(now, Op::Stop)
            }
            _ => {}
        }
    }

    /// Steps down if the previous agent process had begun to demote the primary that this one has just adopted, and that server is
    /// read-only. It would otherwise stay so.
    pub(super) fn finish_interrupted_demotion(&mut self, now: Clocks, facts: &ServerFacts) {
        let Server::Up(ServerMode::Serving(epoch)) = self.server else { return };
        let is_recent =
            self.status.is_none() || self.serving_since.is_some_and(|at| now.at_least_since(at) < LATE_DEMOTION_WINDOW);
        let is_ordered = matches!(self.goal, Goal::Demote { .. });
        if !self.record.is_demoting() || is_ordered || self.running_op.is_some() {
            return;
        }
        if !is_recent {
            self.persist(|record| record.vacated_reason.clear());
        } else if !facts.writable {
            self.end_writes(now, epoch, format!("{DEMOTING}: its agent restarted and found the server read-only"));
        }
    }

    fn end_writes(&mut self, now: Clocks, epoch: Epoch, reason: String) {
        // Announce before entering `Demoting`, or routers and proxies would assume a switchover and hold their clients.
        self.announce_to_routers(epoch, false);
        self.server = Server::Up(ServerMode::Demoting(epoch));
        self.persist(|record| DEMOTING.clone_into(&mut record.vacated_reason));
        self.shutdown.ending_epoch = Some((epoch, reason));
        self.start_op(now, Op::Demote);
    }

    pub(super) fn on_writes_ended(&mut self, now: Clocks, outcome: OpOutcome) {
        let Some((epoch, reason)) = self.shutdown.ending_epoch.take() else { return };
        let position = match outcome {
            // The server's exit ends the epoch.
            _ if self.server == Server::Up(ServerMode::Doomed) || self.record.vacated >= epoch => return,
            OpOutcome::Final { position, stopped } => {
                let runs = !stopped && self.is_demoting();
                self.server = if runs { Server::Up(ServerMode::Detached) } else { Server::Down { empty: false } };
                position
            }
            _ if !self.is_demoting() => None,
            _ if self.commits_need_no_acks() => return self.start_op(now, Op::Stop),
            _ => return self.kill(&format!("{reason}, and a clean shutdown was not safe: {}", self.problem)),
        };
        if self.armed_deadline.take().is_some() {
            self.outputs.push_back(Output::Disarm { epoch });
        }
        self.lease.clear();
        (self.status, self.serving_since) = (None, None);
        self.shutdown.final_position = position.clone().map(|position| (epoch, position));
        self.step_down(epoch, &reason, position, None);
    }
}
