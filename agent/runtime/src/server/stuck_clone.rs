//! Aborts a clone of this replica that has deadlocked with its applier. A backup or a reclone then starts again.

use std::time::Duration;

use regent_core::message::Role;

use super::probes::Prober;
use crate::tick;

const PERIOD: Duration = Duration::from_secs(5);

impl Prober {
    /// Runs until the agent exits.
    pub(super) async fn abort_stuck_clones(self) {
        let Some(binlog) = self.engine.binlog_replication() else { return };
        loop {
            tick::sleep(PERIOD).await;
            if self.shared.status().0.role != Role::Replica || !self.shared.may_poll_server() {
                continue;
            }
            match binlog.abort_clone_that_blocks_applier(self.deadline()).await {
                Ok(true) => tracing::warn!("Aborted a clone of this replica, because it had deadlocked with replicated DDL"),
                Ok(false) => {}
                Err(error) => tracing::debug!(%error, "Cannot check whether a clone blocks the applier"),
            }
        }
    }
}
