//! Decides whether failing health probes justify a kill. They do only if another member can serve better, or a restart can help.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Member, ProbeKind, Server, ServerMode};
use crate::Reason;
use crate::compat::{STALLED, UNHEALTHY};
use crate::coordinator::enough_answers;
use crate::ids::MemberId;
use crate::message::NoticeKind;
use crate::position::Position;
use crate::state::SyncMode;
use crate::time::Clocks;

/// If a kill would lead to a restart rather than a failover, probes may fail for this many times `health_budget_ms`.
const RESTART_BUDGETS: u32 = 4;
/// After this many kills in a row, each server gets at least [`RECOVERY_GRACE`] to recover.
const KILLS_MAX: u32 = 5;
const RECOVERY_GRACE: Duration = Duration::from_secs(600);

/// What the member knows about the cause of failing probes.
#[derive(Debug, Default)]
pub(super) struct StallState {
    /// The data volume did not complete its last probe in time.
    pub(super) disk_stalled: bool,
    /// The last time at which killing the server would not have helped, for example because the replicas were stalled too. The
    /// health timeout counts from here.
    timer_reset_at: Option<Clocks>,
    /// How many times in a row this member has killed its server for being unhealthy while it was a replica.
    replica_kills: u32,
    /// When clients were last known to have used up a resource of the server.
    exhausted_at: Option<Clocks>,
}

impl Member {
    pub(super) fn on_probe(&mut self, now: Clocks, kind: ProbeKind, took: Duration, error: Option<String>) {
        if kind == ProbeKind::Write && error.is_none() {
            self.record_progress(now);
        }
        // MySQL blocks logins while an account change awaits a replica's acknowledgement, so ignore connect failures while
        // commits stall.
        let ignored = kind == ProbeKind::Connect && self.sync.commits_stalled();
        self.health.record(kind, now, took, error.filter(|_| !ignored));
        if !self.is_serving() {
            // A demoted server gets no more write probes, so clear their last failure, which would otherwise stay forever.
            self.health.record(ProbeKind::Write, now, took, None);
        }
    }

    pub(super) fn on_disk_probe(&mut self, stalled: bool) {
        if std::mem::replace(&mut self.stalls.disk_stalled, stalled) != stalled {
            // Report at once: the primary must learn within `health_budget_ms` whether other members' disks stall too.
            self.last_renew = None;
        }
    }

    /// Whether the data volume is stalled, is full or has failed. The server may then be unable to list its replicas, or to send
    /// them its binlog or WAL.
    pub(super) fn has_disk_fault(&self) -> bool {
        self.stalls.disk_stalled
            || self.health.writes_fail_with(Reason::DiskFull)
            || self.health.writes_fail_with(Reason::DiskFailed)
    }

    pub(super) fn record_position(&mut self, now: Clocks, position: &Position) {
        if self.health.has_advanced(position.amount()) {
            self.record_progress(now);
        }
    }

    fn record_progress(&mut self, now: Clocks) {
        // The sessions of a stopped postmaster keep committing while no client can connect, so ignore progress during a stall.
        if !self.health.is_stalled(now, self.health_budget()) {
            self.health.restart_timeouts(now, self.state.settings.probe_timeout());
        }
    }

    /// Notes that probes fail because clients have used up a resource of the server. No restart or failover would help.
    pub fn on_resource_exhausted(&mut self, now: Clocks) {
        (self.stalls.timer_reset_at, self.stalls.exhausted_at) = (Some(now), Some(now));
    }

    /// Restarts the server's health timeout, and the timeouts for missing replicas.
    pub(super) fn restart_timers(&mut self, now: Clocks) {
        self.stalls.timer_reset_at = Some(now);
        self.sync.restart_timers(now);
    }

    /// Whether the probes only time out, and the server has made progress within `stall_tolerance_ms`. Also `true` while the
    /// server is overloaded, or its clients have used up a resource.
    pub(super) fn is_only_slow(&self, now: Clocks) -> bool {
        let settings = &self.state.settings;
        let tolerated = self.health.overdue(now, Duration::from_millis(settings.stall_tolerance_ms)).is_none();
        let is_exhausted = self.stalls.exhausted_at.is_some_and(|at| now.at_least_since(at) < self.health_budget());
        is_exhausted
            || self.health.overload_timeout(now).is_some()
            || (tolerated && self.health.only_times_out(settings.probe_timeout()))
    }

    pub(super) fn watch_health(&mut self, now: Clocks) {
        if self.is_suspended() {
            self.health.reset();
            return self.restart_timers(now);
        }
        // A diverged server that waits for its reclone may never have accepted a connection, so ignore its failing probes.
        let closed = self.reclone.diverged && self.status.is_none();
        if self.state.paused || self.supervisor.is_none() || closed || !self.health.is_failing() {
            return;
        }
        let timeout = match &self.server {
            Server::Up(ServerMode::Serving(_)) => self.primary_timeout(now),
            Server::Up(ServerMode::Following { .. } | ServerMode::Found | ServerMode::Detached | ServerMode::Frozen(..))
                if self.running_op.is_none() =>
            {
                self.replica_timeout(now)
            }
            _ => return,
        };
        let Some(timeout) = timeout else {
            self.stalls.timer_reset_at = Some(now);
            return;
        };
        let in_grace = self.stalls.timer_reset_at.is_some_and(|at| now.at_least_since(at) <= timeout);
        if let Some(failure) = self.health.overdue(now, timeout).filter(|_| !in_grace) {
            self.kill_unhealthy(now, &failure);
        }
    }

    /// How long the primary's probes may fail. `None` while a kill would not help.
    fn primary_timeout(&self, now: Clocks) -> Option<Duration> {
        let age = self.primary_age(now);
        let is_stalled = self.health.is_stalled(now, self.health_budget());
        let timeout = if is_stalled { self.state.stall_timeout() } else { self.state.health_timeout(age) };
        if !is_stalled && age < RECOVERY_GRACE && self.state.unhealthy_streak() >= KILLS_MAX {
            return None;
        }
        let candidates = || self.other_databases().into_iter().filter(|id| self.state.is_candidate(*id));
        let healthy: BTreeSet<MemberId> =
            self.other_databases().into_iter().filter(|id| !self.sync.is_impaired(*id, now)).collect();
        let can_freeze = self.state.sync.mode != SyncMode::Sync || enough_answers(&self.state, &healthy);
        // A promotion can arrive before the state that lists the new synchronous replicas. They have just answered during the
        // failover, so assume that they are healthy.
        let is_just_promoted = self.writable_epoch() > Some(self.state.epoch);
        if is_just_promoted || (can_freeze && candidates().any(|id| healthy.contains(&id))) {
            return Some(timeout);
        }
        let is_shared = candidates().any(|id| self.sync.peer(id, now).is_some_and(|peer| peer.stalled));
        // Do not restart on a full disk: the server still answers reads, and would not start again.
        let can_restart = !self.stalls.disk_stalled && !self.health.writes_fail_with(Reason::DiskFull);
        (!is_shared && can_restart).then(|| timeout.max(self.health_budget() * RESTART_BUDGETS))
    }

    /// How long a replica's probes may fail. It doubles with each restart that did not help. `None` while a kill would not help.
    fn replica_timeout(&self, now: Clocks) -> Option<Duration> {
        let kills = self.recent_replica_kills(now);
        let timeout = (self.health_budget() * RESTART_BUDGETS).max(self.state.health_timeout(Duration::ZERO));
        (!self.stalls.disk_stalled && kills < KILLS_MAX).then(|| timeout * (1 << kills.min(2)))
    }

    fn recent_replica_kills(&self, now: Clocks) -> u32 {
        if self.started_at.is_some_and(|at| now.at_least_since(at) < RECOVERY_GRACE) { self.stalls.replica_kills } else { 0 }
    }

    fn kill_unhealthy(&mut self, now: Clocks, failure: &str) {
        let message = if self.health.is_stalled(now, self.health_budget()) {
            Reason::ServerStalled.tag(format!("{STALLED}: {failure}"))
        } else {
            format!("{UNHEALTHY}: {failure}")
        };
        let reason = Reason::ServerUnhealthy.tag(message);
        if self.is_serving() {
            // A process that waits for a stuck disk does not exit, so the failover must not wait for the exit.
            self.report_dying(NoticeKind::Exited { reason: reason.clone() });
        } else {
            self.stalls.replica_kills = self.recent_replica_kills(now) + 1;
        }
        self.kill(&reason);
    }

    /// How long this member has been primary. Unlimited if its agent has restarted since.
    fn primary_age(&self, now: Clocks) -> Duration {
        let newest = self.record.appointed.as_ref().is_some_and(|(epoch, _)| *epoch == self.state.epoch);
        self.promoted_at.filter(|_| newest).map_or(Duration::MAX, |at| now.at_least_since(at))
    }

    pub(super) fn health_budget(&self) -> Duration {
        Duration::from_millis(self.state.settings.health_budget_ms)
    }
}
