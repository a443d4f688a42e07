//! A busy server is moved into a cluster: nobody stops writing, and everybody is told at most seconds later.
//!
//! ```text
//!   old server, writers ─► asked: what stands against it ─► members follow it ─► one is killed ─► the old server restarts
//!     ─► a take-over that cannot be done is given back ─► take-over ─► the old one is closed ─► the primary is killed ─► every row, once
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

use super::ledger::{Ledger, ROW_COUNTS};
use super::old::{OldServer, write};
use super::snapshot::{Session, Snapshot, Way};
use super::{FIRST, postgres, provider};
use crate::cluster::{Cluster, Source};
use crate::ensure_in_time;
use crate::options::ClusterOptions;
use crate::verdict::Verdict;

/// For all members to have copied, or to be whole again.
pub(super) const WHOLE: Duration = Duration::from_secs(180);
/// Nobody may be kept from writing for longer by a take-over; on a machine that has nothing else to do it is a fifth of this.
pub(super) const GAP: Duration = Duration::from_secs(5);
/// The account that the cluster gets on the old server (MySQL, MariaDB).
const MOVER: &str = "mover";
/// So many write at once, each after this pause.
const WRITERS: u32 = 4;
const PACE: Duration = Duration::from_millis(5);

/// Options of `regent-chaos move-in`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The cluster.
    #[command(flatten)]
    pub cluster: ClusterOptions,
    /// Rows of the old server's largest table, about 100 bytes each.
    #[arg(long, default_value_t = 20_000)]
    pub rows: u32,
    /// The old server is lost instead of being taken over from, and comes back.
    #[arg(long)]
    pub lost: bool,
    /// People close the old server themselves, while the command waits for it (MySQL).
    #[arg(long, conflicts_with = "lost")]
    pub by_hand: bool,
    /// The old server has this version, which may be of an earlier series (chaos/rootfs/versions.sh --list).
    #[arg(long)]
    pub from_server: Option<String>,
    /// By logical replication (PostgreSQL).
    #[arg(long, conflicts_with = "by_hand")]
    pub logical: bool,
    /// The cluster's login there is no superuser, as with a managed database. PostgreSQL needs --logical then.
    #[arg(long)]
    pub managed: bool,
    /// The old server has no GTIDs (MySQL).
    #[arg(long, conflicts_with = "logical")]
    pub by_position: bool,
    /// One member is down during the take-over.
    #[arg(long, conflicts_with_all = ["logical", "lost"])]
    pub one_away: bool,
    /// The primary is killed in each take-over, until one succeeds.
    #[arg(long, requires = "logical", conflicts_with = "lost")]
    pub interrupt: bool,
    /// Faults before a logical take-over; there are ten kinds.
    #[arg(long, default_value_t = 10, requires = "logical")]
    pub rounds: u32,
    /// Chooses the first of them, and their instants.
    #[arg(long, default_value_t = 1, requires = "logical")]
    pub seed: u64,
}

/// Runs the scenario.
///
/// # Errors
/// What went wrong, with the ends of the logs.
pub async fn run(options: &Options) -> Result<Verdict> {
    ensure!(!options.logical || options.cluster.engine == EngineKind::Postgres, "--logical needs --engine postgres");
    let engine = options.cluster.engine;
    ensure!(!options.managed || options.logical || engine != EngineKind::Postgres, "--managed needs --logical with PostgreSQL");
    ensure!(!options.managed || options.logical || !options.lost, "nobody could close a managed server that comes back");
    ensure!(!options.by_position || engine == EngineKind::Mysql, "--by-position needs --engine mysql");
    let cluster = options.cluster.builder()?.idle(true).start().await.context("prepare the cluster")?;
    let played =
        if options.logical { Box::pin(super::logical::play(&cluster, options)).await } else { play(&cluster, options).await };
    cluster.conclude(played).await
}

async fn play(cluster: &Cluster, options: &Options) -> Result<()> {
    let began = Instant::now();
    let say = |text: &str| println!("{:5.1} s  {text}", began.elapsed().as_secs_f64());
    let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
    let older = options.from_server.as_deref().map(|version| Source::of_version(cluster.engine(), version)).transpose()?;
    let source = older.as_ref().unwrap_or_else(|| cluster.source());
    let data = cluster.base().join("old-data");
    let mut old = OldServer::make_of(cluster, source, "old", &data, port).context("set the old server up")?;
    let by_hand = options.by_hand || options.managed;
    if options.by_position {
        write(
            &old.etc.join("conf.d/plain.cnf"),
            "[mysqld]\ngtid_mode = OFF\nenforce_gtid_consistency = OFF\nmax_binlog_size = 256K\n",
        )?;
    }
    if options.managed {
        write(&old.etc.join("conf.d/small.cnf"), "[mysqld]\nperformance_schema = OFF\n")?;
    }
    old.start().await?;
    old.fill(options.rows).await.context("fill the old server")?;
    let first = old.snapshot().await?;
    name_old_server(&old, port, by_hand)?;
    say(&format!("an ordinary server runs: {}", first.summary()));

    mend(&old, options).await?;
    let before = old.snapshot().await?;
    let asked = regent(cluster, &[])?;
    let said = words(&asked);
    ensure!(asked.status.success() && said.contains("Nothing blocks the migration"), "regent move-in: {said}");
    ensure!(old.snapshot().await? == before, "the question has changed something");
    say("it was asked everything, and nothing was changed");

    let routers: Vec<u16> = cluster.databases().map(|member| member.ports.read_write).collect();
    Way::application(cluster, port).texts("CREATE TABLE moved (writer int, number int)").await.context("make a table")?;
    for member in cluster.members().iter().map(|member| member.id) {
        cluster.start_member(member)?;
    }
    let writers = Writers::start(cluster, &routers);
    let others = cluster.databases().count();
    let follow = |view: &ClusterView, wanted: usize| {
        view.members
            .iter()
            .filter(|member| !member.id.is_outside() && member.role == Role::Replica && member.lag.is_some())
            .count()
            >= wanted
    };
    // A dump, and a copy for each of the others.
    let copied = WHOLE + Duration::from_secs(u64::from(options.rows) / 10_000);
    let view = cluster.wait_until("all members follow the old server", copied, |view| follow(view, others)).await?;
    say(&format!("{others} members follow it; {}", distance(&view)));
    let member = Way::application(cluster, cluster.member(FIRST)?.ports.database);
    let until = Instant::now() + Duration::from_secs(30);
    while let Err(error) = member.texts("SELECT count(*) FROM moved").await {
        ensure_in_time!(Instant::now() < until, "a member cannot be read: {error:#}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    ensure!(member.texts("INSERT INTO moved VALUES (0, 0)").await.is_err(), "a member takes writes");

    if options.managed {
        provider::beat(&old).await?;
    }
    cluster.stop_member(FIRST)?;
    if others > 1 {
        cluster.wait_until("the others go on", WHOLE, |view| follow(view, others - 1)).await?;
    }
    cluster.start_member(FIRST)?;
    cluster.wait_until("all members again", WHOLE, |view| follow(view, others)).await?;
    say("the member that had copied first was killed, and is back; the others went on");
    old.kill();
    cluster.wait_until("the loss is told", WHOLE, |view| !outside_answers(view)).await?;
    old.start().await?;
    cluster.wait_until("all follow again", WHOLE, |view| outside_answers(view) && follow(view, others)).await?;
    say("the old server was away for a moment: it was said, and they follow again");
    writers.go_on().await.context("through the routers, on the old server")?;

    let rules = Locked::new(&old).await?;
    let refused = regentctl(cluster, &["take-over", "--yes"])?;
    drop(rules);
    ensure!(!refused.status.success(), "a take-over succeeded without the right to close: {}", words(&refused));
    writers.go_on().await.context("after a take-over that was given up")?;
    say("a take-over that could not be done has changed nothing");

    if options.lost {
        lose(cluster, &mut old, port).await?;
        writers.go_on().await.context("after the loss")?;
        say("the old server was given up once it was gone, and was closed when it came back");
        return Ok(());
    }

    dry_run(cluster, by_hand).await?;
    let away = cluster.databases().last().map(|member| member.id).filter(|_| options.one_away);
    if let Some(away) = away {
        cluster.stop_member(away)?;
        cluster
            .wait_until("the others go on", WHOLE, |view| {
                view.leader.is_some_and(|leader| leader != away) && outside_answers(view)
            })
            .await?;
        writers.go_on().await.context("without one member")?;
    }
    writers.longest_gap();
    let taken = if by_hand { close_by_hand(&old, options).await? } else { regentctl(cluster, &["take-over", "--yes"])? };
    ensure!(taken.status.success(), "regentctl take-over: {}", words(&taken));
    writers.go_on().await.context("after the take-over")?;
    say(words(&taken).trim());
    let late = Way::application(cluster, port).texts("INSERT INTO moved VALUES (0, 0)").await;
    ensure!(late.is_err(), "the old server takes writes still");
    if cluster.engine() == EngineKind::Postgres {
        let login = Way::postgres(port, "postgres").texts("SELECT 1").await;
        ensure!(login.is_err(), "the account that the cluster was given gets into the old server still");
    }
    away.map(|away| cluster.start_member(away)).transpose()?;
    let view = cluster.wait_healthy(WHOLE).await?;
    let primary = view.primary.context("no primary")?;
    let (copies, needed) = (copies(cluster)?, others + usize::from(options.one_away && options.by_position));
    ensure!(copies == needed || cluster.engine() == EngineKind::Postgres, "{copies} copies were made, and {needed} needed");
    let gap = writers.longest_gap();
    say(&format!("{primary} serves; no writer waited longer than {:.2} s", gap.as_secs_f64()));
    let after = Snapshot::of_member(cluster, primary).await?;
    let (before, after) = if older.is_some() { (before.without_almighty(), after.without_almighty()) } else { (before, after) };
    before.compare(&after, false).context("after the take-over")?;

    cluster.stop_member(primary)?;
    if others == 1 {
        cluster.start_member(primary)?;
    }
    cluster.wait_served_after(view.epoch, WHOLE).await?;
    writers.go_on().await.context("after the failover")?;
    if others > 1 {
        cluster.start_member(primary)?;
    }
    cluster.wait_healthy(WHOLE).await?;
    let told = writers.stop().await?;
    let next = cluster.primary().await?;
    let way = Way::application(cluster, cluster.member(next)?.ports.database);
    say(&format!("the primary was killed, {next} serves: {}", every_row(&way, &told).await?));
    for member in cluster.databases() {
        let (way, until) = (Way::application(cluster, member.ports.database), Instant::now() + WHOLE);
        while let Err(error) = every_row(&way, &told).await {
            ensure!(Instant::now() < until, "on {}: {error:#}", member.id);
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
    ensure_in_time!(gap < GAP, "nobody could write for {gap:?}");
    Ok(())
}

/// The dry run must fail if the old server has to be closed by hand. Otherwise it must pass once the members have caught up.
async fn dry_run(cluster: &Cluster, by_hand: bool) -> Result<()> {
    let until = Instant::now() + WHOLE;
    loop {
        let plan = regentctl(cluster, &["take-over", "--dry-run"])?;
        if plan.status.success() != by_hand {
            return Ok(());
        }
        ensure!(!by_hand && Instant::now() < until, "the dry run: {}", words(&plan));
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// How often members have copied. A wrong position is healed by a copy, and would not show else.
fn copies(cluster: &Cluster) -> Result<usize> {
    let logs = std::fs::read_dir(cluster.base().join("logs"))?.flatten().filter_map(|log| std::fs::read(log.path()).ok());
    Ok(logs.map(|log| String::from_utf8_lossy(&log).matches("The copy is in place").count()).sum())
}

/// Nobody may say that it is lost while it answers; and once it is, it never takes writes again.
async fn lose(cluster: &Cluster, old: &mut OldServer<'_>, port: u16) -> Result<()> {
    let refused = regentctl(cluster, &["take-over", "--lost", "--yes"])?;
    ensure!(!refused.status.success(), "a server that answers was given up: {}", words(&refused));
    old.kill();
    let taken = regentctl(cluster, &["take-over", "--lost", "--yes"])?;
    ensure!(taken.status.success(), "regentctl take-over --lost: {}", words(&taken));
    // It may be closed before it could be asked whether it has started.
    let _closed = tokio::time::timeout(Duration::from_secs(10), old.start()).await;
    ensure!(old.runs()?, "the old server did not come back");
    let (way, until) = (Way::application(cluster, port), Instant::now() + Duration::from_secs(30));
    while way.texts("INSERT INTO moved VALUES (0, 0)").await.is_ok() {
        ensure!(Instant::now() < until, "the old server came back, and takes writes");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    tokio::time::sleep(Duration::from_secs(3)).await;
    ensure!(way.texts("INSERT INTO moved VALUES (0, 0)").await.is_err(), "the old server was opened again");
    Ok(())
}

/// People close it once the command waits for them.
async fn close_by_hand(old: &OldServer<'_>, options: &Options) -> Result<Output> {
    let mut waits = regentctl_command(old.cluster, &["take-over", "--when-possible", "--yes"])?;
    let mut waits = waits.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().context("run regentctl")?;
    let (mut told, mut said) = (BufReader::new(waits.stderr.take().context("its words")?), String::new());
    told.read_line(&mut said)?;
    ensure!(said.contains("block writes manually"), "regentctl does not wait for people: {said}");
    if options.managed {
        provider::close(old).await?;
    } else {
        // Its log ends with a file that has no transaction.
        for statement in ["SET GLOBAL read_only = ON", "FLUSH NO_WRITE_TO_BINLOG BINARY LOGS", "SET PERSIST super_read_only = ON"]
        {
            old.way()?.texts(statement).await.context("close the old server")?;
        }
    }
    Ok(waits.wait_with_output()?)
}

/// In the settings of all members.
fn name_old_server(old: &OldServer<'_>, port: u16, by_hand: bool) -> Result<()> {
    let secret = old.cluster.base().join("old-password");
    std::fs::write(&secret, postgres::PASSWORD)?;
    let login = if old.cluster.engine() == EngineKind::Postgres { postgres::SUPERUSER } else { MOVER };
    let from = format!("127.0.0.1:{port}");
    let move_in = json!({ "from": from, "login": login, "password_file": secret, "closed_by_hand": by_hand });
    change_settings(old.cluster, |settings| settings["move_in"] = move_in.clone())
}

pub(super) fn change_settings(cluster: &Cluster, change: impl Fn(&mut Value)) -> Result<()> {
    for member in cluster.members() {
        let path = cluster.settings_file(member.id)?;
        let mut settings: Value = serde_json::from_str(&std::fs::read_to_string(&path)?)?;
        change(&mut settings);
        std::fs::write(&path, serde_json::to_string_pretty(&settings)?)?;
    }
    Ok(())
}

/// Does what the first answer says.
async fn mend(old: &OldServer<'_>, options: &Options) -> Result<()> {
    let is_postgres = old.cluster.engine() == EngineKind::Postgres;
    let way = if is_postgres { Way::postgres(old.port()?, "postgres") } else { old.way()? };
    if !is_postgres {
        way.texts(&format!("CREATE USER {MOVER}@'%' IDENTIFIED BY '{}'", postgres::PASSWORD)).await?;
        if options.managed {
            let said = words(&regent(old.cluster, &[])?);
            ensure!(said.contains("the login lacks privileges") && said.contains("TRIGGER"), "regent move-in: {said}");
            provider::admit(old, MOVER).await?;
        } else {
            way.texts(&format!("GRANT ALL ON *.* TO {MOVER}@'%' WITH GRANT OPTION")).await?;
        }
    }
    let refused = regent(old.cluster, &[])?;
    let (said, expected) = (words(&refused), if is_postgres { "rejects member connections" } else { "cannot start without" });
    ensure!(!refused.status.success() && said.contains(expected), "regent move-in: {said}");
    if is_postgres {
        let file = old.etc.join("pg_hba.conf");
        let mut rules = std::fs::read(&file)?;
        for place in ["replication", "postgres"] {
            let rule = format!("host {place} regent_m1,regent_m2,regent_m3,regent_m4,regent_m5 127.0.0.1/32 scram-sha-256\n");
            rules.extend(rule.into_bytes());
        }
        write(&file, rules)?;
    }
    let remedies: &[&str] = match old.cluster.engine() {
        EngineKind::Postgres => &["ALTER SYSTEM SET wal_keep_size = '1GB'", "SELECT pg_reload_conf()"],
        EngineKind::Mariadb => {
            write(&old.etc.join("conf.d/rows.cnf"), "[mysqld]\nbinlog_format = ROW\n")?;
            &["SET GLOBAL binlog_format = ROW"]
        }
        // Its releases differ in what they begin with.
        EngineKind::Mysql if options.by_position => &[],
        EngineKind::Mysql if way.texts("SELECT @@GLOBAL.gtid_mode").await? == ["ON"] => &[],
        EngineKind::Mysql => &[
            "SET PERSIST enforce_gtid_consistency = ON",
            "SET PERSIST gtid_mode = OFF_PERMISSIVE",
            "SET PERSIST gtid_mode = ON_PERMISSIVE",
            "SET PERSIST gtid_mode = ON",
        ],
    };
    for remedy in remedies {
        way.texts(remedy).await.with_context(|| (*remedy).to_owned())?;
    }
    tokio::time::sleep(Duration::from_millis(200)).await;
    // It may fail still, for these settings are missing, and tells them all the same.
    let told = regent(old.cluster, &["--json"])?;
    let told: Value = serde_json::from_slice(&told.stdout).context("what regent move-in --json printed")?;
    change_settings(old.cluster, |settings| {
        if !settings["database"].is_null() {
            let given = told["settings"].as_object().into_iter().flatten();
            given.for_each(|(name, value)| settings["database"]["server_settings"][name] = value.clone());
        }
    })
}

/// Keeps the old server from being closed.
enum Locked {
    Rules(std::path::PathBuf),
    Table { _held: Session },
}

impl Locked {
    async fn new(old: &OldServer<'_>) -> Result<Self> {
        if old.cluster.engine() == EngineKind::Postgres {
            let file = old.etc.join("pg_hba.conf");
            std::os::unix::fs::chown(&file, Some(0), Some(0))?;
            return Ok(Self::Rules(file));
        }
        let mut held = old.way()?.open().await?;
        held.run("LOCK TABLES shop.customers WRITE").await?;
        Ok(Self::Table { _held: held })
    }
}

impl Drop for Locked {
    fn drop(&mut self) {
        if let Self::Rules(file) = self {
            let _given_back = std::os::unix::fs::chown(file, Some(999), Some(999));
        }
    }
}

fn outside_answers(view: &ClusterView) -> bool {
    use regent_core::message::ServerStatus;
    view.members.iter().any(|member| member.id.is_outside() && member.server == ServerStatus::Running)
}

fn distance(view: &ClusterView) -> String {
    let far = |member: &regent_core::view::MemberView| format!("{} lacks {}", member.name, member.lag.unwrap_or_default());
    view.members.iter().filter(|member| !member.id.is_outside()).map(far).collect::<Vec<_>>().join(", ")
}

pub(super) fn regent(cluster: &Cluster, args: &[&str]) -> Result<Output> {
    let mut command: Command = cluster.regent_command()?;
    command.arg("move-in").arg("--config").arg(cluster.settings_file(FIRST)?).args(args);
    command.output().context("run regent move-in")
}

pub(super) fn regentctl(cluster: &Cluster, args: &[&str]) -> Result<Output> {
    regentctl_command(cluster, args)?.output().context("run regentctl")
}

pub(super) fn regentctl_command(cluster: &Cluster, args: &[&str]) -> Result<Command> {
    let program = std::env::current_exe()?.with_file_name("regentctl");
    let addresses: Vec<String> = cluster.members().iter().map(|member| member.api_address()).collect();
    let mut command = Command::new(program);
    command.arg("--token-without-tls");
    command.arg("--address").arg(addresses.join(",")).arg("--token-file").arg(cluster.token_file()).args(args);
    Ok(command)
}

pub(super) fn words(output: &Output) -> String {
    [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text).into_owned()).join("")
}

pub(super) struct Writers {
    ends: Arc<AtomicBool>,
    written: Arc<std::sync::atomic::AtomicU64>,
    longest_ms: Arc<std::sync::atomic::AtomicU64>,
    tasks: Vec<JoinHandle<Ledger>>,
}

// === impl Writers ===

impl Writers {
    /// Through the members' routers, from the first day: what they write goes to whoever takes writes.
    pub(super) fn start(cluster: &Cluster, routers: &[u16]) -> Self {
        let (ends, written, longest_ms) = (Arc::<AtomicBool>::default(), Arc::default(), Arc::default());
        let start = |writer| {
            let ways: Vec<Way> = routers.iter().map(|port| Way::application(cluster, *port)).collect();
            tokio::spawn(write_on(writer, ways, Arc::clone(&ends), Arc::clone(&written), Arc::clone(&longest_ms)))
        };
        let tasks = (1..=WRITERS).map(start).collect();
        Self { ends, written, longest_ms, tasks }
    }

    /// Until something was written that was not before.
    pub(super) async fn go_on(&self) -> Result<()> {
        let (before, until) = (self.written.load(Ordering::Relaxed), Instant::now() + Duration::from_secs(30));
        while self.written.load(Ordering::Relaxed) < before + 20 {
            ensure_in_time!(Instant::now() < until, "nobody can write");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    /// Since it was asked last.
    pub(super) fn longest_gap(&self) -> Duration {
        Duration::from_millis(self.longest_ms.swap(0, Ordering::Relaxed))
    }

    pub(super) async fn stop(self) -> Result<Ledger> {
        self.ends.store(true, Ordering::Relaxed);
        let mut all = Ledger::default();
        for task in self.tasks {
            let told = task.await?;
            all.acknowledged.extend(told.acknowledged);
            all.unknown.extend(told.unknown);
        }
        Ok(all)
    }
}

async fn write_on(
    writer: u32,
    ways: Vec<Way>,
    ends: Arc<AtomicBool>,
    written: Arc<std::sync::atomic::AtomicU64>,
    longest_ms: Arc<std::sync::atomic::AtomicU64>,
) -> Ledger {
    let (mut told, mut way, mut last, mut session) = (Ledger::default(), 0, None::<Instant>, None);
    for number in 1.. {
        if ends.load(Ordering::Relaxed) {
            break;
        }
        tokio::time::sleep(PACE).await;
        let sent = Instant::now();
        let written_now = async {
            let mut open: Session = match session.take() {
                Some(open) => open,
                None => ways[way].open().await?,
            };
            open.run(&format!("INSERT INTO moved VALUES ({writer}, {number})")).await?;
            anyhow::Ok(open)
        };
        match written_now.await {
            Ok(open) => {
                session = Some(open);
                told.acknowledged.insert((writer, number), sent);
                written.fetch_add(1, Ordering::Relaxed);
                if let Some(last) = last.replace(Instant::now()) {
                    longest_ms.fetch_max(u64::try_from(last.elapsed().as_millis()).unwrap_or(u64::MAX), Ordering::Relaxed);
                }
            }
            Err(_) => {
                told.unknown.insert((writer, number));
                way = (way + 1) % ways.len();
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }
    told
}

/// Acknowledged rows are there once; others at most once.
pub(super) async fn every_row(way: &Way, told: &Ledger) -> Result<String> {
    told.check(&way.texts(ROW_COUNTS).await?, None)?;
    Ok(format!("{} acknowledged rows are there, each once", told.acknowledged.len()))
}
