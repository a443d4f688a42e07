//! Applies the commit delay ([`regent_core::member::Member::commit_delay`]) to the server.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::probes::Prober;
use crate::tick;

/// After the server has not taken it.
const AGAIN: Duration = Duration::from_secs(1);

// === impl Prober ===

impl Prober {
    /// Ends with the runtime. Begins with none, whatever the settings: the agent before this one may have left a delay.
    pub(crate) async fn brake(self) {
        let mut wanted = self.shared.commit_delay.subscribe();
        let mut was_zero = true;
        loop {
            let delay = *wanted.borrow_and_update();
            if std::mem::replace(&mut was_zero, delay.is_zero()) && !delay.is_zero() {
                tracing::warn!("Replicas apply more slowly than this primary writes: commits are slowed down (max_backlog_ms)");
            }
            let is_set = self.delay_commits(delay).await;
            tokio::select! {
                changed = wanted.changed() => if changed.is_err() { return },
                () = tick::rest(AGAIN), if !is_set => {}
            }
        }
    }

    async fn delay_commits(&self, delay: Duration) -> bool {
        if !self.shared.server_up.load(Ordering::Relaxed) {
            return false;
        }
        let Some(binlog) = self.engine.binlog_replication() else { return true };
        let set = binlog.delay_commits(delay, self.deadline()).await;
        set.inspect_err(|error| tracing::debug!(%error, "The commit delay may not have been updated")).is_ok()
    }
}
