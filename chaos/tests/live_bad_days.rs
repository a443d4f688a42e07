//! What goes wrong while a cluster runs, on real servers: a wrong password, a port in use, the data of another cluster or
//! engine, a full disk. Each shows in `regentctl list` and in a metric with what to do, changes no data, loops gently, and
//! passes when it is mended.

#[path = "live/backlog.rs"]
mod backlog;
#[path = "live/common.rs"]
mod common;
#[path = "live/contents.rs"]
mod contents;
#[path = "live/pools.rs"]
mod pools;

use std::collections::BTreeMap;
use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use regent_chaos::cluster::{Cluster, Source, member_of};
use regent_chaos::ensure_in_time;
use regent_chaos::record::Record;
use regent_chaos::suite::{change_settings, force_failover, switch_over};
use regent_chaos::verdict::{Verdict, worst};
use regent_chaos::workload::{
    FIRST_TABLE, Load, Session, Targets, Workload, check_after_timeout, install_logging, prepare_table, verify,
};
use regent_core::state::{Phase, SyncMode};
use regent_core::view::ClusterView;
use regent_core::{EngineKind, MemberId};

/// The first primary: the lowest id initialises.
const FIRST: MemberId = MemberId(1);
/// Has a small volume.
const SMALL: MemberId = MemberId(2);
/// Is given wrong things.
const WRONGED: MemberId = MemberId(3);
/// Room for a copy of an empty server beside another.
const VOLUME_MIB: u32 = 640;
/// Until a cluster is whole. A server that found no room may look again only once a minute.
const WHOLE: Duration = Duration::from_secs(120);
/// Until something shows.
const SHOWN: Duration = Duration::from_secs(40);
/// How often a switchover is asked for.
const ASKED: u32 = 3;
/// For how long attempts are counted, and how many are gentle.
const WATCHED: Duration = Duration::from_secs(6);
const GENTLE: f64 = 12.0;
/// A backup's lock: longer than a primary may be sick.
const BACKUP: Duration = Duration::from_secs(9);
/// Longest wait for one agent's answer.
const ANSWERED: Duration = Duration::from_secs(20);
/// Between two writes: a replica that stood still must be able to catch up on a slow disk.
const SPACING: Duration = Duration::from_millis(8);

struct Day {
    cluster: Cluster,
    targets: Arc<Targets>,
    record: Arc<Record>,
}

// === impl Day ===

impl Day {
    /// Waits until the reason beside a member has all of these words.
    async fn reason(&self, id: MemberId, words: &[&str]) -> Result<()> {
        let said = |view: &ClusterView| {
            let why = member_of(view, id).map(|member| member.why_not.clone()).unwrap_or_default();
            words.iter().all(|word| why.contains(word))
        };
        let view = self.cluster.wait_until(&format!("{words:?} beside {id}"), SHOWN, said).await?;
        println!("  {id}: {}", member_of(&view, id).map(|member| member.why_not.clone()).unwrap_or_default());
        Ok(())
    }

    /// The sum of the series of a metric whose line has these words.
    async fn metric(&self, id: MemberId, name: &str, label: &str) -> Result<f64> {
        let asked = Instant::now();
        // One look has half a second, and an agent that was just started may take longer.
        let (_, body) = loop {
            match self.cluster.get(id, "/metrics").await {
                Err(error) if asked.elapsed() > ANSWERED => return Err(error),
                Err(_) => tokio::time::sleep(Duration::from_millis(200)).await,
                Ok(answer) => break answer,
            }
        };
        let text = String::from_utf8_lossy(&body).into_owned();
        let lines = text.lines().filter(|line| line.starts_with(name) && line.contains(label));
        Ok(lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum())
    }

    async fn shows_error(&self, id: MemberId, what: &str) -> Result<()> {
        let asked = Instant::now();
        loop {
            let lasts = self.metric(id, "regent_errors", &format!("what=\"{what}\"")).await?;
            if lasts == 1.0 {
                return Ok(());
            }
            ensure_in_time!(asked.elapsed() < ANSWERED, "regent_errors{{what=\"{what}\"}} of {id} is {lasts}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Writes are acknowledged while something is wrong with one member.
    async fn writes_go_on(&self) -> Result<()> {
        let before = self.record.totals().acked;
        for _ in 0..200 {
            if self.record.totals().acked > before + 5 {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        anyhow::bail!("no write was acknowledged within 10 s: {:?}", self.cluster.view().await.map(|view| view.status))
    }

    async fn whole(&self) -> Result<()> {
        let amount = |view: &ClusterView, id: MemberId| member_of(view, id).and_then(|member| member.position_amount);
        for _ in 0..3 {
            self.cluster.wait_healthy(WHOLE).await?;
            // A server that waits for room says that it is connected: whether it has what the primary has now tells.
            let view = self.cluster.view().await?;
            let target = view.primary.and_then(|id| amount(&view, id)).context("the primary's position")?;
            let well = |view: &ClusterView| {
                view.members
                    .iter()
                    .all(|member| member.why_not.is_empty() && member.position_amount.is_some_and(|held| held >= target))
            };
            self.cluster.wait_until("no reason beside any member, and what was written by all", WHOLE, well).await?;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    }

    /// The agent has another admin password than the server's account.
    async fn wrong_password(&self) -> Result<()> {
        println!("wrong password");
        self.becomes_replica(WRONGED).await?;
        let settings = self.cluster.settings_file(WRONGED)?;
        let right = fs::read_to_string(&settings)?;
        fs::write(self.cluster.base().join("secrets/wrong"), "not the password\n")?;
        fs::write(&settings, right.replace("secrets/admin\"", "secrets/wrong\""))?;
        let server = self.cluster.server_pids(WRONGED)?;
        self.cluster.kill_agent(WRONGED)?;
        self.reason(WRONGED, &["denied", "check the password files"]).await?;
        self.shows_error(WRONGED, "denied").await?;
        self.gentle().await?;
        self.writes_go_on().await?;
        let kept = self.cluster.server_pids(WRONGED)?;
        ensure!(kept.first() == server.first(), "a healthy server was stopped for the agent's wrong password");
        fs::write(&settings, right)?;
        self.cluster.kill_agent(WRONGED)?;
        self.whole().await
    }

    /// Somebody else has the database's port: the member's own router, which listens before the server starts.
    async fn port_in_use(&self) -> Result<()> {
        println!("port in use");
        let (settings, ports) = (self.cluster.settings_file(WRONGED)?, &self.cluster.member(WRONGED)?.ports);
        let right = fs::read_to_string(&settings)?;
        let mut wrong: serde_json::Value = serde_json::from_str(&right).context("read the settings")?;
        wrong["database"]["port"] = ports.read_write.into();
        self.cluster.stop_member(WRONGED)?;
        fs::write(&settings, wrong.to_string())?;
        self.cluster.start_member(WRONGED)?;
        let port = format!("stop the process that listens on port {}", ports.read_write);
        self.reason(WRONGED, &["Address already in use", &port, "`database.port`"]).await?;
        self.writes_go_on().await?;
        self.cluster.stop_member(WRONGED)?;
        fs::write(&settings, right)?;
        self.cluster.start_member(WRONGED)?;
        self.whole().await
    }

    /// Attempts are counted, and few.
    async fn gentle(&self) -> Result<()> {
        let before = self.metric(WRONGED, "regent_operation_failures_total", "").await?;
        tokio::time::sleep(WATCHED).await;
        let tried = self.metric(WRONGED, "regent_operation_failures_total", "").await? - before;
        ensure!(tried <= GENTLE, "{tried} attempts within {WATCHED:?}");
        Ok(())
    }

    /// The data directory holds what is not this cluster's; it stays as it is, to the byte.
    async fn foreign_data(&self, data: &Path, words: &[&str]) -> Result<()> {
        println!("data of {}", data.display());
        self.becomes_replica(WRONGED).await?;
        self.cluster.stop_member(WRONGED)?;
        let dir = self.cluster.data_dir(WRONGED)?;
        let kept = dir.with_file_name("kept");
        fs::rename(&dir, &kept)?;
        copy(data, &dir)?;
        let before = tree(&dir)?;
        self.cluster.start_member(WRONGED)?;
        self.reason(WRONGED, words).await?;
        self.shows_error(WRONGED, "foreign").await?;
        self.gentle().await?;
        self.writes_go_on().await?;
        let failed = self.metric(WRONGED, "regent_operation_failures_total", "operation=\"start\"").await?;
        ensure!(failed >= 1.0, "no failed start was counted");
        ensure!(tree(&dir)? == before, "data of others were changed");
        self.cluster.stop_member(WRONGED)?;
        fs::remove_dir_all(&dir)?;
        fs::rename(&kept, &dir)?;
        emptied(&dir)?;
        self.cluster.start_member(WRONGED)?;
        self.whole().await
    }

    async fn full_disk_on_a_replica(&self) -> Result<()> {
        println!("full disk on a replica");
        self.becomes_replica(SMALL).await?;
        self.cluster.fill_volume(SMALL)?;
        self.reason(SMALL, &["No space left on device", "free space on the volume"]).await?;
        self.shows_error(SMALL, "disk_full").await?;
        self.writes_go_on().await?;
        self.cluster.free_volume(SMALL)?;
        self.whole().await
    }

    /// A pause of the machine may have made any member the primary.
    async fn becomes_replica(&self, id: MemberId) -> Result<()> {
        if self.cluster.wait_healthy(WHOLE).await?.primary != Some(id) {
            return Ok(());
        }
        self.becomes_primary(FIRST).await?;
        self.whole().await
    }

    /// A replica that stood still for a minute may be too far behind for the moment that a switchover has: it is asked again.
    async fn becomes_primary(&self, id: MemberId) -> Result<()> {
        let mut primary = self.cluster.wait_healthy(WHOLE).await?.primary;
        if primary == Some(id) {
            return Ok(());
        }
        for _ in 0..ASKED {
            let close = |view: &ClusterView| {
                member_of(view, id).and_then(|member| member.lag).is_some_and(|lag| lag < engine_step(self.cluster.engine()))
            };
            self.cluster.wait_until(&format!("{id} to be close behind"), WHOLE, close).await?;
            let before = self.cluster.view().await?.epoch;
            // Refused, or rolled back: asked again, too.
            if let Err(error) = switch_over(&self.cluster, Some(id)).await {
                println!("  switchover to {id}: {error:#}");
                self.whole().await?;
                continue;
            }
            match self.cluster.wait_served_after(before, self.cluster.patience()).await {
                Ok(view) => primary = view.primary,
                Err(error) => println!("  switchover to {id}: {error:#}"),
            }
            if primary == Some(id) {
                return Ok(());
            }
        }
        bail!("{primary:?} is primary, after {ASKED} switchovers to {id}")
    }

    async fn full_disk_on_the_primary(&self) -> Result<()> {
        println!("full disk on the primary");
        self.becomes_primary(SMALL).await?;
        self.whole().await?;
        let before = self.cluster.view().await?.epoch;
        self.cluster.fill_volume(SMALL)?;
        let elsewhere = |view: &ClusterView| {
            view.epoch > before && view.phase == Some(Phase::Serving) && view.primary.is_some_and(|id| id != SMALL)
        };
        self.cluster.wait_until("another primary", SHOWN, elsewhere).await?;
        self.writes_go_on().await?;
        self.reason(SMALL, &["No space left on device", "free space on the volume"]).await?;
        self.shows_error(SMALL, "disk_full").await?;
        self.cluster.free_volume(SMALL)?;
        self.whole().await
    }

    /// The servers, for the agents' account.
    fn admin(&self) -> Result<Targets> {
        let password = fs::read_to_string(self.cluster.base().join("secrets/admin"))?.trim().to_owned();
        Ok(Targets { user: "regent".to_owned(), password, ..(*self.targets).clone() })
    }

    /// A backup tool stops all writes for a while: the primary is well, and stays.
    async fn backup_locks_writes(&self) -> Result<()> {
        println!("a backup locks all writes");
        let before = self.cluster.wait_healthy(WHOLE).await?;
        let primary = before.primary.context("the primary")?;
        let admin = self.admin()?;
        let server = admin.members.iter().find(|target| target.member == primary.0).context("its server")?.database;
        let mut backup = Session::open(&admin, server, ANSWERED).await?;
        backup.execute("FLUSH TABLES WITH READ LOCK".to_owned()).await?;
        self.reason(primary, &["writes are locked", "let it finish"]).await?;
        self.shows_error(primary, "locked").await?;
        tokio::time::sleep(BACKUP).await;
        let after = self.cluster.view().await?;
        ensure!(after.epoch == before.epoch, "{} followed {}: {:?}", after.epoch, before.epoch, after.history.last());
        drop(backup);
        self.writes_go_on().await?;
        self.whole().await
    }

    /// The only server that has everything is lost for good, as far as anybody knows: a person decides, and nobody else.
    async fn lost_for_good(&self) -> Result<()> {
        println!("the only copy is lost");
        self.whole().await?;
        let before = self.cluster.view().await?;
        let primary = before.primary.context("the primary")?;
        let replicas = self.cluster.databases().map(|member| member.id).filter(|id| *id != primary);
        let loops = replicas.map(|id| self.cluster.crash_loop(id)).collect::<Result<Vec<_>>>()?;
        let alone = |view: &ClusterView| view.sync.mode == SyncMode::Degraded;
        self.cluster.wait_until("Degraded", SHOWN, alone).await?;
        self.cluster.stop_member(primary)?;
        drop(loops);
        let refused = |view: &ClusterView| view.status.contains("no member can be promoted: degraded");
        let view = self.cluster.wait_until("why nobody is appointed", SHOWN, refused).await?;
        println!("  {}", view.status);
        force_failover(&self.cluster).await?;
        let served = self.cluster.wait_served_after(before.epoch, SHOWN).await;
        self.cluster.start_member(primary)?;
        ensure!(served?.primary != Some(primary), "{primary} was down");
        self.whole().await
    }

    async fn ends(&self) -> Result<()> {
        self.nothing_is_lost().await?;
        // Nobody writes any more, so nothing may be missing after it.
        self.lost_for_good().await.context("the only copy is lost")?;
        self.nothing_is_lost().await
    }

    async fn nothing_is_lost(&self) -> Result<()> {
        for one in verify(&self.targets, &self.record, &[1, 2, 3], 0, Duration::from_secs(120)).await? {
            one.ensure_intact()?;
        }
        println!("  {} writes acknowledged, 0 lost", self.record.totals().acked);
        Ok(())
    }
}

/// The longer faults are split between two variants of the scenario.
fn has_turn(turn: u8) -> bool {
    common::half().is_none_or(|half| half == turn)
}

/// Little enough to catch up with at once: transactions, or bytes.
fn engine_step(engine: EngineKind) -> u64 {
    if engine == EngineKind::Postgres { 1 << 20 } else { 100 }
}

/// As it is: owners, modes, links.
/// As `rm -rf data/*` leaves it: the member gets its data back by itself.
fn emptied(dir: &Path) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        match entry.file_name().to_string_lossy().starts_with('.') {
            true => {}
            false if entry.file_type()?.is_dir() => fs::remove_dir_all(entry.path())?,
            false => fs::remove_file(entry.path())?,
        }
    }
    Ok(())
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    let copied = Command::new("cp").arg("-a").arg(from).arg(to).status().context("run cp")?;
    ensure!(copied.success(), "cp {} {}", from.display(), to.display());
    Ok(())
}

/// Every file with what is in it, in short, and its owner.
fn tree(dir: &Path) -> Result<BTreeMap<PathBuf, (u64, u32)>> {
    let mut found = BTreeMap::new();
    let mut dirs = vec![dir.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(&dir)? {
            let entry = entry?;
            let (path, meta) = (entry.path(), entry.metadata()?);
            if meta.is_dir() {
                dirs.push(path.clone());
            }
            let content = if meta.is_file() { hash(&fs::read(&path)?) } else { 0 };
            found.insert(path, (content, meta.uid()));
        }
    }
    Ok(found)
}

fn hash(bytes: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    bytes.hash(&mut hasher);
    hasher.finish()
}

/// The data directory of a cluster of one member that has served.
async fn other_cluster(engine: EngineKind, to: &Path) -> Result<()> {
    let other = Cluster::builder(engine).members(1).start().await?;
    let serves = |view: &ClusterView| view.phase == Some(Phase::Serving);
    other.wait_until("the other cluster's primary", WHOLE, serves).await?;
    let dir = other.data_dir(FIRST)?;
    for _ in 0..400 {
        if dir.join(".regent-cluster").exists() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(25)).await;
    }
    other.terminate_member(FIRST, Duration::from_secs(60)).await?;
    copy(&dir, to)?;
    other.shut_down().await
}

async fn bad_days(engine: EngineKind, kept: &Path, before: Option<(EngineKind, PathBuf)>) -> Result<()> {
    let foreign = kept.join(engine.as_str());
    other_cluster(engine, &foreign).await.context("make another cluster's data")?;
    let cluster = Cluster::builder(engine).small_volume(SMALL, VOLUME_MIB).start().await?;
    let outcome = async {
        cluster.wait_healthy(WHOLE).await?;
        let targets = Arc::new(Targets::of(&cluster)?);
        let record = Arc::new(Record::create(cluster.base().join("ack-record"))?);
        prepare_table(&targets, FIRST_TABLE).await?;
        Ok((targets, record))
    };
    let (targets, record) = outcome.await.map_err(|error: anyhow::Error| error.context(cluster.tails(20)))?;
    let workload = Workload::start(&targets, &record, Load { spacing: SPACING, ..Load::light() })?;
    let day = Day { cluster, targets, record };
    let outcome = async {
        day.wrong_password().await.context("wrong password")?;
        // PostgreSQL listens on 127.0.0.1 as well, and is content with one address of two.
        if engine != EngineKind::Postgres {
            day.port_in_use().await.context("port in use")?;
        }
        day.foreign_data(&foreign, &["the database of another cluster", "empty the directory"])
            .await
            .context("another cluster")?;
        if let Some((_, other)) = &before {
            let words = ["another engine's database", "correct `engine`"];
            day.foreign_data(other, &words).await.context("another engine")?;
        }
        if engine != EngineKind::Postgres {
            day.backup_locks_writes().await.context("a backup locks all writes")?;
            if has_turn(0) {
                day.full_pools().await.context("clients take every connection")?;
            }
            if has_turn(1) {
                day.slow_appliers().await.context("replicas apply too slowly")?;
            }
        }
        if has_turn(1) {
            day.wrong_rows().await.context("wrong rows on a replica")?;
        }
        day.full_disk_on_a_replica().await.context("full disk on a replica")?;
        day.full_disk_on_the_primary().await.context("full disk on the primary")
    };
    let outcome = outcome.await;
    let stopped = workload.stop().await;
    let outcome = match outcome.and_then(|_| stopped.map(drop)) {
        Ok(()) => day.ends().await,
        failed => check_after_timeout(failed, &day.cluster, &day.record).await,
    };
    let outcome = outcome.inspect_err(|_| eprintln!("{}", day.cluster.tails(30)));
    let ended = day.cluster.shut_down().await;
    worst(outcome, ended)
}

/// All volumes are full at once, and have the agents' own files on them, as in pods. Agents that are started then agree on changes all the
/// same: they are what tells that the volumes must grow.
async fn full_everywhere(engine: EngineKind) -> Result<()> {
    println!("full disks everywhere");
    let cluster = Cluster::builder(engine).disks(true).start().await?;
    let played = agents_on_full_disks(&cluster).await.inspect_err(|_| eprintln!("{}", cluster.tails(30)));
    let ended = cluster.shut_down().await;
    worst(played, ended)
}

async fn agents_on_full_disks(cluster: &Cluster) -> Result<()> {
    cluster.wait_healthy(WHOLE).await?;
    prepare_table(&Targets::of(cluster)?, FIRST_TABLE).await?;
    let members: Vec<MemberId> = cluster.databases().map(|member| member.id).collect();
    members.iter().try_for_each(|id| cluster.fill_disk(*id))?;
    members.iter().try_for_each(|id| cluster.kill_agent(*id).map(drop))?;
    let began = Instant::now();
    for interval in 1..=10 {
        // A majority writes it down.
        let wish = serde_json::json!({ "failover": { "min_interval_ms": interval } }).to_string();
        while let Err(error) = change_settings(cluster, &wish).await {
            ensure_in_time!(began.elapsed() < WHOLE, "agents on full disks agree on nothing: {error:#}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
    members.iter().try_for_each(|id| cluster.free_disk(*id))?;
    cluster.wait_healthy(WHOLE).await.map(drop)
}

#[test]
fn what_goes_wrong_while_a_cluster_runs_is_told_with_its_remedy_and_changes_no_data() {
    let Some(_turn) = common::turn("bad days") else { return };
    if !rustix::process::geteuid().is_root() {
        regent_testkit::skip("small volumes need root");
        return;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
    install_logging();
    let kept = tempfile::Builder::new().prefix("rg").tempdir_in("/tmp").expect("a directory");
    let mut before: Option<(EngineKind, PathBuf)> = None;
    for engine in common::engines() {
        if let Err(error) = Source::for_this_machine(engine) {
            regent_testkit::skip(format!("no server of {engine}: {error:#}"));
            continue;
        }
        println!("bad days of {engine}");
        let began = std::time::Instant::now();
        let outcome = runtime.block_on(bad_days(engine, kept.path(), before.take()));
        Verdict::of(outcome.context(engine)).assert_passed();
        Verdict::of(runtime.block_on(full_everywhere(engine)).context("full disks everywhere").context(engine)).assert_passed();
        println!("bad days of {engine}: {:.0} s", began.elapsed().as_secs_f64());
        before = Some((engine, kept.path().join(engine.as_str())));
    }
}
