//! Rolling upgrade of the database servers: each member gets a newer version, the primary last.
//!
//! ```text
//!   older servers ─► one replica (upgrade, roll back, upgrade) ─► failover ─► other replicas ─► primary ─► failover ─► verify
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use regent_core::view::ClusterView;
use regent_core::{EngineKind, MemberId};

use super::{BOOTSTRAP_TIMEOUT, HEALTH_TIMEOUT, Options, Upgrade};
use crate::cluster::{Binaries, find_member};
use crate::verdict::{Verdict, worst_result};
use crate::workload::{Load, Session, TABLE_TIMEOUT, Workload, check_after_timeout, prepare_table};

const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn run(options: &Options) -> Result<Verdict> {
    let (engine, version) = (options.cluster.engine, options.from_server.as_deref().context("a version")?);
    let (older, newer) = (Binaries::of_version(engine, version)?, options.cluster.binaries()?);
    ensure!(older != newer, "{engine} {version} is the newest here: name an older one (chaos/rootfs/versions.sh --list)");
    println!("Starting {} members of {engine} {version}.", options.cluster.members);
    let cluster = options.cluster.builder()?.binaries(older.clone()).start().await.context("start the cluster")?;
    let regent = crate::cluster::regent_binary()?;
    let mut upgrade = Upgrade::new(cluster, &regent).await?;
    let result = upgrade.run_server_upgrade(&older, &newer).await;
    upgrade.finish(result).await
}

impl Upgrade {
    async fn run_server_upgrade(&mut self, older: &Binaries, newer: &Binaries) -> Result<()> {
        let view = self.cluster.wait_healthy(BOOTSTRAP_TIMEOUT).await?;
        self.verifier.record_promotions(&view, &mut self.report);
        prepare_table(&self.targets, TABLE_TIMEOUT).await?;
        self.create_routine().await.context("create a function")?;
        let writers = Workload::start(&self.targets, &self.write_log, Load::light())?;
        let steps = self.upgrade_servers(older, newer).await;
        let stopped = writers.stop().await;
        check_after_timeout(worst_result(steps, stopped), &self.cluster, &self.write_log).await?;
        self.verify().await
    }

    async fn upgrade_servers(&mut self, older: &Binaries, newer: &Binaries) -> Result<()> {
        let mut pending: BTreeSet<MemberId> = self.cluster.database_members().map(|member| member.id).collect();
        let total = pending.len();
        while !pending.is_empty() {
            let view = self.cluster.view().await?;
            let replica = pending.iter().find(|id| view.primary != Some(**id));
            let next = *replica.or_else(|| pending.first()).context("a member")?;
            self.upgrade_server(next, older, newer, &view).await?;
            pending.remove(&next);
            if pending.len() + 1 == total {
                // Test the reclone after a rollback only on MySQL, because an older MariaDB server can start on the upgraded data.
                if self.cluster.engine() == EngineKind::Mysql {
                    self.roll_back_server(next, older, newer).await?;
                }
                self.failover().await?;
            }
        }
        self.failover().await
    }

    async fn upgrade_server(&mut self, id: MemberId, older: &Binaries, newer: &Binaries, before: &ClusterView) -> Result<()> {
        let version = |view: &ClusterView| find_member(view, id).map(|member| member.version.clone()).unwrap_or_default();
        let old = version(before);
        let (at, at_ns) = (std::time::Instant::now(), self.write_log.now_ns());
        self.cluster.replace_server(id, older, newer).await?;
        let is_upgraded = |view: &ClusterView| !version(view).is_empty() && version(view) != old;
        let view = self.cluster.wait_until(&format!("another version than {old} on {id}"), HEALTH_TIMEOUT, is_upgraded).await?;
        println!("{id}: {old} ─► {}", version(&view));
        let after = self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        self.call_routine(id).await.with_context(|| format!("call a function of the older version on {id}"))?;
        self.finish_step("newer server", id, &after, at, at_ns).await
    }

    /// Rolls a server back and upgrades it again. The older server cannot use the upgraded data, so it is recloned.
    async fn roll_back_server(&mut self, id: MemberId, older: &Binaries, newer: &Binaries) -> Result<()> {
        let (at, at_ns) = (std::time::Instant::now(), self.write_log.now_ns());
        self.cluster.replace_server(id, newer, older).await?;
        let recloned = |view: &ClusterView| find_member(view, id).is_some_and(|member| member.rejoin == "reclone");
        self.cluster
            .wait_until(&format!("a copy for {id}, whose server is the older one again"), HEALTH_TIMEOUT, recloned)
            .await?;
        let after = self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        self.finish_step("server rolled back", id, &after, at, at_ns).await?;
        self.upgrade_server(id, older, newer, &after).await
    }

    /// Creates a stored procedure as a canary: routines are the first to fail if the system tables belong to another version.
    async fn create_routine(&self) -> Result<()> {
        let router = self.targets.members.first().context("a member")?.router;
        let mut session = Session::open(&self.targets, router, QUERY_TIMEOUT).await?;
        Ok(session.execute("CREATE PROCEDURE made_before() SELECT CAST(42 AS SIGNED)".to_owned()).await?)
    }

    async fn call_routine(&self, id: MemberId) -> Result<()> {
        let server = self.targets.members.iter().find(|target| target.member == id.0).context("its server")?.database;
        let mut session = Session::open(&self.targets, server, QUERY_TIMEOUT).await?;
        let value = session.query_number("CALL made_before()", QUERY_TIMEOUT).await?;
        ensure!(value == 42, "it returns {value}");
        Ok(())
    }
}
