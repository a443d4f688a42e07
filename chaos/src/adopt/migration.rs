//! Online migration of a busy server into a cluster. Clients keep writing, and wait a few seconds at most.
//!
//! ```text
//!   source server, writers ─► preflight check ─► members replicate from it ─► one is killed ─► the source restarts
//!     ─► a blocked cutover is rolled back ─► cutover ─► the source is fenced ─► the primary is killed ─► check all rows
//! ```

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use regent_core::EngineKind;
use regent_core::message::Role;
use regent_core::view::ClusterView;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::ledger::{Ledger, ROW_COUNTS_QUERY};
use super::old_server::{OldServer, write_server_file};
use super::snapshot::{Connector, Session, Snapshot};
use super::{FIRST_MEMBER, cloud_provider, postgres};
use crate::cluster::{Binaries, Cluster};
use crate::ensure_in_time;
use crate::options::ClusterOptions;
use crate::verdict::Verdict;

/// Time for all members to be cloned, or to become healthy again.
pub(super) const HEALTH_TIMEOUT: Duration = Duration::from_secs(180);
/// Longest write outage that a cutover may cause. On an idle machine, a cutover takes a fifth of this.
pub(super) const MAX_WRITE_OUTAGE: Duration = Duration::from_secs(5);
/// The cluster's account on the source server (MySQL, MariaDB).
const MIGRATION_USER: &str = "mover";
const WRITER_COUNT: u32 = 4;
const WRITE_INTERVAL: Duration = Duration::from_millis(5);

/// Options of `regent-chaos move-in`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    pub cluster: ClusterOptions,
    /// Rows in the source server's largest table, about 100 bytes each.
    #[arg(long, default_value_t = 20_000)]
    pub rows: u32,
    /// Kill the source server instead of a planned cutover, and start it again afterwards.
    #[arg(long)]
    pub lost: bool,
    /// Block writes on the source manually, while the cutover command waits (MySQL).
    #[arg(long, conflicts_with = "lost")]
    pub by_hand: bool,
    /// Version of the source server, which may be an older major version (chaos/rootfs/versions.sh --list).
    #[arg(long)]
    pub from_server: Option<String>,
    /// Use logical replication (PostgreSQL).
    #[arg(long, conflicts_with = "by_hand")]
    pub logical: bool,
    /// Log in to the source without superuser privileges, as on a managed database. PostgreSQL also needs --logical.
    #[arg(long)]
    pub managed: bool,
    /// Run the source server without GTIDs (MySQL).
    #[arg(long, conflicts_with = "logical")]
    pub by_position: bool,
    /// Keep one member down during the cutover.
    #[arg(long, conflicts_with_all = ["logical", "lost"])]
    pub one_away: bool,
    /// Kill the primary during each cutover, until one succeeds.
    #[arg(long, requires = "logical", conflicts_with = "lost")]
    pub interrupt: bool,
    /// Number of faults before a logical cutover. There are ten kinds.
    #[arg(long, default_value_t = 10, requires = "logical")]
    pub rounds: u32,
    /// Seed that selects the first fault and the timing of all faults.
    #[arg(long, default_value_t = 1, requires = "logical")]
    pub seed: u64,
}

pub async fn run(options: &Options) -> Result<Verdict> {
    ensure!(!options.logical || options.cluster.engine == EngineKind::Postgres, "--logical needs --engine postgres");
    let engine = options.cluster.engine;
    ensure!(!options.managed || options.logical || engine != EngineKind::Postgres, "--managed needs --logical with PostgreSQL");
    ensure!(!options.managed || options.logical || !options.lost, "a managed server cannot be fenced when it returns");
    ensure!(!options.by_position || engine == EngineKind::Mysql, "--by-position needs --engine mysql");
    let cluster = options.cluster.builder()?.manual_start(true).start().await.context("prepare the cluster")?;
    let result =
        if options.logical { Box::pin(super::logical::run(&cluster, options)).await } else { run_steps(&cluster, options).await };
    cluster.finish_scenario(result).await
}

async fn run_steps(cluster: &Cluster, options: &Options) -> Result<()> {
    let started = Instant::now();
    let log = |text: &str| println!("{:5.1} s  {text}", started.elapsed().as_secs_f64());
    let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
    let older = options.from_server.as_deref().map(|version| Binaries::of_version(cluster.engine(), version)).transpose()?;
    let binaries = older.as_ref().unwrap_or_else(|| cluster.binaries());
    let data = cluster.base_dir().join("old-data");
    let mut old = OldServer::create_with_binaries(cluster, binaries, "old", &data, port).context("set the old server up")?;
    let manual = options.by_hand || options.managed;
    if options.by_position {
        write_server_file(
            &old.config_dir.join("conf.d/plain.cnf"),
            "[mysqld]\ngtid_mode = OFF\nenforce_gtid_consistency = OFF\nmax_binlog_size = 256K\n",
        )?;
    }
    if options.managed {
        write_server_file(&old.config_dir.join("conf.d/small.cnf"), "[mysqld]\nperformance_schema = OFF\n")?;
    }
    old.start().await?;
    old.populate(options.rows).await.context("fill the old server")?;
    let initial = old.snapshot().await?;
    configure_source(&old, port, manual)?;
    log(&format!("a standalone server runs: {}", initial.summary()));

    fix_blockers(&old, options).await?;
    let before = old.snapshot().await?;
    let preflight = run_preflight(cluster, &[])?;
    let output = output_text(&preflight);
    ensure!(preflight.status.success() && output.contains("Nothing blocks the migration"), "regent move-in: {output}");
    ensure!(old.snapshot().await? == before, "the preflight checks changed something");
    log("the preflight checks ran and changed nothing");

    let routers: Vec<u16> = cluster.database_members().map(|member| member.ports.read_write).collect();
    Connector::application(cluster, port).query("CREATE TABLE moved (writer int, number int)").await.context("create a table")?;
    for member in cluster.members().iter().map(|member| member.id) {
        cluster.start_member(member)?;
    }
    let writers = Writers::start(cluster, &routers);
    let total = cluster.database_members().count();
    let replicates = |view: &ClusterView, wanted: usize| {
        view.members
            .iter()
            .filter(|member| !member.id.is_source() && member.role == Role::Replica && member.lag.is_some())
            .count()
            >= wanted
    };
    // The timeout grows with the data: one member copies the source server, and each other member then needs a clone.
    let copy_timeout = HEALTH_TIMEOUT + Duration::from_secs(u64::from(options.rows) / 10_000);
    let view = cluster.wait_until("all members follow the old server", copy_timeout, |view| replicates(view, total)).await?;
    log(&format!("{total} members follow it; {}", lag_summary(&view)));
    let member = Connector::application(cluster, cluster.member(FIRST_MEMBER)?.ports.database);
    let deadline = Instant::now() + Duration::from_secs(30);
    while let Err(error) = member.query("SELECT count(*) FROM moved").await {
        ensure_in_time!(Instant::now() < deadline, "a member cannot be read: {error:#}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    ensure!(member.query("INSERT INTO moved VALUES (0, 0)").await.is_err(), "a member accepts writes");

    if options.managed {
        cloud_provider::write_heartbeat(&old).await?;
    }
    cluster.stop_member(FIRST_MEMBER)?;
    if total > 1 {
        cluster.wait_until("the other members keep replicating", HEALTH_TIMEOUT, |view| replicates(view, total - 1)).await?;
    }
    cluster.start_member(FIRST_MEMBER)?;
    cluster.wait_until("all members again", HEALTH_TIMEOUT, |view| replicates(view, total)).await?;
    log("the first member to clone was killed and has rejoined; the others kept replicating");
    old.kill();
    cluster.wait_until("the outage is reported", HEALTH_TIMEOUT, |view| !is_source_up(view)).await?;
    old.start().await?;
    cluster.wait_until("all follow again", HEALTH_TIMEOUT, |view| is_source_up(view) && replicates(view, total)).await?;
    log("a short outage of the old server was reported, and replication resumed");
    writers.wait_progress().await.context("through the routers, on the old server")?;

    let blocker = FenceBlocker::new(&old).await?;
    let refused = regentctl(cluster, &["take-over", "--yes"])?;
    drop(blocker);
    ensure!(!refused.status.success(), "a cutover succeeded without the privilege to fence: {}", output_text(&refused));
    writers.wait_progress().await.context("after an aborted cutover")?;
    log("a failed cutover changed nothing");

    if options.lost {
        lose_source(cluster, &mut old, port).await?;
        writers.wait_progress().await.context("after the loss")?;
        log("the unreachable old server was abandoned, and was fenced when it returned");
        return Ok(());
    }

    check_cutover_dry_run(cluster, manual).await?;
    let stopped = cluster.database_members().last().map(|member| member.id).filter(|_| options.one_away);
    if let Some(stopped) = stopped {
        cluster.stop_member(stopped)?;
        cluster
            .wait_until("the other members keep replicating", HEALTH_TIMEOUT, |view| {
                view.leader.is_some_and(|leader| leader != stopped) && is_source_up(view)
            })
            .await?;
        writers.wait_progress().await.context("without one member")?;
    }
    writers.take_longest_outage();
    let cutover = if manual { manual_cutover(&old, options).await? } else { regentctl(cluster, &["take-over", "--yes"])? };
    ensure!(cutover.status.success(), "regentctl cutover: {}", output_text(&cutover));
    writers.wait_progress().await.context("after the cutover")?;
    log(output_text(&cutover).trim());
    let late_write = Connector::application(cluster, port).query("INSERT INTO moved VALUES (0, 0)").await;
    ensure!(late_write.is_err(), "the old server still accepts writes");
    if cluster.engine() == EngineKind::Postgres {
        let login = Connector::postgres(port, "postgres").query("SELECT 1").await;
        ensure!(login.is_err(), "the migration account can still log in to the old server");
    }
    stopped.map(|stopped| cluster.start_member(stopped)).transpose()?;
    let view = cluster.wait_healthy(HEALTH_TIMEOUT).await?;
    let primary = view.primary.context("no primary")?;
    let (clones, needed) = (count_clones(cluster), total + usize::from(options.one_away && options.by_position));
    ensure!(clones == needed || cluster.engine() == EngineKind::Postgres, "{clones} copies were made, and {needed} needed");
    let gap = writers.take_longest_outage();
    log(&format!("{primary} serves; no writer waited longer than {:.2} s", gap.as_secs_f64()));
    let after = Snapshot::of_member(cluster, primary).await?;
    let (before, after) = if older.is_some() { (before.without_admins(), after.without_admins()) } else { (before, after) };
    before.ensure_unchanged(&after, false).context("after the cutover")?;

    cluster.stop_member(primary)?;
    if total == 1 {
        cluster.start_member(primary)?;
    }
    cluster.wait_primary_after(view.epoch, HEALTH_TIMEOUT).await?;
    writers.wait_progress().await.context("after the failover")?;
    if total > 1 {
        cluster.start_member(primary)?;
    }
    cluster.wait_healthy(HEALTH_TIMEOUT).await?;
    let ledger = writers.stop().await?;
    let next = cluster.primary().await?;
    let db = Connector::application(cluster, cluster.member(next)?.ports.database);
    log(&format!("the primary was killed, {next} serves: {}", check_rows(&db, &ledger).await?));
    for member in cluster.database_members() {
        let (db, deadline) = (Connector::application(cluster, member.ports.database), Instant::now() + HEALTH_TIMEOUT);
        while let Err(error) = check_rows(&db, &ledger).await {
            ensure!(Instant::now() < deadline, "on {}: {error:#}", member.id);
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
    ensure_in_time!(gap < MAX_WRITE_OUTAGE, "no client could write for {gap:?}");
    Ok(())
}

/// The dry run must fail if the source has to be fenced manually. Otherwise it must pass once the members have caught up.
async fn check_cutover_dry_run(cluster: &Cluster, manual: bool) -> Result<()> {
    let deadline = Instant::now() + HEALTH_TIMEOUT;
    loop {
        let plan = regentctl(cluster, &["take-over", "--dry-run"])?;
        if plan.status.success() != manual {
            return Ok(());
        }
        ensure!(!manual && Instant::now() < deadline, "the dry run: {}", output_text(&plan));
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Counts the clones in the logs. A reclone silently repairs a wrong replication position, so only this count reveals it.
pub(super) fn count_clones(cluster: &Cluster) -> usize {
    let logs = cluster.logs().into_iter().filter_map(|log| std::fs::read(log).ok());
    logs.map(|log| String::from_utf8_lossy(&log).matches("Replaced the data directory with the clone").count()).sum()
}

/// Kills the source and cuts over with `regentctl take-over --lost`. Checks that the command is refused while the source is
/// reachable, and that the source is fenced when it returns.
async fn lose_source(cluster: &Cluster, old: &mut OldServer<'_>, port: u16) -> Result<()> {
    let refused = regentctl(cluster, &["take-over", "--lost", "--yes"])?;
    ensure!(!refused.status.success(), "a reachable server was abandoned: {}", output_text(&refused));
    old.kill();
    let cutover = regentctl(cluster, &["take-over", "--lost", "--yes"])?;
    ensure!(cutover.status.success(), "regentctl cutover --lost: {}", output_text(&cutover));
    // Ignore the result, because the cluster may fence the server before the startup check can connect.
    let _maybe_fenced = tokio::time::timeout(Duration::from_secs(10), old.start()).await;
    ensure!(old.is_running()?, "the old server did not come back");
    let (db, deadline) = (Connector::application(cluster, port), Instant::now() + Duration::from_secs(30));
    while db.query("INSERT INTO moved VALUES (0, 0)").await.is_ok() {
        ensure!(Instant::now() < deadline, "the old server came back, and accepts writes");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    tokio::time::sleep(Duration::from_secs(3)).await;
    ensure!(db.query("INSERT INTO moved VALUES (0, 0)").await.is_err(), "the old server is no longer fenced");
    Ok(())
}

/// Starts a cutover and, once it waits, blocks writes on the source as an operator would.
async fn manual_cutover(old: &OldServer<'_>, options: &Options) -> Result<Output> {
    let mut cutover = regentctl_command(old.cluster, &["take-over", "--when-possible", "--yes"])?;
    let mut cutover = cutover.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().context("run regentctl")?;
    let (mut stderr, mut output) = (BufReader::new(cutover.stderr.take().context("its words")?), String::new());
    stderr.read_line(&mut output)?;
    ensure!(output.contains("block writes manually"), "regentctl does not wait for the operator: {output}");
    if options.managed {
        cloud_provider::block_writes(old).await?;
    } else {
        // The flush makes the cutover handle a last binlog file that has no transactions.
        for statement in ["SET GLOBAL read_only = ON", "FLUSH NO_WRITE_TO_BINLOG BINARY LOGS", "SET PERSIST super_read_only = ON"]
        {
            old.admin().query(statement).await.context("fence the old server")?;
        }
    }
    Ok(cutover.wait_with_output()?)
}

/// Adds the source server to every member's configuration.
fn configure_source(old: &OldServer<'_>, port: u16, manual: bool) -> Result<()> {
    let secret = old.cluster.base_dir().join("old-password");
    std::fs::write(&secret, postgres::PASSWORD)?;
    let login = if old.cluster.engine() == EngineKind::Postgres { postgres::SUPERUSER } else { MIGRATION_USER };
    let from = format!("127.0.0.1:{port}");
    let move_in = json!({ "from": from, "login": login, "password_file": secret, "closed_by_hand": manual });
    edit_configs(old.cluster, |settings| settings["move_in"] = move_in.clone())
}

pub(super) fn edit_configs(cluster: &Cluster, change: impl Fn(&mut Value)) -> Result<()> {
    for member in cluster.members() {
        let path = cluster.config_file(member.id)?;
        let mut settings: Value = serde_json::from_str(&std::fs::read_to_string(&path)?)?;
        change(&mut settings);
        std::fs::write(&path, serde_json::to_string_pretty(&settings)?)?;
    }
    Ok(())
}

/// Checks that `regent migrate` reports the blockers, then fixes them.
async fn fix_blockers(old: &OldServer<'_>, options: &Options) -> Result<()> {
    let is_postgres = old.cluster.engine() == EngineKind::Postgres;
    let db = if is_postgres { Connector::postgres(old.port(), "postgres") } else { old.admin() };
    if !is_postgres {
        db.query(&format!("CREATE USER {MIGRATION_USER}@'%' IDENTIFIED BY '{}'", postgres::PASSWORD)).await?;
        if options.managed {
            let output = output_text(&run_preflight(old.cluster, &[])?);
            ensure!(output.contains("the login lacks privileges") && output.contains("TRIGGER"), "regent move-in: {output}");
            cloud_provider::set_up(old, MIGRATION_USER).await?;
        } else {
            db.query(&format!("GRANT ALL ON *.* TO {MIGRATION_USER}@'%' WITH GRANT OPTION")).await?;
        }
    }
    let refused = run_preflight(old.cluster, &[])?;
    let (output, expected) =
        (output_text(&refused), if is_postgres { "rejects member connections" } else { "cannot start without" });
    ensure!(!refused.status.success() && output.contains(expected), "regent move-in: {output}");
    if is_postgres {
        let file = old.config_dir.join("pg_hba.conf");
        let mut rules = std::fs::read(&file)?;
        for database in ["replication", "postgres"] {
            let rule = format!("host {database} regent_m1,regent_m2,regent_m3,regent_m4,regent_m5 127.0.0.1/32 scram-sha-256\n");
            rules.extend(rule.into_bytes());
        }
        write_server_file(&file, rules)?;
    }
    let remedies: &[&str] = match old.cluster.engine() {
        EngineKind::Postgres => &["ALTER SYSTEM SET wal_keep_size = '1GB'", "SELECT pg_reload_conf()"],
        EngineKind::Mariadb => {
            write_server_file(&old.config_dir.join("conf.d/rows.cnf"), "[mysqld]\nbinlog_format = ROW\n")?;
            &["SET GLOBAL binlog_format = ROW"]
        }
        // MySQL releases differ in their default `gtid_mode`, so enable GTIDs only if they are wanted and still off.
        EngineKind::Mysql if options.by_position => &[],
        EngineKind::Mysql if db.query("SELECT @@GLOBAL.gtid_mode").await? == ["ON"] => &[],
        EngineKind::Mysql => &[
            "SET PERSIST enforce_gtid_consistency = ON",
            "SET PERSIST gtid_mode = OFF_PERMISSIVE",
            "SET PERSIST gtid_mode = ON_PERMISSIVE",
            "SET PERSIST gtid_mode = ON",
        ],
    };
    for remedy in remedies {
        db.query(remedy).await.with_context(|| (*remedy).to_owned())?;
    }
    tokio::time::sleep(Duration::from_millis(200)).await;
    // Copy the required database parameters from the preflight report. The report lists them even if the check fails because the
    // members lack them.
    let report = run_preflight(old.cluster, &["--json"])?;
    let report: Value = serde_json::from_slice(&report.stdout).context("what regent move-in --json printed")?;
    edit_configs(old.cluster, |settings| {
        if !settings["database"].is_null() {
            let required = report["settings"].as_object().into_iter().flatten();
            required.for_each(|(name, value)| settings["database"]["server_settings"][name] = value.clone());
        }
    })
}

/// Prevents Regent from fencing the source server, until dropped.
enum FenceBlocker {
    HbaFile(std::path::PathBuf),
    TableLock { _session: Session },
}

impl FenceBlocker {
    async fn new(old: &OldServer<'_>) -> Result<Self> {
        if old.cluster.engine() == EngineKind::Postgres {
            let file = old.config_dir.join("pg_hba.conf");
            std::os::unix::fs::chown(&file, Some(0), Some(0))?;
            return Ok(Self::HbaFile(file));
        }
        let mut session = old.admin().connect().await?;
        session.execute("LOCK TABLES shop.customers WRITE").await?;
        Ok(Self::TableLock { _session: session })
    }
}

impl Drop for FenceBlocker {
    fn drop(&mut self) {
        if let Self::HbaFile(file) = self {
            let _restored = std::os::unix::fs::chown(file, Some(999), Some(999));
        }
    }
}

fn is_source_up(view: &ClusterView) -> bool {
    use regent_core::message::ServerStatus;
    view.members.iter().any(|member| member.id.is_source() && member.server == ServerStatus::Running)
}

fn lag_summary(view: &ClusterView) -> String {
    let lag = |member: &regent_core::view::MemberView| format!("{} lacks {}", member.name, member.lag.unwrap_or_default());
    view.members.iter().filter(|member| !member.id.is_source()).map(lag).collect::<Vec<_>>().join(", ")
}

pub(super) fn run_preflight(cluster: &Cluster, args: &[&str]) -> Result<Output> {
    let mut command: Command = cluster.regent_command()?;
    command.arg("move-in").arg("--config").arg(cluster.config_file(FIRST_MEMBER)?).args(args);
    command.output().context("run regent move-in")
}

pub(super) fn regentctl(cluster: &Cluster, args: &[&str]) -> Result<Output> {
    regentctl_command(cluster, args)?.output().context("run regentctl")
}

pub(super) fn regentctl_command(cluster: &Cluster, args: &[&str]) -> Result<Command> {
    let binary = crate::cluster::regentctl_binary()?;
    let addresses: Vec<String> = cluster.members().iter().map(|member| member.api_address()).collect();
    let mut command = Command::new(binary);
    command.arg("--token-without-tls");
    command.arg("--address").arg(addresses.join(",")).arg("--token-file").arg(cluster.token_file()).args(args);
    Ok(command)
}

pub(super) fn output_text(output: &Output) -> String {
    [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text).into_owned()).join("")
}

pub(super) struct Writers {
    stop: Arc<AtomicBool>,
    ack_count: Arc<std::sync::atomic::AtomicU64>,
    longest_outage_ms: Arc<std::sync::atomic::AtomicU64>,
    tasks: Vec<JoinHandle<Ledger>>,
}

impl Writers {
    /// Starts clients that insert rows continuously. After an error, a client tries the next port in `routers`. Through the
    /// routers, the clients reach whichever server is the primary.
    pub(super) fn start(cluster: &Cluster, routers: &[u16]) -> Self {
        let (stop, ack_count, longest_outage_ms) = (Arc::<AtomicBool>::default(), Arc::default(), Arc::default());
        let start = |writer| {
            let routes: Vec<Connector> = routers.iter().map(|port| Connector::application(cluster, *port)).collect();
            tokio::spawn(write_loop(writer, routes, Arc::clone(&stop), Arc::clone(&ack_count), Arc::clone(&longest_outage_ms)))
        };
        let tasks = (1..=WRITER_COUNT).map(start).collect();
        Self { stop, ack_count, longest_outage_ms, tasks }
    }

    /// Waits for 20 more acknowledged writes.
    pub(super) async fn wait_progress(&self) -> Result<()> {
        let (before, deadline) = (self.ack_count.load(Ordering::Relaxed), Instant::now() + Duration::from_secs(30));
        while self.ack_count.load(Ordering::Relaxed) < before + 20 {
            ensure_in_time!(Instant::now() < deadline, "nobody can write");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    /// Returns the longest write outage since the previous call.
    pub(super) fn take_longest_outage(&self) -> Duration {
        Duration::from_millis(self.longest_outage_ms.swap(0, Ordering::Relaxed))
    }

    pub(super) async fn stop(self) -> Result<Ledger> {
        self.stop.store(true, Ordering::Relaxed);
        let mut merged = Ledger::default();
        for task in self.tasks {
            let ledger = task.await?;
            merged.acknowledged.extend(ledger.acknowledged);
            merged.unknown_outcome.extend(ledger.unknown_outcome);
        }
        Ok(merged)
    }
}

async fn write_loop(
    writer: u32,
    routes: Vec<Connector>,
    stop: Arc<AtomicBool>,
    ack_count: Arc<std::sync::atomic::AtomicU64>,
    longest_outage_ms: Arc<std::sync::atomic::AtomicU64>,
) -> Ledger {
    let (mut ledger, mut route, mut last_ack, mut session) = (Ledger::default(), 0, None::<Instant>, None);
    for number in 1.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        tokio::time::sleep(WRITE_INTERVAL).await;
        let sent = Instant::now();
        let attempt = async {
            let mut connection: Session = match session.take() {
                Some(connection) => connection,
                None => routes[route].connect().await?,
            };
            connection.execute(&format!("INSERT INTO moved VALUES ({writer}, {number})")).await?;
            anyhow::Ok(connection)
        };
        match attempt.await {
            Ok(connection) => {
                session = Some(connection);
                ledger.acknowledged.insert((writer, number), sent);
                ack_count.fetch_add(1, Ordering::Relaxed);
                if let Some(last_ack) = last_ack.replace(Instant::now()) {
                    longest_outage_ms
                        .fetch_max(u64::try_from(last_ack.elapsed().as_millis()).unwrap_or(u64::MAX), Ordering::Relaxed);
                }
            }
            Err(_) => {
                ledger.unknown_outcome.insert((writer, number));
                route = (route + 1) % routes.len();
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }
    ledger
}

/// Checks that acknowledged rows exist exactly once, and rows of unknown outcome at most once. Returns a summary for the log.
pub(super) async fn check_rows(db: &Connector, ledger: &Ledger) -> Result<String> {
    ledger.check(&db.query(ROW_COUNTS_QUERY).await?, None)?;
    Ok(format!("{} acknowledged rows are there, each once", ledger.acknowledged.len()))
}
