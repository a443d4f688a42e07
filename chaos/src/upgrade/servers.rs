//! The same for the database servers: each member gets a newer version, the primary last.
//!
//! ```text
//!   older servers ─► a replica, and back, and again ─► a failover between versions ─► the other replicas ─► the primary ─► a failover ─► judge
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use regent_core::view::ClusterView;
use regent_core::{EngineKind, MemberId};

use super::{FIRST_HEALTH, HEALTH, Options, Upgrade};
use crate::cluster::{Source, member_of};
use crate::verdict::{Verdict, worst};
use crate::workload::{FIRST_TABLE, Load, Session, Workload, check_after_timeout, prepare_table};

/// For one answer.
const ANSWER: Duration = Duration::from_secs(10);

/// Runs the scenario.
pub(super) async fn run(options: &Options) -> Result<Verdict> {
    let (engine, version) = (options.cluster.engine, options.from_server.as_deref().context("a version")?);
    let (older, newer) = (Source::of_version(engine, version)?, options.cluster.source()?);
    ensure!(older != newer, "{engine} {version} is the newest here: name an older one (chaos/rootfs/versions.sh --list)");
    println!("Starting {} members of {engine} {version}.", options.cluster.members);
    let cluster = options.cluster.builder()?.source(older.clone()).start().await.context("start the cluster")?;
    let regent = crate::cluster::regent_program()?;
    let mut upgrade = Upgrade::of(cluster, &regent).await?;
    let played = upgrade.play_servers(&older, &newer).await;
    upgrade.end(played).await
}

// === impl Upgrade ===

impl Upgrade {
    async fn play_servers(&mut self, older: &Source, newer: &Source) -> Result<()> {
        let view = self.cluster.wait_healthy(FIRST_HEALTH).await?;
        self.judge.learn(&view, &mut self.report);
        prepare_table(&self.targets, FIRST_TABLE).await?;
        self.make_routine().await.context("make a function")?;
        let writers = Workload::start(&self.targets, &self.record, Load::light())?;
        let steps = self.each_server(older, newer).await;
        let stopped = writers.stop().await;
        check_after_timeout(worst(steps, stopped), &self.cluster, &self.record).await?;
        self.judge().await
    }

    async fn each_server(&mut self, older: &Source, newer: &Source) -> Result<()> {
        let mut left: BTreeSet<MemberId> = self.cluster.databases().map(|member| member.id).collect();
        let all = left.len();
        while !left.is_empty() {
            let view = self.cluster.view().await?;
            let replica = left.iter().find(|id| view.primary != Some(**id));
            let next = *replica.or_else(|| left.first()).context("a member")?;
            self.server(next, older, newer, &view).await?;
            left.remove(&next);
            if left.len() + 1 == all {
                // One of MariaDB's starts on what the newer server has made of the data.
                if self.cluster.engine() == EngineKind::Mysql {
                    self.taken_back(next, older, newer).await?;
                }
                self.failover().await?;
            }
        }
        self.failover().await
    }

    async fn server(&mut self, id: MemberId, older: &Source, newer: &Source, before: &ClusterView) -> Result<()> {
        let version = |view: &ClusterView| member_of(view, id).map(|member| member.version.clone()).unwrap_or_default();
        let old = version(before);
        let (at, at_ns) = (std::time::Instant::now(), self.record.now_ns());
        self.cluster.replace_server(id, older, newer).await?;
        let runs = |view: &ClusterView| !version(view).is_empty() && version(view) != old;
        let view = self.cluster.wait_until(&format!("another version than {old} on {id}"), HEALTH, runs).await?;
        println!("{id}: {old} ─► {}", version(&view));
        let after = self.cluster.wait_healthy(HEALTH).await?;
        self.call_routine(id).await.with_context(|| format!("call a function of the older version on {id}"))?;
        self.done("newer server", id, &after, at, at_ns).await
    }

    /// The older server cannot use what the newer one has made of the data: it gets a copy of the primary's.
    async fn taken_back(&mut self, id: MemberId, older: &Source, newer: &Source) -> Result<()> {
        let (at, at_ns) = (std::time::Instant::now(), self.record.now_ns());
        self.cluster.replace_server(id, newer, older).await?;
        let copied = |view: &ClusterView| member_of(view, id).is_some_and(|member| member.rejoin == "reclone");
        self.cluster.wait_until(&format!("a copy for {id}, whose server is the older one again"), HEALTH, copied).await?;
        let after = self.cluster.wait_healthy(HEALTH).await?;
        self.done("server taken back", id, &after, at, at_ns).await?;
        self.server(id, older, newer, &after).await
    }

    /// Where system tables are of another version, routines are what fails first.
    async fn make_routine(&self) -> Result<()> {
        let router = self.targets.members.first().context("a member")?.router;
        let mut session = Session::open(&self.targets, router, ANSWER).await?;
        Ok(session.execute("CREATE FUNCTION made_before() RETURNS INT DETERMINISTIC RETURN 42".to_owned()).await?)
    }

    async fn call_routine(&self, id: MemberId) -> Result<()> {
        let server = self.targets.members.iter().find(|target| target.member == id.0).context("its server")?.database;
        let mut session = Session::open(&self.targets, server, ANSWER).await?;
        let answer = session.number("SELECT CAST(made_before() AS SIGNED)", ANSWER).await?;
        ensure!(answer == 42, "it returns {answer}");
        Ok(())
    }
}
