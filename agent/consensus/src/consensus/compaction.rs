//! On-demand compaction of the Raft log.

use std::time::Duration;

use super::Consensus;

// === impl Consensus ===

impl Consensus {
    /// Puts the state as it is into a snapshot, and removes all entries before it from this member's log: whoever opens the log later need
    /// not be able to read them. The last of them may go some seconds later.
    ///
    /// # Errors
    ///
    /// In words; the entries stay.
    pub async fn forget_past(&self, timeout: Duration) -> Result<(), String> {
        let up_to = self.inner.agreed.borrow().index;
        let raft = self.raft();
        raft.trigger().snapshot().await.map_err(|error| error.to_string())?;
        let reaches = move |metrics: &openraft::RaftMetrics<crate::raft::Types>| {
            metrics.snapshot.as_ref().is_some_and(|snapshot| snapshot.index >= up_to)
        };
        raft.wait(Some(timeout)).metrics(reaches, "a snapshot").await.map_err(|error| error.to_string())?;
        raft.trigger().purge_log(up_to).await.map_err(|error| error.to_string())
    }
}
