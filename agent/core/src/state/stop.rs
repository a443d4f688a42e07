//! The state of a cluster between `regentctl stop` and its next primary.

use super::{ClusterState, Command, HistoryEntry, PromotionReason, Rejection};
use crate::Reason;

impl ClusterState {
    /// Whether the cluster was started after a stop, and has not selected a primary yet.
    pub(crate) fn is_starting(&self) -> bool {
        !self.stopped && self.phase_of(self.epoch).is_some_and(|phase| phase.causes().has(Reason::ClusterStopped))
    }

    /// Whether a switchover, a restore or a major upgrade is in progress.
    pub(crate) fn has_pending_request(&self) -> bool {
        self.restoring.is_some() || self.switchover.as_ref().is_some_and(|pending| pending.epoch == self.epoch)
    }

    /// Rejects requests that would stay pending until a stopped cluster is started.
    pub(super) fn check_not_stopped(&self, command: &Command) -> Result<(), Rejection> {
        let needs_servers = matches!(
            command,
            Command::RequestSwitchover { .. }
                | Command::RequestHandOver { .. }
                | Command::Restore { .. }
                | Command::Upgrade { .. }
        );
        if self.stopped && needs_servers { Err(Rejection::Stopped) } else { Ok(()) }
    }
}

impl HistoryEntry {
    /// Whether `regentctl start` or `regentctl restart` promoted the same primary again. That is not a failover.
    #[must_use]
    pub fn is_planned_start(&self) -> bool {
        self.reason == PromotionReason::Restart && self.causes().has_any(&[Reason::ClusterStopped, Reason::RollingRestart])
    }
}
