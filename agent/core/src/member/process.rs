//! Handles starts and exits of the server process and its supervisor.

use std::time::Duration;

use super::{Goal, Member, Op, Output, Server, ServerMode};
use crate::Reason;
use crate::ids::{Epoch, Nonce};
use crate::message::{Notice, NoticeKind};
use crate::time::{Clocks, Deadline};

/// A server that exits sooner than this counts as a failed start.
const MIN_STABLE_UPTIME: Duration = Duration::from_secs(10);
/// How long a former primary waits for its successor. The leader extends this while a replica applies its backlog.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(3);

impl Member {
    pub(super) fn on_supervisor_up(
        &mut self,
        now: Clocks,
        nonce: Nonce,
        running: bool,
        armed: Option<(Epoch, Deadline)>,
        empty: bool,
    ) {
        let previous = self.supervisor.replace(nonce);
        self.empty_dir = empty;
        // No lease was requested while the supervisor was away, so a primary renews at once, before its old lease expires.
        self.last_renew = self.last_renew.filter(|_| armed.is_none());
        let unfinished = self.record.appointed.filter(|(epoch, _)| *epoch > self.record.vacated);
        if !running {
            // The agent did not see the primary's exit, but its last writes may still be unacknowledged, so wait for a successor
            // as after a crash.
            let was_primary = unfinished.is_some_and(|(epoch, _)| self.record.promoted == Some(epoch));
            self.armed_deadline = self.armed_deadline.or(armed);
            self.on_exit(now, "the server was found stopped");
            self.server = Server::Down { empty };
            let successor_deadline = was_primary.then(|| now.plus(SUCCESSOR_TIMEOUT));
            self.start_limiter = super::StartLimiter { successor_deadline, ..super::StartLimiter::default() };
            return;
        }
        match (&self.server, unfinished) {
            (Server::Up(ServerMode::Doomed), _) => self.kill("a kill was pending"),
            // Only the connection to the supervisor was lost, so let the server's start continue.
            (Server::Down { .. }, _) if previous.is_none_or(|old| old == nonce) && self.is_starting() => {}
            (Server::Up(mode), _) if previous.is_none_or(|old| old == nonce) => {
                // Only the connection to the supervisor was lost, so keep serving. If a failover has begun, the coordinator's
                // `Freeze` order or the lease expiry fences this server.
                if std::mem::take(&mut self.dying)
                    && let ServerMode::Serving(epoch) = *mode
                {
                    self.announce_to_routers(epoch, true);
                }
            }
            (_, Some((epoch, supervisor)))
                if supervisor == nonce
                    && armed.is_some_and(|(armed_for, _)| armed_for == epoch)
                    && self.record.promoted == Some(epoch)
                    && self.state.epoch <= epoch =>
            {
                self.adopt_primary(now, epoch, armed);
            }
            (_, Some((epoch, _))) => {
                self.server = Server::Up(ServerMode::Doomed);
                self.kill(&format!("it cannot resume as primary of {epoch} under this supervisor"));
            }
            _ if empty && self.running_op.is_none() => {
                // An agent died during initialisation or a rewind, so the running server's data are unusable.
                self.server = Server::Up(ServerMode::Doomed);
                self.kill("its data directory is incomplete");
            }
            _ => {
                self.mark_running(now, ServerMode::Found);
            }
        }
    }

    /// Notes that a start has failed because the data directory was deleted. Only a replica can get it back by itself.
    pub fn on_data_dir_empty(&mut self) {
        self.empty_dir |= matches!(self.goal, Goal::Follow { .. }) && !self.state.paused;
    }

    /// Further delays the restart of a former primary that still waits for its successor to become writable.
    pub(super) fn extend_successor_wait(&mut self, now: Clocks) {
        if self.expects_successor(now) {
            self.start_limiter.successor_deadline = Some(now.plus(SUCCESSOR_TIMEOUT));
        }
    }

    pub(super) fn mark_running(&mut self, now: Clocks, mode: ServerMode) {
        // Every server starts closed. One that was found running tells with its first status.
        self.is_closed = mode != ServerMode::Found;
        self.server = Server::Up(mode);
        self.started_at = Some(now);
        self.health.reset();
    }

    /// Adopts a healthy primary that outlived its agent, with the lease deadline that the supervisor has.
    fn adopt_primary(&mut self, now: Clocks, epoch: Epoch, armed: Option<(Epoch, Deadline)>) {
        let Some((_, deadline)) = armed else { return };
        self.server = Server::Up(ServerMode::Serving(epoch));
        self.goal = Goal::Serve { epoch, required_acks: self.state.sync.required_acks };
        self.lease.adopt(epoch, deadline);
        self.armed_deadline = armed;
        self.serving_since = Some(now);
        self.started_at = Some(now);
        self.health.reset();
        self.fencing.on_adopted(now);
        self.sync.on_adopted();
        self.announce_to_routers(epoch, true);
    }

    /// Treats a lost supervisor as a probable server exit. The server dies with its supervisor, and nothing else reports that.
    pub(super) fn on_supervisor_down(&mut self) {
        self.supervisor = None;
        self.report_dying(NoticeKind::Lost { reason: format!("the supervisor of {} is gone", self.config.id) });
    }

    /// Kills the server unconditionally. The member steps down when the exit is reported.
    pub(super) fn kill(&mut self, reason: &str) {
        if self.server != Server::Up(ServerMode::Doomed) {
            self.problem = format!("killed: {reason}");
            reason.clone_into(&mut self.kill_reason);
        }
        self.server = Server::Up(ServerMode::Doomed);
        self.outputs.push_back(Output::Kill { reason: reason.to_owned() });
    }

    /// Reports that the primary is about to exit, so that a failover can begin. The epoch ends only when enough replicas have
    /// stopped replicating or the server has exited.
    pub(super) fn report_dying(&mut self, what: NoticeKind) {
        let Server::Up(ServerMode::Serving(epoch) | ServerMode::Promoting(epoch)) = self.server else { return };
        if !std::mem::replace(&mut self.dying, true) {
            // Notify the coordinator before the routers.
            self.outputs.push_back(Output::Notice(Notice { from: self.config.id, epoch, what }));
            self.announce_to_routers(epoch, false);
        }
    }

    pub(super) fn on_exit(&mut self, now: Clocks, reason: &str) {
        // `writable_epoch` is `None` for a server that is being killed, even if it was primary, so check `serving_since` too.
        let was_primary = std::mem::take(&mut self.dying) || self.writable_epoch().is_some() || self.serving_since.is_some();
        let demoting = self.is_demoting();
        let kill_reason = std::mem::take(&mut self.kill_reason);
        let reason = &if kill_reason.is_empty() { reason.to_owned() } else { format!("{kill_reason} ({reason})") };
        if self.running_op.as_ref().is_some_and(|running| running.op == Op::Start) {
            self.startup_exit_reason = Some(reason.to_owned());
        }
        self.server = Server::Down { empty: self.empty_dir };
        (self.status, self.caught_up_at) = (None, None);
        if let Some((epoch, _)) = self.armed_deadline.take() {
            // The supervisor's lease deadline outlives the server, so disarm it before it kills the next server process.
            self.outputs.push_back(Output::Disarm { epoch });
        }
        self.serving_since = None;
        self.sync.reset();
        if self.started_at.take().is_some_and(|at| now.at_least_since(at) > MIN_STABLE_UPTIME) {
            self.start_limiter = super::StartLimiter::default();
        } else if !was_primary && self.running_op.is_none() {
            self.start_limiter.record_failure(now);
        }
        if was_primary && self.successor_has_enough_replicas() {
            self.start_limiter.postpone(now);
            self.start_limiter.successor_deadline = Some(now.plus(SUCCESSOR_TIMEOUT));
        }
        if demoting && self.running_op.as_ref().is_some_and(|running| running.op == Op::Demote) {
            return; // The operation itself reports the final position.
        }
        self.lease.clear();
        if let Some((epoch, _)) = self.record.appointed
            && epoch > self.record.vacated
        {
            let reason = &if self.record.is_demoting()
                && !self.is_ending_writes()
                && !crate::Reasons::parse(reason).has(Reason::ClusterStopped)
            {
                format!("{}: {reason}", super::DEMOTING)
            } else {
                reason.clone()
            };
            let what = NoticeKind::Exited { reason: reason.to_owned() };
            self.outputs.push_back(Output::Notice(Notice { from: self.config.id, epoch, what }));
            self.step_down(epoch, reason, None, None);
        }
    }
}
