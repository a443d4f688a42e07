//! The drain period of a former primary.
//!
//! kube-proxy, load balancers and DNS send connections to a former primary for a while. A pool would keep such a connection and
//! fail every write on it. These connections look like those of intentional readers, so all client sessions are closed until the
//! drain period ends.

use super::{Goal, Member};
use crate::ids::EngineKind;
use crate::message::Role;
use crate::time::Clocks;

impl Member {
    /// Whether the agent must close client sessions, because they may be meant for the primary.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.drain_since.is_some()
    }

    /// Starts the drain period once a successor is known, and ends it after the configured time.
    pub(super) fn watch_drain(&mut self, now: Clocks) {
        if !self.record.must_drain || !matches!(self.goal, Goal::Follow { .. }) {
            self.drain_since = None;
        } else if now.at_least_since(*self.drain_since.get_or_insert(now)) >= self.config.drain {
            self.drain_since = None;
            self.persist(|record| record.must_drain = false);
        }
    }

    /// Restarts a running drain period, because the primary's Kubernetes Service does not point to the successor yet.
    pub(super) fn extend_drain(&mut self, now: Clocks) {
        self.drain_since = self.drain_since.and(Some(now));
    }

    /// Whether the server refuses logins while draining. PostgreSQL accepts them, because libpq gives up on a host list at a
    /// rejected login, but tries the next host after a read-only server.
    pub(super) fn refuses_logins(&self) -> bool {
        self.is_draining() && self.config.engine != EngineKind::Postgres
    }

    /// Whether it is a replica that refuses clients although it does not drain them.
    #[must_use]
    pub fn awaits_admission(&self) -> bool {
        self.is_closed && matches!(self.role(), Role::Replica | Role::Frozen) && !self.is_draining()
    }

    /// Whether an interrupted demotion has left a PostgreSQL primary closed to clients.
    pub(super) fn primary_rejects_clients(&self, now: Clocks) -> bool {
        let waits = self.admit_not_before.is_some_and(|at| now.raw < at.raw);
        let closed = self.facts().is_some_and(|facts| facts.writable && !facts.open);
        self.config.engine == EngineKind::Postgres && closed && !waits && self.may_write(now)
    }
}
