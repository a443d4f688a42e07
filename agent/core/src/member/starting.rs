//! Assists a starting PostgreSQL server that may need more WAL before it accepts connections.
//!
//! ```text
//!   another member is primary               ──► it streams from there while it starts
//!   no primary, and it wrote its data last  ──► it ends recovery on its own
//! ```
//!
//! Ending recovery writes to its own timeline. If another member has continued from an earlier point, this one is rewound like
//! any former primary.

use super::{Aid, Goal, Member, Op, Server, What};
use crate::ids::{EngineKind, MemberId};
use crate::state::{Phase, Primary, SyncMode};
use crate::time::Clocks;

// === impl Member ===

impl Member {
    /// What helps the server that is being started.
    #[must_use]
    pub fn aid(&self) -> Aid {
        // Parted from its primary, it is told so again, and is rewound then.
        let to_be_copied = self.reclone.wanted.is_some() && !self.reclone.parted;
        match self.goal {
            _ if !self.is_opening() || !self.is_durable(self.goal_seq) || to_be_copied => Aid::None,
            Goal::Follow { primary, .. } if !self.record.wrote_last => Aid::Receive(primary),
            _ if self.may_end_recovery() => Aid::EndRecovery,
            Goal::Follow { primary, .. } => Aid::Find(primary),
            _ => Aid::None,
        }
    }

    /// Whether the server was started, and lets nobody in yet.
    pub(super) fn is_opening(&self) -> bool {
        let starting = self.op.as_ref().is_some_and(|running| running.op == Op::Start) && self.start_ended.is_none();
        starting && matches!(self.server, Server::Down { .. })
    }

    /// Whether nobody else has written what this server holds, and nobody else serves.
    pub(super) fn may_end_recovery(&self) -> bool {
        self.record.wrote_last && (self.deserted || !self.is_replaced())
    }

    /// MySQL, MariaDB: whether a former primary waits until its successor serves. Before its start it gives up what nobody acknowledged,
    /// if it knows what that one holds, and need not be copied. It does not wait where it may be the one that is waited for.
    pub(super) fn expects_successor(&self, now: Clocks) -> bool {
        let soon = self.starts.successor_by.is_some_and(|at| now.raw < at.raw);
        let needed = matches!(self.goal, Goal::Serve { .. }) || self.state.settings.failover.min_interval_ms > 0;
        self.config.engine != EngineKind::Postgres && soon && self.is_dispensable() && !needed && !self.is_replaced()
    }

    /// Whether a successor's commits would not wait for this very server.
    pub(super) fn is_dispensable(&self) -> bool {
        let sync = &self.state.sync;
        let others = sync.members.iter().filter(|id| **id != self.config.id).count() as u64;
        // Until it is appointed, the successor is one of them.
        let newer = Some(self.state.epoch) > self.record.promoted;
        let appointed = newer && self.state.primary.as_ref().is_some_and(|primary| primary.member != self.config.id);
        sync.mode == SyncMode::Sync && others + u64::from(appointed) > u64::from(sync.required_acks)
    }

    pub(super) fn is_replaced(&self) -> bool {
        let serves = |primary: &Primary| matches!(primary.phase, Phase::Serving);
        self.state.primary.as_ref().is_some_and(|primary| primary.member != self.config.id && serves(primary))
    }

    /// Whether a new agent found the server running, and has no answer from it: it may let nobody in.
    pub(super) fn is_unheard(&self) -> bool {
        self.server == Server::Up(What::Found) && self.status.is_none()
    }

    /// Before anything of another's reaches the data, the disk knows that they are not this server's own any more. A server that does
    /// not answer could receive nothing: it is started anew first. A copy needs no answer.
    pub(super) fn yields_history(&mut self) -> bool {
        if self.record.wrote_last {
            if self.is_unheard() && self.reclone.wanted.is_none() {
                return false;
            }
            self.goal_seq = self.persist(|record| record.wrote_last = false);
        }
        self.is_durable(self.goal_seq)
    }

    /// A successor is there to receive from.
    pub(super) fn serves(&mut self, successor: MemberId) {
        if matches!(self.goal, Goal::Follow { primary, .. } if primary == successor) && !self.may_end_recovery() {
            self.yields_history();
        }
    }

    /// A start may take hours: what has become of its reasons meanwhile.
    pub(super) fn watch_start(&mut self, now: Clocks) {
        let opens = self.is_opening();
        let ends =
            matches!(self.server, Server::Down { .. }) && self.op.as_ref().is_some_and(|running| running.op == Op::EndRecovery);
        if opens && self.is_called_off() {
            self.doom("its restore was cancelled");
        } else if opens && self.reclone.wanted.is_some() && !self.reclone.parted && self.may_reclone(now) {
            self.doom("a reclone is pending");
        } else if (opens || ends) && self.leaving.is_some_and(|(since, patience)| now.at_least_since(since) > patience) {
            self.doom("a shutdown was requested");
        }
    }
}
