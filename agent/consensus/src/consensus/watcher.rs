//! Derives the agent's leadership and failure channels from openraft's metrics.

use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver as _;
use regent_core::MemberId;
use tokio::sync::watch;

use super::leadership::Leadership;
use crate::identity::RaftDir;
use crate::peer::Peers;
use crate::raft::Metrics;
use crate::store::AppliedState;

/// Runs until Raft stops. It wakes on changes and uses no timer.
pub(super) struct Watcher {
    pub(super) own_id: MemberId,
    pub(super) dir: Arc<tokio::sync::Mutex<RaftDir>>,
    pub(super) metrics: Metrics,
    pub(super) applied: watch::Receiver<AppliedState>,
    pub(super) disk_failure: watch::Receiver<Option<String>>,
    pub(super) peers: Arc<Peers>,
    pub(super) leadership: watch::Sender<Leadership>,
    pub(super) failure: watch::Sender<Option<String>>,
}

impl Watcher {
    pub(super) async fn run(&mut self) {
        loop {
            if let Some(reason) = self.publish().await {
                self.fail(reason);
                return;
            }
            let is_closed = tokio::select! {
                changed = self.metrics.changed() => changed.is_err(),
                changed = self.applied.changed() => changed.is_err(),
                // This channel closes only if the disk thread exits.
                changed = self.disk_failure.changed() => changed.is_err(),
            };
            if is_closed && self.publish().await.is_none() {
                self.fail("a Raft task exited unexpectedly".to_owned());
                return;
            }
        }
    }

    pub(super) fn forget_leader(&self) {
        self.leadership.send_modify(|leadership| {
            leadership.update(Leadership { term: leadership.term, ..Leadership::unknown() });
        });
    }

    /// Clears the leader and publishes the failure.
    pub(super) fn fail(&self, reason: String) {
        self.forget_leader();
        tracing::error!(member_id = %self.own_id, reason, "Raft ended");
        self.failure.send_replace(Some(reason));
    }

    /// Publishes the current state. Returns the reason if Raft has failed.
    async fn publish(&mut self) -> Option<String> {
        if let Some(reason) = self.disk_failure.borrow_and_update().clone() {
            return Some(reason);
        }
        // Cloned to release the lock, which openraft waits for.
        let metrics = self.metrics.borrow_and_update().clone();
        if let Err(error) = &metrics.running_state {
            return Some(format!("Raft stopped: {error}"));
        }
        let applied = self.applied.borrow_and_update().clone();
        for (id, info) in applied.state.members.iter().filter(|(id, _)| **id != self.own_id) {
            self.peers.set_address(*id, &info.peer_address);
        }
        if let Some(created) = &applied.state.created
            && let Err(error) = self.dir.lock().await.pin_cluster_id(&created.cluster_id).await
        {
            return Some(error.to_string());
        }
        let new = Leadership::from_metrics(&metrics, applied.term);
        self.leadership.send_if_modified(|leadership| leadership.update(new));
        None
    }
}
