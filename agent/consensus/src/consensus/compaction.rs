//! On-demand compaction of the Raft log.

use std::time::Duration;

use super::Consensus;

impl Consensus {
    /// Takes a snapshot and purges all earlier entries from this member's log, so that an agent that opens it later need not
    /// decode them. The purge may finish some seconds later.
    ///
    /// # Errors
    ///
    /// Raft has stopped, or the snapshot was not ready within `timeout`. The log entries are then kept.
    pub async fn compact_log(&self, timeout: Duration) -> Result<(), String> {
        let up_to = self.inner.applied.borrow().index;
        let raft = self.raft();
        raft.trigger().snapshot().await.map_err(|error| error.to_string())?;
        let covers = move |metrics: &openraft::RaftMetrics<crate::raft::Types>| {
            metrics.snapshot.as_ref().is_some_and(|snapshot| snapshot.index >= up_to)
        };
        raft.wait(Some(timeout)).metrics(covers, "a snapshot").await.map_err(|error| error.to_string())?;
        raft.trigger().purge_log(up_to).await.map_err(|error| error.to_string())
    }
}
