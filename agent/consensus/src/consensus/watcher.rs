//! The task that turns openraft's metrics into what the agent watches.

use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver as _;
use regent_core::MemberId;
use tokio::sync::watch;

use super::leadership::Leadership;
use crate::identity::RaftDir;
use crate::peer::Peers;
use crate::raft::Metrics;
use crate::store::Agreed;

/// Runs until Raft ends. Wakes on each change, never by time.
pub(super) struct Watcher {
    pub(super) own: MemberId,
    pub(super) dir: Arc<tokio::sync::Mutex<RaftDir>>,
    pub(super) metrics: Metrics,
    pub(super) agreed: watch::Receiver<Agreed>,
    pub(super) disk: watch::Receiver<Option<String>>,
    pub(super) peers: Arc<Peers>,
    pub(super) leadership: watch::Sender<Leadership>,
    pub(super) failure: watch::Sender<Option<String>>,
}

// === impl Watcher ===

impl Watcher {
    pub(super) async fn run(&mut self) {
        loop {
            if let Some(reason) = self.look().await {
                self.end(reason);
                return;
            }
            let gone = tokio::select! {
                changed = self.metrics.changed() => changed.is_err(),
                changed = self.agreed.changed() => changed.is_err(),
                // Its sender lives as long as the disk's thread.
                changed = self.disk.changed() => changed.is_err(),
            };
            if gone && self.look().await.is_none() {
                self.end("a Raft task exited unexpectedly".to_owned());
                return;
            }
        }
    }

    pub(super) fn forget_leader(&self) {
        self.leadership.send_modify(|leadership| {
            leadership.update(Leadership { term: leadership.term, ..Leadership::unknown() });
        });
    }

    /// Nobody leads from here on, and why.
    pub(super) fn end(&self, reason: String) {
        self.forget_leader();
        tracing::error!(member = %self.own, reason, "Raft ended");
        self.failure.send_replace(Some(reason));
    }

    /// Publishes what there is. Returns why Raft has failed, if it has.
    async fn look(&mut self) -> Option<String> {
        if let Some(reason) = self.disk.borrow_and_update().clone() {
            return Some(reason);
        }
        // Copied at once: openraft waits for this lock.
        let metrics = self.metrics.borrow_and_update().clone();
        if let Err(error) = &metrics.running_state {
            return Some(format!("Raft stopped: {error}"));
        }
        let agreed = self.agreed.borrow_and_update().clone();
        for (id, info) in agreed.state.members.iter().filter(|(id, _)| **id != self.own) {
            self.peers.move_to(*id, &info.peer_address);
        }
        if let Some(created) = &agreed.state.created
            && let Err(error) = self.dir.lock().await.learn_cluster(&created.cluster_id).await
        {
            return Some(error.to_string());
        }
        let new = Leadership::from(&metrics, agreed.term);
        self.leadership.send_if_modified(|leadership| leadership.update(new));
        None
    }
}
