//! Flow control: slows the primary's commits by [`regent_core::member::Member::commit_delay`], so that replicas can keep up.

use std::time::Duration;

use super::probes::Prober;
use crate::tick;

const RETRY_DELAY: Duration = Duration::from_secs(1);

impl Prober {
    /// Runs until the agent exits. It always clears the delay first, because the previous agent may have left one.
    pub(crate) async fn throttle_commits(self) {
        let mut desired = self.shared.commit_delay.subscribe();
        let mut was_zero = true;
        loop {
            let delay = *desired.borrow_and_update();
            if std::mem::replace(&mut was_zero, delay.is_zero()) && !delay.is_zero() {
                tracing::warn!("Replicas apply more slowly than this primary writes: commits are slowed down (max_backlog_ms)");
            }
            let is_set = self.delay_commits(delay).await;
            tokio::select! {
                changed = desired.changed() => if changed.is_err() { return },
                () = tick::sleep(RETRY_DELAY), if !is_set => {}
            }
        }
    }

    async fn delay_commits(&self, delay: Duration) -> bool {
        if !self.shared.may_poll_server() {
            return false;
        }
        let Some(binlog) = self.engine.binlog_replication() else { return true };
        let set = binlog.delay_commits(delay, self.deadline()).await;
        set.inspect_err(|error| tracing::debug!(%error, "The commit delay may not have been updated")).is_ok()
    }
}
