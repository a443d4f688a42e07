//! Assists a starting PostgreSQL server that may need more WAL before it accepts connections.
//!
//! ```text
//!   another member is primary               ──► it streams from there while it starts
//!   no primary, and it wrote its data last  ──► it ends recovery on its own
//! ```
//!
//! Ending recovery writes WAL on the server's own timeline. If another member was promoted from an earlier point, this server is
//! later rewound like any former primary.

use super::{Goal, Member, Op, Server, ServerMode, StartupAction};
use crate::ids::{EngineKind, MemberId};
use crate::state::{Phase, Primary, SyncMode};
use crate::time::Clocks;

impl Member {
    #[must_use]
    pub fn startup_action(&self) -> StartupAction {
        // A diverged server still connects to its primary, detects the divergence again, and is then rewound.
        let needs_clone = self.reclone.reason.is_some() && !self.reclone.diverged;
        match self.goal {
            _ if !self.is_starting() || !self.is_durable(self.goal_seq) || needs_clone => StartupAction::None,
            Goal::Follow { primary, .. } if !self.record.wrote_last => StartupAction::Receive(primary),
            _ if self.may_end_recovery() => StartupAction::EndRecovery,
            Goal::Follow { primary, .. } => StartupAction::Find(primary),
            _ => StartupAction::None,
        }
    }

    /// Whether the server was started and does not accept connections yet.
    pub(super) fn is_starting(&self) -> bool {
        let starting =
            self.running_op.as_ref().is_some_and(|running| running.op == Op::Start) && self.startup_exit_reason.is_none();
        starting && matches!(self.server, Server::Down { .. })
    }

    /// Whether this server has not replicated since it was primary, and no other primary is serving.
    pub(super) fn may_end_recovery(&self) -> bool {
        self.record.wrote_last && (self.failover_pending || !self.is_replaced())
    }

    /// MySQL, MariaDB: whether a former primary delays its start until its successor is writable. Knowing the successor's
    /// position, it can truncate unacknowledged writes and avoid a reclone. The start is not delayed if the cluster may need this
    /// server, as primary again or as a synchronous replica.
    pub(super) fn expects_successor(&self, now: Clocks) -> bool {
        let in_time = self.start_limiter.successor_deadline.is_some_and(|at| now.raw < at.raw);
        let needed = matches!(self.goal, Goal::Serve { .. }) || self.state.settings.failover.min_interval_ms > 0;
        self.config.engine != EngineKind::Postgres
            && in_time
            && self.successor_has_enough_replicas()
            && !needed
            && !self.is_replaced()
    }

    /// Whether a successor would have enough synchronous replicas without this server.
    pub(super) fn successor_has_enough_replicas(&self) -> bool {
        let sync = &self.state.sync;
        let others = sync.members.iter().filter(|id| **id != self.config.id).count() as u64;
        // Until its promotion, the successor is counted in `others`.
        let newer = Some(self.state.epoch) > self.record.promoted;
        let has_successor = newer && self.state.primary.as_ref().is_some_and(|primary| primary.member != self.config.id);
        sync.mode == SyncMode::Sync && others + u64::from(has_successor) > u64::from(sync.required_acks)
    }

    pub(super) fn is_replaced(&self) -> bool {
        let serves = |primary: &Primary| matches!(primary.phase, Phase::Serving);
        self.state.primary.as_ref().is_some_and(|primary| primary.member != self.config.id && serves(primary))
    }

    /// Whether a restarted agent found the server running but has no status yet. The server may be refusing connections.
    pub(super) fn awaits_first_status(&self) -> bool {
        self.server == Server::Up(ServerMode::Found) && self.status.is_none()
    }

    /// Clears `wrote_last`, the flag that only this server has written the data since its promotion. Call it before another
    /// server's writes can reach the data. Returns whether the change is durable. An unresponsive server cannot replicate, so it
    /// is restarted first, unless it is to be recloned.
    pub(super) fn clear_wrote_last(&mut self) -> bool {
        if self.record.wrote_last {
            if self.awaits_first_status() && self.reclone.reason.is_none() {
                return false;
            }
            self.goal_seq = self.persist(|record| record.wrote_last = false);
        }
        self.is_durable(self.goal_seq)
    }

    /// Allows replication from the successor, now that it is writable.
    pub(super) fn on_successor_serving(&mut self, successor: MemberId) {
        if matches!(self.goal, Goal::Follow { primary, .. } if primary == successor) && !self.may_end_recovery() {
            self.clear_wrote_last();
        }
    }

    /// Aborts a start that has become obsolete. A start may take hours.
    pub(super) fn watch_start(&mut self, now: Clocks) {
        let is_starting = self.is_starting();
        let ends_recovery = matches!(self.server, Server::Down { .. })
            && self.running_op.as_ref().is_some_and(|running| running.op == Op::EndRecovery);
        if is_starting && self.is_restore_cancelled() {
            self.kill("its restore was cancelled");
        } else if is_starting && self.reclone.reason.is_some() && !self.reclone.diverged && self.may_reclone(now) {
            self.kill("a reclone is pending");
        } else if (is_starting || ends_recovery)
            && self.shutdown_request.is_some_and(|(since, timeout)| now.at_least_since(since) > timeout)
        {
            self.kill("a shutdown was requested");
        }
    }
}
