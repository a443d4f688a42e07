//! Decides whether failing health probes justify a kill. They do only if another member can serve better, or a restart can help.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Member, ProbeKind, Server, What};
use crate::Reason;
use crate::compat::{STALLED, UNHEALTHY};
use crate::coordinator::enough;
use crate::ids::MemberId;
use crate::message::NoticeKind;
use crate::position::Position;
use crate::state::SyncMode;
use crate::time::Clocks;

/// A kill that can only lead to a restart waits for this many health budgets.
const RESTART_PATIENCE: u32 = 4;
/// After this many kills in a row, each server gets at least [`PROBATION`] to recover.
const KILLS_MAX: u32 = 5;
const PROBATION: Duration = Duration::from_secs(600);

/// What the member knows about the cause of failing probes.
#[derive(Debug, Default)]
pub(super) struct Stalls {
    /// The data volume did not complete its last probe in time.
    pub(super) disk: bool,
    /// When a kill last would have been useless. The server gets its whole budget after that.
    excused: Option<Clocks>,
    /// Kills in a row of this member's server as a replica.
    replica_kills: u32,
}

impl Member {
    pub(super) fn probed(&mut self, now: Clocks, kind: ProbeKind, took: Duration, error: Option<String>) {
        if kind == ProbeKind::Write && error.is_none() {
            self.note_progress(now);
        }
        // While a change of accounts waits for its acknowledgement nobody can log in (MySQL); the replicas are to blame.
        let excused = kind == ProbeKind::Connect && self.sync.is_standing();
        self.health.note(kind, now, took, error.filter(|_| !excused));
        if !self.is_serving() {
            // A demoted server gets no more write probes, so their last failure would never end.
            self.health.note(ProbeKind::Write, now, took, None);
        }
    }

    pub(super) fn disk_probed(&mut self, stalled: bool) {
        if std::mem::replace(&mut self.stalls.disk, stalled) != stalled {
            // The primary must learn within its health budget whether the stall is shared.
            self.last_renew = None;
        }
    }

    /// Such a server may also be unable to list its replicas, or to send them its binlog or WAL.
    pub(super) fn has_disk_fault(&self) -> bool {
        self.stalls.disk || self.health.writes_fail_with(Reason::DiskFull) || self.health.writes_fail_with(Reason::DiskFailed)
    }

    pub(super) fn note_position(&mut self, now: Clocks, position: &Position) {
        if self.health.has_advanced(position.amount()) {
            self.note_progress(now);
        }
    }

    fn note_progress(&mut self, now: Clocks) {
        // The sessions of a stopped postmaster keep committing, but no client can connect.
        if !self.health.is_stalled(now, self.health_budget()) {
            self.health.forgive_timeouts(now, self.state.settings.probe_timeout());
        }
    }

    /// The time up to `now` counts neither against the server nor against its replicas.
    pub(super) fn restart_timers(&mut self, now: Clocks) {
        self.stalls.excused = Some(now);
        self.sync.excuse_replicas(now);
    }

    /// Whether the probes only time out, and the server has made progress within the stall tolerance.
    pub(super) fn is_only_slow(&self, now: Clocks) -> bool {
        let settings = &self.state.settings;
        let tolerated = self.health.overdue(now, Duration::from_millis(settings.stall_tolerance_ms)).is_none();
        self.health.crowd_patience(now).is_some() || (tolerated && self.health.only_times_out(settings.probe_timeout()))
    }

    pub(super) fn watch_health(&mut self, now: Clocks) {
        if self.is_suspended() {
            self.health.reset();
            return self.restart_timers(now);
        }
        // A diverged server that waits for its reclone may never have accepted a connection.
        let closed = self.reclone.parted && self.status.is_none();
        if self.state.paused || self.supervisor.is_none() || closed || !self.health.is_failing() {
            return;
        }
        let patience = match &self.server {
            Server::Up(What::Serving(_)) => self.primary_patience(now),
            Server::Up(What::Following { .. } | What::Found | What::Detached | What::Frozen(..)) if self.op.is_none() => {
                self.replica_patience(now)
            }
            _ => return,
        };
        let Some(patience) = patience else {
            self.stalls.excused = Some(now);
            return;
        };
        let is_excused = self.stalls.excused.is_some_and(|at| now.at_least_since(at) <= patience);
        if let Some(failure) = self.health.overdue(now, patience).filter(|_| !is_excused) {
            self.kill_unhealthy(now, &failure);
        }
    }

    /// How long the primary's probes may fail. `None` while a kill would not help.
    fn primary_patience(&self, now: Clocks) -> Option<Duration> {
        let age = self.age(now);
        let is_stalled = self.health.is_stalled(now, self.health_budget());
        let patience = if is_stalled { self.state.stall_patience() } else { self.state.health_patience(age) };
        if !is_stalled && age < PROBATION && self.state.unhealthy_streak() >= KILLS_MAX {
            return None;
        }
        let candidates = || self.others().into_iter().filter(|id| self.state.is_candidate(*id));
        let healthy: BTreeSet<MemberId> = self.others().into_iter().filter(|id| !self.sync.is_impaired(*id, now)).collect();
        let can_freeze = self.state.sync.mode != SyncMode::Sync || enough(&self.state, &healthy);
        // A promotion can arrive before the state that has the new sync set. The replicas have just answered its freeze.
        let is_just_promoted = self.live_epoch() > Some(self.state.epoch);
        if is_just_promoted || (can_freeze && candidates().any(|id| healthy.contains(&id))) {
            return Some(patience);
        }
        let is_shared = candidates().any(|id| self.sync.peer(id, now).is_some_and(|peer| peer.stalled));
        // On a full disk the server still answers reads, and it would not start again.
        let can_restart = !self.stalls.disk && !self.health.writes_fail_with(Reason::DiskFull);
        (!is_shared && can_restart).then(|| patience.max(self.health_budget() * RESTART_PATIENCE))
    }

    /// The same for a replica. It doubles with each restart that did not help.
    fn replica_patience(&self, now: Clocks) -> Option<Duration> {
        let kills = self.recent_replica_kills(now);
        let patience = (self.health_budget() * RESTART_PATIENCE).max(self.state.health_patience(Duration::ZERO));
        (!self.stalls.disk && kills < KILLS_MAX).then(|| patience * (1 << kills.min(2)))
    }

    fn recent_replica_kills(&self, now: Clocks) -> u32 {
        if self.started_at.is_some_and(|at| now.at_least_since(at) < PROBATION) { self.stalls.replica_kills } else { 0 }
    }

    fn kill_unhealthy(&mut self, now: Clocks, failure: &str) {
        let why = if self.health.is_stalled(now, self.health_budget()) {
            Reason::ServerStalled.tag(format!("{STALLED}: {failure}"))
        } else {
            format!("{UNHEALTHY}: {failure}")
        };
        let reason = Reason::ServerUnhealthy.tag(why);
        if self.is_serving() {
            // A process that waits for a stuck disk does not exit, so the failover must not wait for the exit.
            self.dying(NoticeKind::Exited { reason: reason.clone() });
        } else {
            self.stalls.replica_kills = self.recent_replica_kills(now) + 1;
        }
        self.doom(&reason);
    }

    /// How long this member has been primary. Unlimited if its agent has restarted since.
    fn age(&self, now: Clocks) -> Duration {
        let newest = self.record.appointed.as_ref().is_some_and(|(epoch, _)| *epoch == self.state.epoch);
        self.appointed_at.filter(|_| newest).map_or(Duration::MAX, |at| now.at_least_since(at))
    }

    pub(super) fn health_budget(&self) -> Duration {
        Duration::from_millis(self.state.settings.health_budget_ms)
    }
}
