//! One round of the connection pool scenario: injects a fault into a healthy cluster and waits for full recovery.

use std::fmt;
use std::time::Duration;

use anyhow::{Context as _, Result};
use regent_core::state::Outcome;
use regent_core::view::ClusterView;

use super::measure::{Timeline, recovery_ms};
use super::pool::{Pool, PoolName, wait_steady};
use super::request::{Request, now_ms};
use super::{Fault, Platform};
use crate::verdict::worst_result;

/// A pool that does not commit steadily within this time after the promotion counts as stuck.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Round {
    pub(super) fault: Fault,
    pub(super) number: u32,
    pub(super) timeline: Timeline,
    /// Each pool's requests since the previous round.
    pub(super) pools: Vec<(PoolName, Vec<Request>)>,
}

impl Round {
    /// Injects `fault` and waits for recovery. Returns the round even if it failed, because its writes must still be checked.
    pub(super) async fn run(fault: Fault, number: u32, platform: &impl Platform, pools: &mut [Pool]) -> (Self, Result<()>) {
        let mut timeline = Timeline { fault_ms: now_ms(), promoted_ms: None, end_ms: 0 };
        let mut result = inject_and_recover(fault, platform, pools, &mut timeline).await;
        timeline.end_ms = now_ms();
        // After a failure, read the clients' remaining output. A successful round has just done so.
        if result.is_err() {
            result = pools.iter_mut().map(Pool::read_output).fold(result, worst_result);
        }
        (Self { fault, number, timeline, pools: pools.iter_mut().map(Pool::take_requests).collect() }, result)
    }
}

async fn inject_and_recover(fault: Fault, platform: &impl Platform, pools: &mut [Pool], timeline: &mut Timeline) -> Result<()> {
    let before = platform.wait_healthy().await?;
    timeline.fault_ms = now_ms();
    let mut recovered = async {
        platform.inject(fault, &before).await?;
        timeline.promoted_ms = Some(promoted_ms(&platform.wait_primary_after(before.epoch).await?)?);
        wait_steady(pools, RECOVERY_TIMEOUT).await
    }
    .await;
    // Restore the node only after the pools have recovered, because a running node would reset their dead connections, and so
    // hide a pool that never notices them.
    if fault == Fault::NodeLoss {
        recovered = worst_result(recovered, platform.restore_node(&before).await);
    }
    recovered?;
    // Check the pools again after the former primary has rejoined, because they could reconnect to it.
    timeline.promoted_ms = Some(promoted_ms(&platform.wait_healthy().await?)?);
    wait_steady(pools, RECOVERY_TIMEOUT).await
}

/// The time at which the primary became writable, according to the cluster's promotion history. Polling would notice the
/// promotion late, and so understate the pools' recovery times.
fn promoted_ms(view: &ClusterView) -> Result<u64> {
    let entry = view.history.iter().rfind(|entry| entry.epoch == view.epoch && entry.outcome == Outcome::Served);
    let entry = entry.with_context(|| format!("the history has no promotion for {}", view.epoch))?;
    Ok(entry.at_ms + entry.phases_ms.get("promote").map_or(0, |ms| *ms as u64))
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "round {:<3} {:<16}", self.number, self.fault)?;
        let Some(promoted_ms) = self.timeline.promoted_ms else { return f.write_str("no new primary") };
        write!(f, "new primary after {:>5} ms", promoted_ms.saturating_sub(self.timeline.fault_ms))?;
        let recoveries = self.pools.iter().map(|(name, requests)| (name, recovery_ms(requests, self.timeline)));
        match recoveries.max_by_key(|(_, ms)| ms.unwrap_or(u64::MAX)) {
            Some((name, Some(ms))) => write!(f, ", last pool {ms:>4} ms later ({name})"),
            Some((name, None)) => write!(f, ", {name} did not recover"),
            None => Ok(()),
        }
    }
}
