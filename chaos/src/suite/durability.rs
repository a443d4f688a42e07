//! Modes that may lose acknowledged writes: the loss must not exceed what the cluster reports.

use anyhow::Result;

use super::Round;
use super::processes;

/// A pod is lost in `async` mode. The failover waits for the lease to expire and reports the data loss.
pub(super) async fn async_member_killed(round: &mut Round<'_>) -> Result<()> {
    processes::member_killed(round).await
}
