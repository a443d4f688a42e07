//! Operational faults on real servers: a wrong password, a port in use, data of another cluster or engine, a full disk. Each must
//! show in `regentctl list` with a remedy and in a metric, change no data, be retried slowly, and clear once repaired.

mod backlog;
mod corruption;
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
use regent_chaos::cluster::{Binaries, Cluster, find_member};
use regent_chaos::ensure_in_time;
use regent_chaos::record::WriteLog;
use regent_chaos::suite::{change_settings, force_failover, switch_over};
use regent_chaos::verdict::{Verdict, worst_result};
use regent_chaos::workload::{
    Load, Session, TABLE_TIMEOUT, Targets, Workload, check_after_timeout, install_logging, prepare_table, verify,
};
use regent_core::state::{Phase, SyncMode};
use regent_core::view::ClusterView;
use regent_core::{EngineKind, MemberId};

use crate::common;

/// The member with the lowest ID bootstraps the cluster, so it is the first primary.
const FIRST_PRIMARY: MemberId = MemberId(1);
/// The member whose small volume is filled in the full-disk faults.
const SMALL_DISK: MemberId = MemberId(2);
/// The member that gets the wrong configuration and data.
const FAULTY: MemberId = MemberId(3);
/// Size of the volume of `SMALL_DISK`: enough for two copies of a newly initialized data directory.
const VOLUME_MIB: u32 = 640;
/// Time for the cluster to become healthy. It is long, because a server whose disk was full may retry its write only once a
/// minute.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(120);
/// Time for a change to show in the status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(40);
const SWITCHOVER_ATTEMPTS: u32 = 3;
/// At most `MAX_RETRIES` failed attempts may occur in this window.
const RETRY_WINDOW: Duration = Duration::from_secs(6);
const MAX_RETRIES: f64 = 12.0;
/// How long the simulated backup holds its global read lock. An unhealthy primary would be failed over in less time.
const BACKUP_LOCK_TIME: Duration = Duration::from_secs(9);
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);
/// Time between two client writes. It keeps the write rate low enough that a stalled replica can catch up on a slow disk.
const WRITE_INTERVAL: Duration = Duration::from_millis(8);

struct Harness {
    cluster: Cluster,
    targets: Arc<Targets>,
    write_log: Arc<WriteLog>,
}

impl Harness {
    /// Waits until the reason why a member is unhealthy contains all `expected` strings.
    async fn wait_unhealthy_reason(&self, id: MemberId, expected: &[&str]) -> Result<()> {
        let has_reason = |view: &ClusterView| {
            let reason = find_member(view, id).map(|member| member.why_not.clone()).unwrap_or_default();
            expected.iter().all(|text| reason.contains(text))
        };
        let view = self.cluster.wait_until(&format!("{id} to report {expected:?}"), STATUS_TIMEOUT, has_reason).await?;
        println!("  {id}: {}", find_member(&view, id).map(|member| member.why_not.clone()).unwrap_or_default());
        Ok(())
    }

    /// The sum of the metric's series that contain `label`.
    async fn metric(&self, id: MemberId, name: &str, label: &str) -> Result<f64> {
        let started = Instant::now();
        // Retry, because each request times out after half a second, and a freshly started agent may take longer.
        let (_, body) = loop {
            match self.cluster.api_get(id, "/metrics").await {
                Err(error) if started.elapsed() > REPLY_TIMEOUT => return Err(error),
                Err(_) => tokio::time::sleep(Duration::from_millis(200)).await,
                Ok(reply) => break reply,
            }
        };
        let text = String::from_utf8_lossy(&body).into_owned();
        let lines = text.lines().filter(|line| line.starts_with(name) && line.contains(label));
        Ok(lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum())
    }

    async fn wait_error_metric(&self, id: MemberId, kind: &str) -> Result<()> {
        let started = Instant::now();
        loop {
            let gauge = self.metric(id, "regent_errors", &format!("what=\"{kind}\"")).await?;
            if gauge == 1.0 {
                return Ok(());
            }
            ensure_in_time!(started.elapsed() < REPLY_TIMEOUT, "regent_errors{{what=\"{kind}\"}} of {id} is {gauge}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Checks that writes are still acknowledged.
    async fn wait_for_writes(&self) -> Result<()> {
        let before = self.write_log.totals().acked;
        for _ in 0..200 {
            if self.write_log.totals().acked > before + 5 {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let status = self.cluster.view().await.map(|view| view.status);
        anyhow::bail!("no write was acknowledged within 10 s: {status:?}")
    }

    async fn wait_recovered(&self) -> Result<()> {
        let position = |view: &ClusterView, id: MemberId| find_member(view, id).and_then(|member| member.position_amount);
        for _ in 0..3 {
            self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
            // A server that waits for disk space still reports being connected, so check that it reaches the primary's position.
            let view = self.cluster.view().await?;
            let target = view.primary.and_then(|id| position(&view, id)).context("the primary's position")?;
            let caught_up = |view: &ClusterView| {
                view.members
                    .iter()
                    .all(|member| member.why_not.is_empty() && member.position_amount.is_some_and(|reached| reached >= target))
            };
            self.cluster.wait_until("all members to catch up and to report no problem", HEALTH_TIMEOUT, caught_up).await?;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    }

    /// The agent's admin password does not match the server's account.
    async fn wrong_password(&self) -> Result<()> {
        println!("wrong password");
        self.ensure_replica(FAULTY).await?;
        let config_file = self.cluster.config_file(FAULTY)?;
        let original = fs::read_to_string(&config_file)?;
        fs::write(self.cluster.base_dir().join("secrets/wrong"), "not the password\n")?;
        fs::write(&config_file, original.replace("secrets/admin\"", "secrets/wrong\""))?;
        let server = self.cluster.server_pids(FAULTY)?;
        self.cluster.kill_agent(FAULTY)?;
        self.wait_unhealthy_reason(FAULTY, &["denied", "check the password files"]).await?;
        self.wait_error_metric(FAULTY, "denied").await?;
        self.check_backoff().await?;
        self.wait_for_writes().await?;
        let after = self.cluster.server_pids(FAULTY)?;
        ensure!(after.first() == server.first(), "a healthy server was stopped for the agent's wrong password");
        fs::write(&config_file, original)?;
        self.cluster.kill_agent(FAULTY)?;
        self.wait_recovered().await
    }

    /// The database port is taken by the member's own router, which listens before the server starts.
    async fn port_in_use(&self) -> Result<()> {
        println!("port in use");
        let (config_file, ports) = (self.cluster.config_file(FAULTY)?, &self.cluster.member(FAULTY)?.ports);
        let original = fs::read_to_string(&config_file)?;
        let mut wrong: serde_json::Value = serde_json::from_str(&original).context("read the settings")?;
        wrong["database"]["port"] = ports.read_write.into();
        self.cluster.stop_member(FAULTY)?;
        fs::write(&config_file, wrong.to_string())?;
        self.cluster.start_member(FAULTY)?;
        let hint = format!("stop the process that listens on port {}", ports.read_write);
        self.wait_unhealthy_reason(FAULTY, &["Address already in use", &hint, "`database.port`"]).await?;
        self.wait_for_writes().await?;
        self.cluster.stop_member(FAULTY)?;
        fs::write(&config_file, original)?;
        self.cluster.start_member(FAULTY)?;
        self.wait_recovered().await
    }

    /// Checks that failed operations are not retried too often.
    async fn check_backoff(&self) -> Result<()> {
        let before = self.metric(FAULTY, "regent_operation_failures_total", "").await?;
        tokio::time::sleep(RETRY_WINDOW).await;
        let attempts = self.metric(FAULTY, "regent_operation_failures_total", "").await? - before;
        ensure!(attempts <= MAX_RETRIES, "{attempts} attempts within {RETRY_WINDOW:?}");
        Ok(())
    }

    /// The data directory holds data that is not this cluster's. Not a byte of it may change.
    async fn foreign_data(&self, data: &Path, expected: &[&str]) -> Result<()> {
        println!("data of {}", data.display());
        self.ensure_replica(FAULTY).await?;
        self.cluster.stop_member(FAULTY)?;
        let dir = self.cluster.data_dir(FAULTY)?;
        let saved = dir.with_file_name("kept");
        fs::rename(&dir, &saved)?;
        copy(data, &dir)?;
        let before = fingerprint(&dir)?;
        self.cluster.start_member(FAULTY)?;
        self.wait_unhealthy_reason(FAULTY, expected).await?;
        self.wait_error_metric(FAULTY, "foreign").await?;
        self.check_backoff().await?;
        self.wait_for_writes().await?;
        let failed = self.metric(FAULTY, "regent_operation_failures_total", "operation=\"start\"").await?;
        ensure!(failed >= 1.0, "no failed start was counted");
        ensure!(fingerprint(&dir)? == before, "the foreign data directory was modified");
        self.cluster.stop_member(FAULTY)?;
        fs::remove_dir_all(&dir)?;
        fs::rename(&saved, &dir)?;
        clear_dir(&dir)?;
        self.cluster.start_member(FAULTY)?;
        self.wait_recovered().await
    }

    async fn full_disk_on_a_replica(&self) -> Result<()> {
        println!("full disk on a replica");
        self.ensure_replica(SMALL_DISK).await?;
        self.cluster.fill_volume(SMALL_DISK)?;
        self.wait_unhealthy_reason(SMALL_DISK, &["No space left on device", "free space on the volume"]).await?;
        self.wait_error_metric(SMALL_DISK, "disk_full").await?;
        self.wait_for_writes().await?;
        self.cluster.free_volume(SMALL_DISK)?;
        self.wait_recovered().await
    }

    /// Switches over if `id` is the primary. A stall of the test machine may have caused a failover to any member.
    async fn ensure_replica(&self, id: MemberId) -> Result<()> {
        if self.cluster.wait_healthy(HEALTH_TIMEOUT).await?.primary != Some(id) {
            return Ok(());
        }
        self.ensure_primary(FIRST_PRIMARY).await?;
        self.wait_recovered().await
    }

    /// Makes `id` the primary. Retries the switchover, because a replica that was stalled for a minute may not catch up in time.
    async fn ensure_primary(&self, id: MemberId) -> Result<()> {
        let mut primary = self.cluster.wait_healthy(HEALTH_TIMEOUT).await?.primary;
        if primary == Some(id) {
            return Ok(());
        }
        for _ in 0..SWITCHOVER_ATTEMPTS {
            let caught_up = |view: &ClusterView| {
                find_member(view, id).and_then(|member| member.lag).is_some_and(|lag| lag < small_lag(self.cluster.engine()))
            };
            self.cluster.wait_until(&format!("{id} to be close behind"), HEALTH_TIMEOUT, caught_up).await?;
            let before = self.cluster.view().await?.epoch;
            // A refused or rolled-back switchover is retried too.
            if let Err(error) = switch_over(&self.cluster, Some(id)).await {
                println!("  switchover to {id}: {error:#}");
                self.wait_recovered().await?;
                continue;
            }
            match self.cluster.wait_primary_after(before, self.cluster.failover_timeout()).await {
                Ok(view) => primary = view.primary,
                Err(error) => println!("  switchover to {id}: {error:#}"),
            }
            if primary == Some(id) {
                return Ok(());
            }
        }
        bail!("{primary:?} is primary, after {SWITCHOVER_ATTEMPTS} switchovers to {id}")
    }

    async fn full_disk_on_the_primary(&self) -> Result<()> {
        println!("full disk on the primary");
        self.ensure_primary(SMALL_DISK).await?;
        self.wait_recovered().await?;
        let before = self.cluster.view().await?.epoch;
        self.cluster.fill_volume(SMALL_DISK)?;
        let failed_over = |view: &ClusterView| {
            view.epoch > before && view.phase == Some(Phase::Serving) && view.primary.is_some_and(|id| id != SMALL_DISK)
        };
        self.cluster.wait_until("another primary", STATUS_TIMEOUT, failed_over).await?;
        self.wait_for_writes().await?;
        self.wait_unhealthy_reason(SMALL_DISK, &["No space left on device", "free space on the volume"]).await?;
        self.wait_error_metric(SMALL_DISK, "disk_full").await?;
        self.cluster.free_volume(SMALL_DISK)?;
        self.wait_recovered().await
    }

    /// The connection targets with the agents' admin account.
    fn admin_targets(&self) -> Result<Targets> {
        let password = fs::read_to_string(self.cluster.base_dir().join("secrets/admin"))?.trim().to_owned();
        Ok(Targets { user: "regent".to_owned(), password, ..(*self.targets).clone() })
    }

    /// A backup tool blocks all writes for a while. This must not cause a failover.
    async fn backup_locks_writes(&self) -> Result<()> {
        println!("a backup locks all writes");
        let before = self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        let primary = before.primary.context("the primary")?;
        let admin = self.admin_targets()?;
        let server = admin.members.iter().find(|target| target.member == primary.0).context("find the server")?.database;
        let mut backup = Session::open(&admin, server, REPLY_TIMEOUT).await?;
        backup.execute("FLUSH TABLES WITH READ LOCK".to_owned()).await?;
        self.wait_unhealthy_reason(primary, &["writes are locked", "let it finish"]).await?;
        self.wait_error_metric(primary, "locked").await?;
        tokio::time::sleep(BACKUP_LOCK_TIME).await;
        let after = self.cluster.view().await?;
        ensure!(after.epoch == before.epoch, "{} followed {}: {:?}", after.epoch, before.epoch, after.history.last());
        drop(backup);
        self.wait_for_writes().await?;
        self.wait_recovered().await
    }

    /// The only server with all writes appears permanently lost. Only an operator may force the failover.
    async fn degraded_primary_lost(&self) -> Result<()> {
        println!("the degraded primary is lost");
        self.wait_recovered().await?;
        let before = self.cluster.view().await?;
        let primary = before.primary.context("the primary")?;
        let replicas = self.cluster.database_members().map(|member| member.id).filter(|id| *id != primary);
        let loops = replicas.map(|id| self.cluster.crash_loop(id)).collect::<Result<Vec<_>>>()?;
        let degraded = |view: &ClusterView| view.sync.mode == SyncMode::Degraded;
        self.cluster.wait_until("Degraded", STATUS_TIMEOUT, degraded).await?;
        self.cluster.stop_member(primary)?;
        drop(loops);
        let refused = |view: &ClusterView| view.status.contains("no member can be promoted: degraded");
        let view = self.cluster.wait_until("why no member is promoted", STATUS_TIMEOUT, refused).await?;
        println!("  {}", view.status);
        force_failover(&self.cluster).await?;
        let served = self.cluster.wait_primary_after(before.epoch, STATUS_TIMEOUT).await;
        self.cluster.start_member(primary)?;
        ensure!(served?.primary != Some(primary), "{primary} was down");
        self.wait_recovered().await
    }

    async fn final_checks(&self) -> Result<()> {
        self.check_no_loss().await?;
        // The writers have stopped, so even the forced failover must lose nothing.
        self.degraded_primary_lost().await.context("the degraded primary is lost")?;
        self.check_no_loss().await
    }

    async fn check_no_loss(&self) -> Result<()> {
        for rows in verify(&self.targets, &self.write_log, &[1, 2, 3], 0, Duration::from_secs(120)).await? {
            rows.ensure_intact()?;
        }
        println!("  {} writes acknowledged, 0 lost", self.write_log.totals().acked);
        Ok(())
    }
}

/// Whether this run includes half `index` (0 or 1) of the longer faults, which are split between two scenario variants.
fn runs_half(index: u8) -> bool {
    common::selected_half().is_none_or(|half| half == index)
}

/// A replication lag that is small enough for a switchover, in transactions or (PostgreSQL) bytes.
fn small_lag(engine: EngineKind) -> u64 {
    if engine == EngineKind::Postgres { 1 << 20 } else { 100 }
}

/// Empties the directory like `rm -rf data/*`. The member must then reclone automatically.
fn clear_dir(dir: &Path) -> Result<()> {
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

/// Copies a tree with its owners, modes and links.
fn copy(from: &Path, to: &Path) -> Result<()> {
    let copied = Command::new("cp").arg("-a").arg(from).arg(to).status().context("run cp")?;
    ensure!(copied.success(), "cp {} {}", from.display(), to.display());
    Ok(())
}

/// The content hash and owner of every file.
fn fingerprint(dir: &Path) -> Result<BTreeMap<PathBuf, (u64, u32)>> {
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

/// Bootstraps a single-member cluster and copies its data directory to `to`.
async fn create_foreign_data(engine: EngineKind, to: &Path) -> Result<()> {
    let other = Cluster::builder(engine).members(1).start().await?;
    let serves = |view: &ClusterView| view.phase == Some(Phase::Serving);
    other.wait_until("the other cluster's primary", HEALTH_TIMEOUT, serves).await?;
    let dir = other.data_dir(FIRST_PRIMARY)?;
    for _ in 0..400 {
        if dir.join(".regent-cluster").exists() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(25)).await;
    }
    other.terminate_member(FIRST_PRIMARY, Duration::from_secs(60)).await?;
    copy(&dir, to)?;
    other.shut_down().await
}

async fn run_faults(engine: EngineKind, data_root: &Path, previous: Option<(EngineKind, PathBuf)>) -> Result<()> {
    let foreign = data_root.join(engine.as_str());
    create_foreign_data(engine, &foreign).await.context("create another cluster's data")?;
    let cluster = Cluster::builder(engine).small_volume(SMALL_DISK, VOLUME_MIB).start().await?;
    let outcome = async {
        cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        let targets = Arc::new(Targets::of(&cluster)?);
        let write_log = Arc::new(WriteLog::create(cluster.base_dir().join("ack-record"))?);
        prepare_table(&targets, TABLE_TIMEOUT).await?;
        Ok((targets, write_log))
    };
    let (targets, write_log) = outcome.await.map_err(|error: anyhow::Error| error.context(cluster.log_tails(20)))?;
    let workload = Workload::start(&targets, &write_log, Load { write_interval: WRITE_INTERVAL, ..Load::light() })?;
    let harness = Harness { cluster, targets, write_log };
    let outcome = async {
        harness.wrong_password().await.context("wrong password")?;
        // Skip this fault on PostgreSQL, which also listens on 127.0.0.1 and starts if it can bind either address.
        if engine != EngineKind::Postgres {
            harness.port_in_use().await.context("port in use")?;
        }
        harness
            .foreign_data(&foreign, &["the database of another cluster", "empty the directory"])
            .await
            .context("another cluster")?;
        if let Some((_, other)) = &previous {
            let expected = ["another engine's database", "correct `engine`"];
            harness.foreign_data(other, &expected).await.context("another engine")?;
        }
        if engine != EngineKind::Postgres {
            harness.backup_locks_writes().await.context("a backup locks all writes")?;
            if runs_half(0) {
                harness.connections_exhausted().await.context("clients take every connection")?;
            }
            if runs_half(1) {
                harness.slow_appliers().await.context("replicas apply too slowly")?;
            }
        }
        if runs_half(1) {
            harness.wrong_rows().await.context("wrong rows on a replica")?;
        }
        harness.full_disk_on_a_replica().await.context("full disk on a replica")?;
        harness.full_disk_on_the_primary().await.context("full disk on the primary")
    };
    let outcome = outcome.await;
    let stopped = workload.stop().await;
    let outcome = match outcome.and_then(|_| stopped.map(drop)) {
        Ok(()) => harness.final_checks().await,
        failed => check_after_timeout(failed, &harness.cluster, &harness.write_log).await,
    };
    let outcome = outcome.inspect_err(|_| eprintln!("{}", harness.cluster.log_tails(30)));
    let shutdown = harness.cluster.shut_down().await;
    worst_result(outcome, shutdown)
}

/// Fills every member's volume, which also holds the agent's files, as in a pod. Restarted agents must still commit Raft changes,
/// because the agents are responsible for reporting that the volumes must grow.
async fn all_disks_full(engine: EngineKind) -> Result<()> {
    println!("full disks everywhere");
    let cluster = Cluster::builder(engine).separate_disks(true).start().await?;
    let result = agents_on_full_disks(&cluster).await.inspect_err(|_| eprintln!("{}", cluster.log_tails(30)));
    let shutdown = cluster.shut_down().await;
    worst_result(result, shutdown)
}

async fn agents_on_full_disks(cluster: &Cluster) -> Result<()> {
    cluster.wait_healthy(HEALTH_TIMEOUT).await?;
    prepare_table(&Targets::of(cluster)?, TABLE_TIMEOUT).await?;
    let members: Vec<MemberId> = cluster.database_members().map(|member| member.id).collect();
    members.iter().try_for_each(|id| cluster.fill_disk(*id))?;
    members.iter().try_for_each(|id| cluster.kill_agent(*id).map(drop))?;
    let started = Instant::now();
    for interval in 1..=10 {
        // A majority must persist each change.
        let patch = serde_json::json!({ "failover": { "min_interval_ms": interval } }).to_string();
        while let Err(error) = change_settings(cluster, &patch).await {
            ensure_in_time!(started.elapsed() < HEALTH_TIMEOUT, "no Raft commit on full disks: {error:#}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
    members.iter().try_for_each(|id| cluster.free_disk(*id))?;
    cluster.wait_healthy(HEALTH_TIMEOUT).await.map(drop)
}

#[test]
fn operational_faults_are_reported_with_remedy_and_change_no_data() {
    let Some(_lock) = common::lock_and_build("operational faults") else { return };
    if !rustix::process::geteuid().is_root() {
        regent_testkit::skip("small volumes need root");
        return;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
    install_logging();
    let data_root = tempfile::Builder::new().prefix("rg").tempdir_in("/tmp").expect("a directory");
    let mut previous: Option<(EngineKind, PathBuf)> = None;
    for engine in common::engines() {
        if let Err(error) = Binaries::for_this_machine(engine) {
            regent_testkit::skip(format!("no server of {engine}: {error:#}"));
            continue;
        }
        println!("operational faults on {engine}");
        let started = std::time::Instant::now();
        let outcome = runtime.block_on(run_faults(engine, data_root.path(), previous.take()));
        Verdict::of(outcome.context(engine)).assert_passed();
        Verdict::of(runtime.block_on(all_disks_full(engine)).context("full disks everywhere").context(engine)).assert_passed();
        println!("operational faults on {engine}: {:.0} s", started.elapsed().as_secs_f64());
        previous = Some((engine, data_root.path().join(engine.as_str())));
    }
}
