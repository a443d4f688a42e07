//! One round: kill the primary, see who takes over, wait until everybody is back.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rand::Rng;
use regent_core::Epoch;
use regent_core::view::ClusterView;

use super::HEALTH;
use crate::checker::largest_gap;
use crate::cluster::{Cluster, member_of};
use crate::ensure_in_time;
use crate::record::Record;
use crate::report::EventReport;

/// Acknowledgements of this long before the kill are looked at for the gap.
const BEFORE: Duration = Duration::from_millis(500);
/// How long a writer may take to find the new primary once it serves.
const FIRST_ACK: Duration = Duration::from_secs(10);

/// What happened in one round.
pub(super) struct Round {
    event: EventReport,
    fault_ns: u64,
    stuck: bool,
}

// === impl Round ===

impl Round {
    pub(super) fn new(record: &Record) -> Self {
        let event = EventReport { kind: "kill -9 primary".into(), verdict: "ok".into(), ..EventReport::default() };
        Self { event, fault_ns: record.now_ns(), stuck: false }
    }

    /// Time of undisturbed writing before the next kill: one to three seconds.
    pub(super) fn pause(random: &mut impl Rng) -> Duration {
        Duration::from_millis(random.random_range(1000..3000))
    }

    pub(super) fn is_stuck(&self) -> bool {
        self.stuck
    }

    pub(super) fn fail(&mut self, error: &anyhow::Error) {
        self.stuck = true;
        self.event.verdict = format!("stuck: {error:#}");
    }

    pub(super) fn into_event(self) -> EventReport {
        self.event
    }

    /// Carries it out; what is known when it fails stays in the event.
    pub(super) async fn play(&mut self, cluster: &Cluster, record: &Record, (number, of): (u32, u32)) -> Result<()> {
        let before = cluster.wait_healthy(HEALTH).await?;
        let victim = before.primary.context("find the primary")?;
        self.event.member = victim.to_string();
        print!("round {number}/{of}: kill -9 {victim}");
        // The line is completed when the round is over.
        let _cosmetic = std::io::stdout().flush();
        self.fault_ns = record.now_ns();
        let killed = cluster.kill_server(victim)?;
        let served = cluster.wait_served_after(before.epoch, cluster.patience()).await?;
        self.event.successor = served.primary.map(|id| id.to_string()).unwrap_or_default();
        let whole = cluster.wait_healthy(HEALTH).await?;
        self.event.healthy_again_ms = Some(killed.at.elapsed().as_secs_f64() * 1000.0);
        self.event.successor = whole.primary.map(|id| id.to_string()).unwrap_or_default();
        self.event.rejoin = member_of(&whole, victim).map(|member| member.rejoin.clone()).unwrap_or_default();
        if whole.primary == Some(victim) {
            self.event.rejoin = "restart".into();
        }
        self.event.phases_ms = phases(&whole, before.epoch);
        self.measure(record).await
    }

    /// The longest time without an acknowledgement around the kill.
    async fn measure(&mut self, record: &Record) -> Result<()> {
        let until = Instant::now() + FIRST_ACK;
        while record.last_ack().is_none_or(|ack| ack.at_ns <= self.fault_ns) {
            ensure_in_time!(Instant::now() < until, "the cluster is healthy but no write was acknowledged for {FIRST_ACK:?}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let before = u64::try_from(BEFORE.as_nanos()).unwrap_or(0);
        let acks = record.acks_since(self.fault_ns.saturating_sub(before));
        let now = record.now_ns();
        self.event.gap_ms = largest_gap(&acks, self.fault_ns, now).ms(now);
        Ok(())
    }
}

/// Milliseconds of each phase of the appointments since `epoch`.
fn phases(view: &ClusterView, epoch: Epoch) -> BTreeMap<String, f64> {
    let mut sum = BTreeMap::new();
    for (name, ms) in view.history.iter().filter(|entry| entry.epoch > epoch).flat_map(|entry| &entry.phases_ms) {
        *sum.entry(name.clone()).or_insert(0.0) += ms;
    }
    sum
}
