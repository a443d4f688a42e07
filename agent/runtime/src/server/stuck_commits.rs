//! Ends the two deadlocks of semi-synchronous commits in `strict` mode. In `sync` mode, degrading ends them.
//!
//! * A replica does not acknowledge what it received before it reconnected, or joined the sync set.
//! * A clone waits for the commits that wait for the replica that it creates.

use std::time::Duration;

use regent_core::Position;
use regent_core::message::Role;
use regent_core::serving::WriteBlocker;
use regent_core::settings::Durability;
use regent_core::view::MemberView;
use regent_engine::traits::BinlogReplication;

use super::probes::Prober;
use crate::shutdown::peer_statuses;
use crate::tick;

const PERIOD: Duration = Duration::from_secs(1);

impl Prober {
    pub(super) async fn unblock_commits(self) {
        let Some(binlog) = self.engine.binlog_replication() else { return };
        let mut waited = Duration::ZERO;
        loop {
            tick::sleep(PERIOD).await;
            let obstacle = self.shared.status().0.write_obstacle;
            let is_stuck =
                obstacle == Some(WriteBlocker::CommitsWait) && self.state.borrow().settings.durability == Durability::Strict;
            waited = if is_stuck { waited + PERIOD } else { Duration::ZERO };
            if is_stuck
                && self.shared.may_poll_server()
                && let Err(error) = self.unblock_once(binlog, waited).await
            {
                tracing::warn!(%error, "Cannot check why commits wait");
            }
        }
    }

    async fn unblock_once(&self, binlog: &dyn BinlogReplication, waited: Duration) -> Result<(), regent_engine::EngineError> {
        let patience = self.state.borrow().settings.patience();
        for position in self.synchronous_positions().await {
            binlog.repeat_acknowledgement(&position, patience).await?;
        }
        if waited > patience
            && let sessions @ 1.. = binlog.abandon_commits_that_block_clone(patience).await?
        {
            tracing::warn!(sessions, "Closed the sessions whose commits wait for the replica that a clone is creating");
        }
        Ok(())
    }

    /// What each replica has that may acknowledge this primary's commits.
    async fn synchronous_positions(&self) -> Vec<Position> {
        let (peers, state) = (peer_statuses(&self.shared).await, self.shared.state());
        let is_synchronous = |peer: &MemberView| {
            peer.role == Role::Replica && peer.epoch == state.epoch && peer.in_sync_set && state.sync.members.contains(&peer.id)
        };
        let is_primary = state.is_primary_in(self.shared.me, state.epoch);
        peers.into_iter().filter(|peer| is_primary && is_synchronous(peer)).filter_map(|peer| peer.held).collect()
    }
}
