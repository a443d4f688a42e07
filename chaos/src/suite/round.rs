//! The context passed to each fault's function.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use rand::Rng as _;
use rand::rngs::StdRng;
use regent_core::view::ClusterView;
use regent_core::{Epoch, MemberId};
use tokio::time::sleep;

use crate::cluster::{Cluster, SignalledProcesses};
use crate::ensure_in_time;
use crate::record::{Ack, WriteLog};
use crate::report::EventReport;
use crate::workload::{Load, Session, Targets, Workload};

const RESTART_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The state of one round, in which a single fault is injected while clients write.
pub struct Round<'a> {
    pub cluster: &'a Cluster,
    /// The cluster's state before the fault.
    pub initial_view: ClusterView,
    pub event: EventReport,
    /// When the fault was injected.
    pub fault_at: Instant,
    /// Whether the write gap (time without an acknowledged write) enters the failover statistics. False if the fault leaves no
    /// member that could serve.
    pub gap_in_stats: bool,
    targets: &'a Arc<Targets>,
    write_log: &'a Arc<WriteLog>,
    rng: &'a mut StdRng,
    extra_load: Option<Workload>,
}

impl<'a> Round<'a> {
    pub(super) fn new(
        name: &str,
        cluster: &'a Cluster,
        targets: &'a Arc<Targets>,
        write_log: &'a Arc<WriteLog>,
        rng: &'a mut StdRng,
        initial_view: ClusterView,
    ) -> Self {
        let member = initial_view.primary.map(|id| id.to_string()).unwrap_or_default();
        let event = EventReport { kind: name.to_owned(), member, ..EventReport::default() };
        Self {
            cluster,
            initial_view,
            event,
            fault_at: Instant::now(),
            gap_in_stats: true,
            targets,
            write_log,
            rng,
            extra_load: None,
        }
    }

    /// Returns the event, `gap_in_stats`, the fault's time in ns since the write log began, and any extra writers that still run.
    pub(super) fn finish(self) -> (EventReport, bool, u64, Option<Workload>) {
        (self.event, self.gap_in_stats, self.write_log.instant_to_ns(self.fault_at), self.extra_load)
    }

    /// The primary before the fault.
    pub fn primary(&self) -> Result<MemberId> {
        self.initial_view.primary.context("find the primary")
    }

    /// The members other than the primary that have a database.
    pub fn replicas(&self) -> Result<Vec<MemberId>> {
        let primary = self.primary()?;
        Ok(self.cluster.database_members().map(|member| member.id).filter(|id| *id != primary).collect())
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
    pub fn random_member(&mut self, members: &[MemberId]) -> Result<MemberId> {
        ensure!(!members.is_empty(), "no member to choose from");
        Ok(members[self.rng.random_range(0..members.len())])
    }

    /// Records which member the fault hit, and when. The time without acknowledged writes is measured around that instant.
    pub fn mark_fault(&mut self, member: MemberId, at: Instant) {
        self.fault_at = at;
        self.event.member = member.to_string();
    }

    /// A connection to one member's server, as the application.
    pub async fn session(&self, member: MemberId) -> Result<Session> {
        let target = self.targets.members.iter().find(|target| target.member == member.0).context("find the server")?;
        Ok(Session::open(self.targets, target.database, Duration::from_secs(5)).await?)
    }

    /// Adds writers, to be stopped with the round.
    pub fn add_load(&mut self, load: Load) -> Result<()> {
        self.extra_load = Some(Workload::start(self.targets, self.write_log, load)?);
        Ok(())
    }

    /// Stops the writers that [`Round::add_load`] added.
    pub async fn stop_load(&mut self) -> Result<()> {
        if let Some(load) = self.extra_load.take() {
            load.stop().await?;
        }
        Ok(())
    }

    /// Waits for 100 acknowledged writes, so that downtime can be measured from the last one.
    pub(super) async fn warm_up(&mut self) -> Result<()> {
        let from = self.write_log.totals().acked;
        self.wait_until("100 acknowledged writes before the fault", Duration::from_secs(60), |round| {
            round.write_log.totals().acked >= from + 100
        })
        .await?;
        self.fault_at = Instant::now();
        Ok(())
    }

    /// Waits for the next acknowledged write.
    pub async fn wait_for_write(&self, timeout: Duration) -> Result<Ack> {
        let from = self.write_log.now_ns();
        self.wait_until("acknowledged writes", timeout, |round| round.write_log.last_ack().is_some_and(|ack| ack.at_ns > from))
            .await?;
        self.write_log.last_ack().context("read the last acknowledgement")
    }

    /// Waits until the agent has restarted a killed server.
    pub async fn wait_restarted(&self, member: MemberId, killed: &SignalledProcesses) -> Result<()> {
        let deadline = Instant::now() + RESTART_TIMEOUT;
        // Wait for a new PID, because until the restart the killed server's last status report still looks healthy.
        while self.cluster.server_pids(member)?.first().is_none_or(|pid| killed.pids.contains(pid)) {
            ensure_in_time!(Instant::now() < deadline, "the server of {member} was not started again");
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Fails if any write is acknowledged within `duration`.
    pub async fn ensure_no_writes(&self, duration: Duration) -> Result<()> {
        let from = self.write_log.now_ns();
        sleep(duration).await;
        if let Some(ack) = self.write_log.last_ack().filter(|ack| ack.at_ns > from) {
            bail!("m{} acknowledged a write while no member was allowed to", ack.member);
        }
        Ok(())
    }

    /// Waits until a member other than `former` serves in a later epoch and acknowledges a write.
    pub async fn wait_failover(&self, former: MemberId) -> Result<ClusterView> {
        let view = self.cluster.wait_primary_after(self.initial_view.epoch, self.cluster.failover_timeout()).await?;
        ensure!(view.primary != Some(former), "{former} serves again, and should not: {}", view.status);
        self.wait_for_write(Duration::from_secs(10)).await?;
        Ok(view)
    }

    /// Requires that the primary and the epoch are still those before the fault.
    pub async fn ensure_same_primary(&self) -> Result<()> {
        let view = self.cluster.view().await?;
        let (primary, epoch): (Option<MemberId>, Epoch) = (self.initial_view.primary, self.initial_view.epoch);
        ensure!(
            view.primary == primary && view.epoch == epoch,
            "{primary:?} should have stayed primary in {epoch}, but {:?} is primary in {}",
            view.primary,
            view.epoch
        );
        Ok(())
    }

    async fn wait_until(&self, what: &str, timeout: Duration, mut done: impl FnMut(&Self) -> bool) -> Result<()> {
        let deadline = Instant::now() + timeout;
        while !done(self) {
            ensure_in_time!(
                Instant::now() < deadline,
                "timed out after {timeout:?} waiting for {what}: {:?}",
                self.write_log.totals()
            );
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
