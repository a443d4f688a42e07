//! A busy PostgreSQL server moves in by logical replication: of an older major version, or one whose superuser nobody is.
//!
//! ```text
//!   old server, writers ─► asked, mended ─► the cluster follows, and refuses writes ─► faults in turns ─► take-over
//!     ─► the old one is closed, nothing of the move is left ─► the primary is killed ─► every row once, every role and definition
//! ```

mod faults;
mod old;
mod take_overs;

use std::net::TcpListener;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::json;

use super::move_in::{GAP, Options, WHOLE, Writers, change_settings, every_row, regent, regentctl, words};
use super::old::OldServer;
use super::postgres::{PASSWORD, SUPERUSER};
use super::snapshot::Way;
use crate::cluster::{Cluster, Source};
use crate::ensure_in_time;

/// What the scenes work on.
struct Scene<'a> {
    cluster: &'a Cluster,
    old: OldServer<'a>,
    /// By whom the cluster logs in there.
    login: &'static str,
    began: Instant,
}

pub(super) async fn play(cluster: &Cluster, options: &Options) -> Result<()> {
    let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
    let older = options.from_server.as_deref().map(|version| Source::of_version(cluster.engine(), version)).transpose()?;
    let old = OldServer::make_of(
        cluster,
        older.as_ref().unwrap_or_else(|| cluster.source()),
        "old",
        &cluster.base().join("old-data"),
        port,
    )?;
    let mut scene = Scene { cluster, old, login: if options.managed { old::MOVER } else { SUPERUSER }, began: Instant::now() };
    scene.old.start().await?;
    scene.fill(options.rows).await.context("fill the old server")?;
    let secret = cluster.base().join("old-password");
    std::fs::write(&secret, PASSWORD)?;
    let move_in = json!({ "from": format!("127.0.0.1:{port}"), "login": scene.login, "password_file": secret, "logical": true });
    change_settings(cluster, |settings| settings["move_in"] = move_in.clone())?;
    scene.mend().await?;
    let asked = regent(cluster, &[])?;
    ensure!(asked.status.success(), "regent move-in: {}", words(&asked));
    scene.say("an ordinary server runs; it was refused for all its reasons at once, and mended");

    cluster.members().iter().try_for_each(|member| cluster.start_member(member.id))?;
    // As with a list of hosts: they write wherever that is possible.
    let ports: Vec<u16> = [port].into_iter().chain(cluster.databases().map(|member| member.ports.read_write)).collect();
    let writers = Writers::start(cluster, &ports);
    scene.say(&scene.follows().await?);
    scene.see_read_only().await?;
    scene.faults(options, &writers).await?;
    if options.lost {
        return scene.lose(&writers).await;
    }

    scene.change_roles().await?;
    let before = scene.holds(port).await?;
    writers.go_on().await?;
    writers.longest_gap();
    let said = if options.interrupt { scene.interrupt_take_overs(options.seed).await? } else { scene.take_over()? };
    writers.go_on().await.context("after the take-over")?;
    let gap = writers.longest_gap();
    scene.say(&format!("{said}\n         no writer waited longer than {:.2} s", gap.as_secs_f64()));
    ensure!(Way::postgres(port, "shop").texts("SELECT 1").await.is_err(), "a superuser gets into the old server still");
    scene.see_tidy().await?;
    let again = regentctl(cluster, &["take-over", "--when-possible", "--yes"])?;
    ensure!(!again.status.success(), "a cluster has taken over twice: {}", words(&again));
    let view = cluster.wait_healthy(WHOLE).await?;
    cluster.kill_server(view.primary.context("no primary")?)?;
    cluster.wait_served_after(view.epoch, WHOLE).await?;
    writers.go_on().await.context("after the failover")?;
    let told = writers.stop().await?;
    let router = scene.router();
    for (before, after) in before.iter().zip(scene.holds(router).await?) {
        ensure!(*before == after, "not the same:\n{before:#?}\n{after:#?}");
    }
    let rows = every_row(&Way::application(cluster, router), &told).await?;
    scene.say(&format!("the primary was killed: {rows}; roles, rights, definitions and sequences are the same"));
    ensure_in_time!(options.interrupt || gap < GAP, "nobody could write for {gap:?}");
    Ok(())
}

/// Until `look` says so.
async fn until(what: &str, mut look: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
    let limit = Instant::now() + WHOLE;
    loop {
        let looked = look().await;
        if matches!(looked, Ok(true)) {
            return Ok(());
        }
        ensure_in_time!(Instant::now() < limit, "{what}: not within {WHOLE:?} ({looked:?})");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

// === impl Scene ===

impl Scene<'_> {
    fn say(&self, text: &str) {
        println!("{:5.1} s  {text}", self.began.elapsed().as_secs_f64());
    }

    fn router(&self) -> u16 {
        self.cluster.databases().map(|member| member.ports.read_write).next().unwrap_or_default()
    }

    /// Until a take-over would succeed. Returns what `regentctl list` says of it.
    async fn follows(&self) -> Result<String> {
        self.cluster.wait_healthy(WHOLE).await?;
        until("a cluster that follows", async || {
            let plan = regentctl(self.cluster, &["take-over", "--dry-run"])?;
            ensure!(plan.status.success(), "{}", words(&plan));
            Ok(true)
        })
        .await?;
        let distance = |view: &regent_core::view::ClusterView| {
            view.members.iter().flat_map(|member| &member.warnings).find(|words| words.ends_with("KiB behind")).cloned()
        };
        let view = self.cluster.wait_until("the distance is told", WHOLE, |view| distance(view).is_some()).await?;
        Ok(distance(&view).unwrap_or_default())
    }

    /// Also for drivers that begin each transaction by saying that they will write.
    async fn see_read_only(&self) -> Result<()> {
        if self.login != SUPERUSER {
            let app = self.cluster.application();
            let give = format!("BEGIN READ WRITE; ALTER ROLE {} PASSWORD '{}'; COMMIT", app.user, app.password);
            Way::postgres_as(self.router(), "shop", self.login)
                .texts(&give)
                .await
                .context("give the application its password")?;
        }
        let way = Way::application(self.cluster, self.router());
        way.texts("SELECT count(*) FROM moved").await.context("read in the cluster")?;
        for write in ["INSERT INTO moved VALUES (0, 0)", "TRUNCATE moved", "CREATE TABLE early ()"] {
            let refused = way.texts(&format!("BEGIN READ WRITE; {write}; COMMIT")).await.err();
            ensure!(
                refused.as_ref().is_some_and(|error| error.to_string().contains("this cluster moves in")),
                "{write}: {refused:?}"
            );
        }
        Ok(())
    }

    fn take_over(&self) -> Result<String> {
        let taken = regentctl(self.cluster, &["take-over", "--yes"])?;
        ensure!(taken.status.success(), "regentctl take-over: {}", words(&taken));
        Ok(words(&taken).lines().next().unwrap_or_default().to_owned())
    }

    async fn see_tidy(&self) -> Result<()> {
        let left = "SELECT nspname FROM pg_namespace WHERE nspname ~ '^regent' UNION ALL SELECT subname FROM pg_subscription";
        let (here, there) = (Way::postgres_as(self.router(), "shop", self.login), Way::postgres(self.old.port()?, "template1"));
        until("nothing of the move in the cluster", async || Ok(here.texts(left).await?.is_empty())).await?;
        until("no slot on the old server", async || Ok(there.texts("SELECT 1 FROM pg_replication_slots").await?.is_empty())).await
    }
}
