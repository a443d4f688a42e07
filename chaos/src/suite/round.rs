//! The context passed to each fault's function.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use rand::Rng as _;
use rand::rngs::StdRng;
use regent_core::view::ClusterView;
use regent_core::{Epoch, MemberId};
use tokio::time::sleep;

use crate::cluster::{Cluster, Killed};
use crate::ensure_in_time;
use crate::record::{Ack, Record};
use crate::report::EventReport;
use crate::workload::{Load, Session, Targets, Workload};

const RESTART_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// One fault under load.
pub struct Round<'a> {
    pub cluster: &'a Cluster,
    /// The cluster's state before the fault.
    pub before: ClusterView,
    pub event: EventReport,
    /// When the fault was injected.
    pub at: Instant,
    /// Whether the write gap counts in the failover statistics. False if the fault leaves no member that could serve.
    pub gap_counts: bool,
    targets: &'a Arc<Targets>,
    record: &'a Arc<Record>,
    rng: &'a mut StdRng,
    extra_load: Option<Workload>,
}

impl<'a> Round<'a> {
    pub(super) fn new(
        name: &str,
        cluster: &'a Cluster,
        targets: &'a Arc<Targets>,
        record: &'a Arc<Record>,
        rng: &'a mut StdRng,
        before: ClusterView,
    ) -> Self {
        let member = before.primary.map(|id| id.to_string()).unwrap_or_default();
        let event = EventReport { kind: name.to_owned(), member, ..EventReport::default() };
        Self { cluster, before, event, at: Instant::now(), gap_counts: true, targets, record, rng, extra_load: None }
    }

    pub(super) fn finish(self) -> (EventReport, bool, u64, Option<Workload>) {
        (self.event, self.gap_counts, self.record.ns_of(self.at), self.extra_load)
    }

    /// The primary before the fault.
    pub fn primary(&self) -> Result<MemberId> {
        self.before.primary.context("find the primary")
    }

    /// The other members that have a database.
    pub fn replicas(&self) -> Result<Vec<MemberId>> {
        let primary = self.primary()?;
        Ok(self.cluster.databases().map(|member| member.id).filter(|id| *id != primary).collect())
    }

    /// The current Raft leader.
    pub async fn coordinator(&self) -> Result<MemberId> {
        let view = self.cluster.wait_until("a leader", Duration::from_secs(10), |view| view.leader.is_some()).await?;
        view.leader.context("find the leader")
    }

    pub fn random_delay(&mut self, max: Duration) -> Duration {
        max.mul_f64(self.rng.random::<f64>())
    }

    /// One of these members, at random.
    pub fn pick(&mut self, members: &[MemberId]) -> Result<MemberId> {
        ensure!(!members.is_empty(), "no member to choose from");
        Ok(members[self.rng.random_range(0..members.len())])
    }

    /// Records the fault's member and time. Write gaps are measured from here.
    pub fn mark_fault(&mut self, member: MemberId, at: Instant) {
        self.at = at;
        self.event.member = member.to_string();
    }

    /// A connection to one member's server, as the application.
    pub async fn session(&self, member: MemberId) -> Result<Session> {
        let target = self.targets.members.iter().find(|target| target.member == member.0).context("find the server")?;
        Ok(Session::open(self.targets, target.database, Duration::from_secs(5)).await?)
    }

    /// Adds writers, to be stopped with the round.
    pub fn add_load(&mut self, load: Load) -> Result<()> {
        self.extra_load = Some(Workload::start(self.targets, self.record, load)?);
        Ok(())
    }

    /// Stops the writers that [`Round::add_load`] added.
    pub async fn stop_load(&mut self) -> Result<()> {
        if let Some(load) = self.extra_load.take() {
            load.stop().await?;
        }
        Ok(())
    }

    /// Waits until writes flow, so that the gap has a beginning.
    pub(super) async fn warm_up(&mut self) -> Result<()> {
        let from = self.record.totals().acked;
        self.wait_until("100 acknowledged writes before the fault", Duration::from_secs(60), |round| {
            round.record.totals().acked >= from + 100
        })
        .await?;
        self.at = Instant::now();
        Ok(())
    }

    /// Waits for the next acknowledged write.
    pub async fn wait_for_write(&self, timeout: Duration) -> Result<Ack> {
        let from = self.record.now_ns();
        self.wait_until("acknowledged writes", timeout, |round| round.record.last_ack().is_some_and(|ack| ack.at_ns > from))
            .await?;
        self.record.last_ack().context("read the last acknowledgement")
    }

    /// Waits until the agent has restarted a killed server.
    pub async fn wait_restarted(&self, member: MemberId, killed: &Killed) -> Result<()> {
        let deadline = Instant::now() + RESTART_TIMEOUT;
        // Until then, the last report of the killed server still looks healthy.
        while self.cluster.server_pids(member)?.first().is_none_or(|pid| killed.pids.contains(pid)) {
            ensure_in_time!(Instant::now() < deadline, "the server of {member} was not started again");
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Fails if any write is acknowledged within `duration`.
    pub async fn ensure_no_writes(&self, duration: Duration) -> Result<()> {
        let from = self.record.now_ns();
        sleep(duration).await;
        if let Some(ack) = self.record.last_ack().filter(|ack| ack.at_ns > from) {
            bail!("m{} acknowledged a write while no member was allowed to", ack.member);
        }
        Ok(())
    }

    /// Waits until a member other than `former` serves in a later epoch and acknowledges a write.
    pub async fn wait_failover(&self, former: MemberId) -> Result<ClusterView> {
        let view = self.cluster.wait_served_after(self.before.epoch, self.cluster.failover_timeout()).await?;
        ensure!(view.primary != Some(former), "{former} serves again, and should not: {}", view.status);
        self.wait_for_write(Duration::from_secs(10)).await?;
        Ok(view)
    }

    /// Requires that the primary and the epoch are still those before the fault.
    pub async fn ensure_same_primary(&self) -> Result<()> {
        let view = self.cluster.view().await?;
        let (primary, epoch): (Option<MemberId>, Epoch) = (self.before.primary, self.before.epoch);
        ensure!(
            view.primary == primary && view.epoch == epoch,
            "{:?} in {} should have stayed primary in {epoch}: {:?} serves",
            primary,
            view.epoch,
            view.primary
        );
        Ok(())
    }

    async fn wait_until(&self, what: &str, timeout: Duration, mut done: impl FnMut(&Self) -> bool) -> Result<()> {
        let deadline = Instant::now() + timeout;
        while !done(self) {
            ensure_in_time!(
                Instant::now() < deadline,
                "timed out after {timeout:?} waiting for {what}: {:?}",
                self.record.totals()
            );
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
