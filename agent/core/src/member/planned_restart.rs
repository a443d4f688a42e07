//! Restarts the server for a rolling restart, while the agent keeps running.
//!
//! A writable server is never stopped here. A primary restarts only after a switchover to itself has ended its writes.

use super::{Goal, Member, Op, Server, ServerMode};
use crate::{Clocks, EngineKind};

impl Member {
    /// Requests a clean restart of the server, or withdraws the request.
    pub fn set_restart_requested(&mut self, requested: bool) {
        self.restart_requested = requested;
    }

    #[must_use]
    pub fn is_restart_requested(&self) -> bool {
        self.restart_requested
    }

    pub(super) fn drive_planned_restart(&mut self, now: Clocks) {
        // A failover may need this server's position, or promote it.
        let is_needed = !matches!(self.goal, Goal::None | Goal::Follow { .. });
        if !self.restart_requested || self.running_op.is_some() || self.supervisor.is_none() || is_needed {
            return;
        }
        match self.server {
            Server::Up(ServerMode::Following { .. } | ServerMode::Detached) => self.start_op(now, Op::Stop),
            Server::Down { .. } => {
                self.restart_requested = false;
                // PostgreSQL lowers limits such as `max_connections` only when it starts as a primary, which `Op::EndRecovery`
                // does without admitting clients.
                if self.state.plans_restart_in_place(self.config.id) {
                    self.needs_wal = self.config.engine == EngineKind::Postgres;
                    self.start_limiter = super::StartLimiter::default();
                }
            }
            _ => {}
        }
    }
}
