//! One fault under load: what its function is given.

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

/// For a server that was killed to be started again.
const RESTARTED: Duration = Duration::from_secs(20);
/// Between two looks.
const POLL: Duration = Duration::from_millis(5);

/// One fault under load.
pub struct Round<'a> {
    /// The cluster.
    pub cluster: &'a Cluster,
    /// How it was before.
    pub before: ClusterView,
    /// What will be reported.
    pub event: EventReport,
    /// The instant of the fault.
    pub at: Instant,
    /// Whether the gap says something about failover: not when the fault leaves nobody who could serve.
    pub counts: bool,
    targets: &'a Arc<Targets>,
    record: &'a Arc<Record>,
    rng: &'a mut StdRng,
    more: Option<Workload>,
}

// === impl Round ===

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
        Self { cluster, before, event, at: Instant::now(), counts: true, targets, record, rng, more: None }
    }

    pub(super) fn finish(self) -> (EventReport, bool, u64, Option<Workload>) {
        (self.event, self.counts, self.record.ns_of(self.at), self.more)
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

    /// The member whose agent coordinates, as of now.
    pub async fn coordinator(&self) -> Result<MemberId> {
        let view = self.cluster.wait_until("a leader", Duration::from_secs(10), |view| view.leader.is_some()).await?;
        view.leader.context("find the leader")
    }

    /// A random time up to `most`.
    pub fn moment(&mut self, most: Duration) -> Duration {
        most.mul_f64(self.rng.random::<f64>())
    }

    /// One of these members, at random.
    pub fn any(&mut self, members: &[MemberId]) -> Result<MemberId> {
        ensure!(!members.is_empty(), "no member to choose from");
        Ok(members[self.rng.random_range(0..members.len())])
    }

    /// Marks the fault: gaps are counted from here.
    pub fn struck(&mut self, member: MemberId, at: Instant) {
        self.at = at;
        self.event.member = member.to_string();
    }

    /// A connection to one member's server, as the application.
    pub async fn session(&self, member: MemberId) -> Result<Session> {
        let target = self.targets.members.iter().find(|target| target.member == member.0).context("find the server")?;
        Ok(Session::open(self.targets, target.database, Duration::from_secs(5)).await?)
    }

    /// Adds writers, to be stopped with the round.
    pub fn load(&mut self, load: Load) -> Result<()> {
        self.more = Some(Workload::start(self.targets, self.record, load)?);
        Ok(())
    }

    /// Ends what [`Round::load`] began.
    pub async fn unload(&mut self) -> Result<()> {
        if let Some(load) = self.more.take() {
            load.stop().await?;
        }
        Ok(())
    }

    /// Waits until writes flow, so that the gap has a beginning.
    pub(super) async fn warm_up(&mut self) -> Result<()> {
        let from = self.record.totals().acked;
        self.until("100 acknowledged writes before the fault", Duration::from_secs(60), |round| {
            round.record.totals().acked >= from + 100
        })
        .await?;
        self.at = Instant::now();
        Ok(())
    }

    /// Waits until somebody acknowledges again.
    pub async fn writes_go_on(&self, patience: Duration) -> Result<Ack> {
        let from = self.record.now_ns();
        self.until("acknowledged writes", patience, |round| round.record.last_ack().is_some_and(|ack| ack.at_ns > from)).await?;
        self.record.last_ack().context("read the last acknowledgement")
    }

    /// Waits until the agent has started another server in the place of one that was killed.
    pub async fn restarted(&self, member: MemberId, killed: &Killed) -> Result<()> {
        let deadline = Instant::now() + RESTARTED;
        // Before that the last report of the old one still looks healthy.
        while self.cluster.server_pids(member)?.first().is_none_or(|pid| killed.pids.contains(pid)) {
            ensure_in_time!(Instant::now() < deadline, "the server of {member} was not started again");
            sleep(POLL).await;
        }
        Ok(())
    }

    /// Requires that nobody acknowledges for this long.
    pub async fn silence(&self, length: Duration) -> Result<()> {
        let from = self.record.now_ns();
        sleep(length).await;
        if let Some(ack) = self.record.last_ack().filter(|ack| ack.at_ns > from) {
            bail!("m{} acknowledged a write at a time when nobody may", ack.member);
        }
        Ok(())
    }

    /// Waits until a member other than `not` serves in a later epoch and acknowledges.
    pub async fn successor(&self, not: MemberId) -> Result<ClusterView> {
        let view = self.cluster.wait_served_after(self.before.epoch, self.cluster.patience()).await?;
        ensure!(view.primary != Some(not), "{not} serves again, and should not: {}", view.status);
        self.writes_go_on(Duration::from_secs(10)).await?;
        Ok(view)
    }

    /// Requires that the primary and the epoch are still those before the fault.
    pub async fn unchanged(&self) -> Result<()> {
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

    async fn until(&self, what: &str, patience: Duration, mut done: impl FnMut(&Self) -> bool) -> Result<()> {
        let deadline = Instant::now() + patience;
        while !done(self) {
            ensure_in_time!(Instant::now() < deadline, "waited {patience:?} in vain for {what}: {:?}", self.record.totals());
            sleep(POLL).await;
        }
        Ok(())
    }
}
