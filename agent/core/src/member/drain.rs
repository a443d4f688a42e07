//! The drain period of a former primary.
//!
//! kube-proxy, load balancers and DNS send connections to a former primary for a while. A pool would keep such a connection and fail
//! every write on it. The server cannot tell it from a deliberate reader's, so it keeps no client session until the period is over.

use super::{Goal, Member};
use crate::ids::EngineKind;
use crate::time::Clocks;

impl Member {
    /// Whether the agent must close client sessions, because they may be meant for the primary.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.drain_since.is_some()
    }

    /// The period starts when a successor is known.
    pub(super) fn watch_drain(&mut self, now: Clocks) {
        if !self.record.must_drain || !matches!(self.goal, Goal::Follow { .. }) {
            self.drain_since = None;
        } else if now.at_least_since(*self.drain_since.get_or_insert(now)) >= self.config.drain {
            self.drain_since = None;
            self.persist(|record| record.must_drain = false);
        }
    }

    /// The primary Service does not lead to the successor yet: the period starts again.
    pub(super) fn extend_drain(&mut self, now: Clocks) {
        self.drain_since = self.drain_since.and(Some(now));
    }

    /// Whether the server refuses logins during the period. PostgreSQL accepts them, because libpq gives up on a host list at a
    /// rejected login, but moves on from a read-only server.
    pub(super) fn refuses_logins(&self) -> bool {
        self.is_draining() && self.config.engine != EngineKind::Postgres
    }

    /// Whether an interrupted demotion has left a PostgreSQL primary closed to clients.
    pub(super) fn is_left_closed(&self, now: Clocks) -> bool {
        let waits = self.admit_not_before.is_some_and(|at| now.raw < at.raw);
        let closed = self.facts().is_some_and(|facts| facts.writable && !facts.open);
        self.config.engine == EngineKind::Postgres && closed && !waits && self.may_write(now)
    }
}
