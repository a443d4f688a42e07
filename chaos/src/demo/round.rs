//! One round: kill the primary, wait for its successor, then wait until all members are healthy.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rand::Rng;
use regent_core::Epoch;
use regent_core::view::ClusterView;

use super::HEALTH_TIMEOUT;
use crate::checker::largest_gap;
use crate::cluster::{Cluster, find_member};
use crate::ensure_in_time;
use crate::record::WriteLog;
use crate::report::EventReport;

/// The write gap (longest time without an acknowledged write) is measured from this long before the kill.
const GAP_LOOKBACK: Duration = Duration::from_millis(500);
/// How long a writer may take to find the new primary once it serves.
const ACK_TIMEOUT: Duration = Duration::from_secs(10);

/// What happened in one round.
pub(super) struct Round {
    event: EventReport,
    /// When the primary was killed, in nanoseconds since the write log began.
    fault_ns: u64,
    failed: bool,
}

impl Round {
    pub(super) fn new(write_log: &WriteLog) -> Self {
        let event = EventReport { kind: "kill -9 primary".into(), verdict: "ok".into(), ..EventReport::default() };
        Self { event, fault_ns: write_log.now_ns(), failed: false }
    }

    /// Time of undisturbed writing before the next kill: one to three seconds.
    pub(super) fn random_pause(random: &mut impl Rng) -> Duration {
        Duration::from_millis(random.random_range(1000..3000))
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failed
    }

    pub(super) fn fail(&mut self, error: &anyhow::Error) {
        self.failed = true;
        self.event.verdict = format!("stuck: {error:#}");
    }

    pub(super) fn into_event(self) -> EventReport {
        self.event
    }

    /// Kills the primary and waits for recovery. On failure, `self.event` keeps the results collected so far.
    pub(super) async fn run(&mut self, cluster: &Cluster, write_log: &WriteLog, (number, total): (u32, u32)) -> Result<()> {
        let before = cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        let victim = before.primary.context("find the primary")?;
        self.event.member = victim.to_string();
        print!("round {number}/{total}: kill -9 {victim}");
        // Flush now, because the newline is printed only when the round is over.
        let _best_effort = std::io::stdout().flush();
        self.fault_ns = write_log.now_ns();
        let killed = cluster.kill_server(victim)?;
        let served = cluster.wait_primary_after(before.epoch, cluster.failover_timeout()).await?;
        self.event.successor = served.primary.map(|id| id.to_string()).unwrap_or_default();
        let healthy = cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        self.event.healthy_again_ms = Some(killed.signalled_at.elapsed().as_secs_f64() * 1000.0);
        self.event.successor = healthy.primary.map(|id| id.to_string()).unwrap_or_default();
        self.event.rejoin_method = find_member(&healthy, victim).map(|member| member.rejoin.clone()).unwrap_or_default();
        if healthy.primary == Some(victim) {
            self.event.rejoin_method = "restart".into();
        }
        self.event.phases_ms = phase_durations(&healthy, before.epoch);
        self.measure_write_gap(write_log).await
    }

    /// Measures the longest gap between acknowledgements around the kill.
    async fn measure_write_gap(&mut self, write_log: &WriteLog) -> Result<()> {
        let deadline = Instant::now() + ACK_TIMEOUT;
        while write_log.last_ack().is_none_or(|ack| ack.at_ns <= self.fault_ns) {
            ensure_in_time!(
                Instant::now() < deadline,
                "the cluster is healthy but no write was acknowledged for {ACK_TIMEOUT:?}"
            );
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let lookback_ns = u64::try_from(GAP_LOOKBACK.as_nanos()).unwrap_or(0);
        let acks = write_log.acks_since(self.fault_ns.saturating_sub(lookback_ns));
        let now = write_log.now_ns();
        self.event.gap_ms = largest_gap(&acks, self.fault_ns, now).duration_ms(now);
        Ok(())
    }
}

/// Total milliseconds per phase of the promotions after `epoch`.
fn phase_durations(view: &ClusterView, epoch: Epoch) -> BTreeMap<String, f64> {
    let mut sum = BTreeMap::new();
    for (name, ms) in view.history.iter().filter(|entry| entry.epoch > epoch).flat_map(|entry| &entry.phases_ms) {
        *sum.entry(name.clone()).or_insert(0.0) += ms;
    }
    sum
}
