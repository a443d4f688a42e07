//! Restarts a PostgreSQL replica that has paused its WAL replay because a limit such as `max_connections` is below its primary's.
//!
//! A failover in the middle of a rolling restart or a rollout causes that, and both would then wait for this replica. It still
//! acknowledges commits, so it restarts only when the others can do that without it.

use std::time::Duration;

use regent_core::health::Health;
use regent_core::message::Role;
use regent_core::state::SyncMode;
use regent_core::view::{ClusterView, MemberView};
use regent_core::{ClusterState, MemberId, Reason};

use super::probes::Prober;
use crate::event_loop::Event;
use crate::shutdown::peer_statuses;
use crate::tick;

const PERIOD: Duration = Duration::from_secs(1);

impl Prober {
    pub(super) async fn restart_paused_replay(self) {
        let Some(recovery) = self.engine.wal_recovery() else { return };
        // Known once per pause, because the check occupies the supervisor.
        let mut lacks_limit = None;
        loop {
            tick::sleep(PERIOD).await;
            if !self.is_replay_paused() {
                lacks_limit = None;
            } else if lacks_limit.is_none() {
                let checked = recovery.lacks_standby_minimum(self.shared.host(), self.deadline()).await;
                lacks_limit = checked.inspect_err(|error| tracing::debug!(%error, "Cannot tell why WAL replay is paused")).ok();
            } else if lacks_limit == Some(true) && self.await_turn().await {
                tracing::warn!("Restarting the server: a limit is below the primary's, which has paused WAL replay");
                self.shared.send(Event::RestartServer(true)).await;
                lacks_limit = None;
            }
        }
    }

    fn is_replay_paused(&self) -> bool {
        let own = &self.shared.status().0;
        own.role == Role::Replica && !own.leaving && own.problems().has(Reason::ApplierStopped)
    }

    /// All replicas may pause at the same moment, so each waits for another time before it looks at the others.
    async fn await_turn(&self) -> bool {
        let rank = self.shared.state().members.range(..self.shared.me).count();
        tick::sleep(PERIOD * u32::try_from(rank).unwrap_or(0)).await;
        let (peers, state) = (peer_statuses(&self.shared).await, self.shared.state());
        !state.paused && can_be_spared(self.shared.me, &state, &peers) && self.is_replay_paused()
    }
}

fn can_be_spared(me: MemberId, state: &ClusterState, peers: &[MemberView]) -> bool {
    let cluster = ClusterView { epoch: state.epoch, ..ClusterView::default() };
    let acknowledges = |peer: &&MemberView| {
        let streams = peer.role == Role::Replica && Health::of(peer, &cluster).streaming.is_yes();
        streams && !peer.leaving && peer.epoch == state.epoch && state.sync.members.contains(&peer.id)
    };
    let is_awaited = state.sync.mode == SyncMode::Sync && state.sync.members.contains(&me);
    !is_awaited || peers.iter().filter(acknowledges).count() >= state.sync.required_acks as usize
}

#[cfg(test)]
mod tests {
    use regent_core::message::ServerStatus;

    use super::*;

    #[test]
    fn replica_restarts_only_while_another_acknowledges() {
        let mut state = ClusterState::default();
        (state.sync.mode, state.sync.required_acks, state.sync.members) = (SyncMode::Sync, 1, [MemberId(2), MemberId(3)].into());
        let why_not = Reason::ApplierStopped.tag("paused");
        let paused =
            MemberView { id: MemberId(3), role: Role::Replica, server: ServerStatus::Running, why_not, ..MemberView::default() };
        let leaving = MemberView { leaving: true, ..paused.clone() };
        let spared = [vec![paused], vec![leaving], vec![]].map(|peers| can_be_spared(MemberId(2), &state, &peers));
        assert_eq!(spared, [true, false, false]);
    }
}
