//! Migrates a busy PostgreSQL server by logical replication. The source has an older major version, or gives no superuser access.
//!
//! ```text
//!   source, writers ─► preflight, fix blockers ─► the cluster replicates and refuses writes ─► faults ─► cutover
//!     ─► source fenced, migration objects removed ─► the primary is killed ─► check rows, roles and definitions
//! ```

mod cutovers;
mod faults;
mod fixtures;

use std::net::TcpListener;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::json;

use super::migration::{
    HEALTH_TIMEOUT, MAX_WRITE_OUTAGE, Options, Writers, check_rows, edit_configs, output_text, regentctl, run_preflight,
};
use super::old_server::OldServer;
use super::postgres::{PASSWORD, SUPERUSER};
use super::snapshot::Connector;
use crate::cluster::{Binaries, Cluster};
use crate::ensure_in_time;

struct Scenario<'a> {
    cluster: &'a Cluster,
    source: OldServer<'a>,
    /// The user with which the cluster connects to the source.
    source_user: &'static str,
    started: Instant,
}

pub(super) async fn run(cluster: &Cluster, options: &Options) -> Result<()> {
    let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
    let older = options.from_server.as_deref().map(|version| Binaries::of_version(cluster.engine(), version)).transpose()?;
    let old = OldServer::create_with_binaries(
        cluster,
        older.as_ref().unwrap_or_else(|| cluster.binaries()),
        "old",
        &cluster.base_dir().join("old-data"),
        port,
    )?;
    let mut scenario = Scenario {
        cluster,
        source: old,
        source_user: if options.managed { fixtures::MIGRATION_USER } else { SUPERUSER },
        started: Instant::now(),
    };
    scenario.source.start().await?;
    scenario.populate_source(options.rows).await.context("fill the old server")?;
    let secret = cluster.base_dir().join("old-password");
    std::fs::write(&secret, PASSWORD)?;
    let move_in =
        json!({ "from": format!("127.0.0.1:{port}"), "login": scenario.source_user, "password_file": secret, "logical": true });
    edit_configs(cluster, |settings| settings["move_in"] = move_in.clone())?;
    scenario.fix_blockers().await?;
    let preflight = run_preflight(cluster, &[])?;
    ensure!(preflight.status.success(), "regent move-in: {}", output_text(&preflight));
    scenario.log("the source server runs; all its blockers were reported at once, and fixed");

    cluster.members().iter().try_for_each(|member| cluster.start_member(member.id))?;
    // Like clients with a multi-host connection string, the writers use whichever port accepts writes.
    let ports: Vec<u16> = [port].into_iter().chain(cluster.database_members().map(|member| member.ports.read_write)).collect();
    let writers = Writers::start(cluster, &ports);
    scenario.log(&scenario.wait_caught_up().await?);
    scenario.check_read_only().await?;
    scenario.run_faults(options, &writers).await?;
    if options.lost {
        return scenario.lose_source(&writers).await;
    }

    scenario.change_roles().await?;
    let before = scenario.read_content(port).await?;
    writers.wait_progress().await?;
    writers.take_longest_outage();
    let summary = if options.interrupt { scenario.interrupt_cutovers(options.seed).await? } else { scenario.cut_over()? };
    writers.wait_progress().await.context("after the cutover")?;
    let gap = writers.take_longest_outage();
    scenario.log(&format!("{summary}\n         no writer waited longer than {:.2} s", gap.as_secs_f64()));
    ensure!(Connector::postgres(port, "shop").query("SELECT 1").await.is_err(), "a superuser can still log in to the old server");
    scenario.check_cleaned_up().await?;
    let again = regentctl(cluster, &["take-over", "--when-possible", "--yes"])?;
    ensure!(!again.status.success(), "a second cutover succeeded: {}", output_text(&again));
    let view = cluster.wait_healthy(HEALTH_TIMEOUT).await?;
    cluster.kill_server(view.primary.context("no primary")?)?;
    cluster.wait_primary_after(view.epoch, HEALTH_TIMEOUT).await?;
    writers.wait_progress().await.context("after the failover")?;
    let ledger = writers.stop().await?;
    let router = scenario.router_port();
    for (before, after) in before.iter().zip(scenario.read_content(router).await?) {
        ensure!(*before == after, "not the same:\n{before:#?}\n{after:#?}");
    }
    let rows = check_rows(&Connector::application(cluster, router), &ledger).await?;
    scenario.log(&format!("the primary was killed: {rows}; roles, privileges, definitions and sequences are the same"));
    ensure_in_time!(options.interrupt || gap < MAX_WRITE_OUTAGE, "no client could write for {gap:?}");
    Ok(())
}

/// Polls `condition` until it returns `Ok(true)`.
async fn wait_for(label: &str, mut condition: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + HEALTH_TIMEOUT;
    loop {
        let result = condition().await;
        if matches!(result, Ok(true)) {
            return Ok(());
        }
        ensure_in_time!(Instant::now() < deadline, "{label}: not within {HEALTH_TIMEOUT:?} ({result:?})");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

impl Scenario<'_> {
    fn log(&self, text: &str) {
        println!("{:5.1} s  {text}", self.started.elapsed().as_secs_f64());
    }

    fn router_port(&self) -> u16 {
        self.cluster.database_members().map(|member| member.ports.read_write).next().unwrap_or_default()
    }

    /// Waits until a cutover would succeed. Returns the lag as `regentctl list` shows it.
    async fn wait_caught_up(&self) -> Result<String> {
        self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        wait_for("a cluster that follows", async || {
            let plan = regentctl(self.cluster, &["take-over", "--dry-run"])?;
            ensure!(plan.status.success(), "{}", output_text(&plan));
            Ok(true)
        })
        .await?;
        let lag = |view: &regent_core::view::ClusterView| {
            view.members.iter().flat_map(|member| &member.warnings).find(|warning| warning.ends_with("KiB behind")).cloned()
        };
        let view = self.cluster.wait_until("the lag is reported", HEALTH_TIMEOUT, |view| lag(view).is_some()).await?;
        Ok(lag(&view).unwrap_or_default())
    }

    /// Checks that the cluster serves reads and rejects writes before the cutover. Writes must fail even for drivers that start
    /// each transaction with `BEGIN READ WRITE`.
    async fn check_read_only(&self) -> Result<()> {
        if self.source_user != SUPERUSER {
            let app = self.cluster.app_account();
            let set_password = format!("BEGIN READ WRITE; ALTER ROLE {} PASSWORD '{}'; COMMIT", app.user, app.password);
            Connector::postgres_as(self.router_port(), "shop", self.source_user)
                .query(&set_password)
                .await
                .context("give the application its password")?;
        }
        let db = Connector::application(self.cluster, self.router_port());
        db.query("SELECT count(*) FROM moved").await.context("read in the cluster")?;
        for write in ["INSERT INTO moved VALUES (0, 0)", "TRUNCATE moved", "CREATE TABLE early ()"] {
            let refused = db.query(&format!("BEGIN READ WRITE; {write}; COMMIT")).await.err();
            ensure!(
                refused.as_ref().is_some_and(|error| error.to_string().contains("read-only during its migration")),
                "{write}: {refused:?}"
            );
        }
        Ok(())
    }

    fn cut_over(&self) -> Result<String> {
        let output = regentctl(self.cluster, &["take-over", "--yes"])?;
        ensure!(output.status.success(), "regentctl cutover: {}", output_text(&output));
        Ok(output_text(&output).lines().next().unwrap_or_default().to_owned())
    }

    async fn check_cleaned_up(&self) -> Result<()> {
        let leftovers =
            "SELECT nspname FROM pg_namespace WHERE nspname ~ '^regent' UNION ALL SELECT subname FROM pg_subscription";
        let (target, source) = (
            Connector::postgres_as(self.router_port(), "shop", self.source_user),
            Connector::postgres(self.source.port(), "template1"),
        );
        wait_for("no migration objects in the cluster", async || Ok(target.query(leftovers).await?.is_empty())).await?;
        wait_for("no slot on the old server", async || Ok(source.query("SELECT 1 FROM pg_replication_slots").await?.is_empty()))
            .await
    }
}
