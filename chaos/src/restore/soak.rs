//! Backup soak test: despite faults, a restore to any point in time has exactly the rows acknowledged before it.
//!
//! ```text
//!   each round:  clients write ─► repository fault; a server, machine or archiver is killed ─► faults end
//!                ─► restore to a random time of the round on a temporary server ─► compare with acknowledged writes
//!   finally:     WAL or binlog is purged before it was archived
//! ```

mod gap;

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use age::secrecy::ExposeSecret as _;
use anyhow::{Context as _, Result};
use jiff::{SignedDuration, Timestamp};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{Rng as _, SeedableRng as _};
use regent_core::{EngineKind, MemberId};
use tokio::time::sleep;

use super::archivers::{Archivers, Repository};
use super::bucket::{Bucket, BucketMode};
use super::scratch::{ScratchCluster, run_regent};
use super::{BACKUP_TIMEOUT, HEALTH_TIMEOUT, verify};
use crate::cluster::Cluster;
use crate::ensure_in_time;
use crate::options::ClusterOptions;
use crate::record::WriteLog;
use crate::verdict::Verdict;
use crate::workload::{Load, TABLE_TIMEOUT, Targets, Workload, prepare_table};

/// Interval between checks whether a point in time is restorable.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// A round's faults last for the first duration plus a random fraction of the second duration.
const FAULT_DURATION: [Duration; 2] = [Duration::from_millis(1500), Duration::from_millis(2500)];
/// How long a killed machine stays down.
const DOWNTIME: Duration = Duration::from_secs(2);
const ROUNDS_PER_BASE_BACKUP: usize = 6;

/// Options of `regent-chaos restore-soak`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    pub cluster: ClusterOptions,
    /// Number of rounds, each with a fault and a restore.
    #[arg(long, default_value_t = 50)]
    pub rounds: usize,
    /// Seed for the faults and recovery targets. Printed on failure.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClusterFault {
    None,
    /// The primary's server is killed.
    KillServer,
    /// The primary's machine is killed.
    KillMachine,
    /// The primary's archiver is killed.
    KillArchiver,
    /// Two successive primaries are killed. The WAL or binlog of the second may never have been archived.
    KillTwoPrimaries,
}

struct Soak<'a> {
    cluster: &'a Cluster,
    repository: Repository,
    bucket: Bucket,
    scratch: ScratchCluster<'a>,
    write_log: Arc<WriteLog>,
    rng: StdRng,
}

/// Runs the scenario. It passes only if every restore had exactly the rows that it must have.
///
/// # Errors
/// If the cluster cannot be started.
pub async fn run(options: &Options) -> Result<Verdict> {
    let Options { cluster: spec, rounds, seed } = options;
    println!("{rounds} rounds on {} members of {}, seed {seed}.", spec.members, spec.engine);
    let cluster = spec.builder()?.start().await.context("start the cluster")?;
    let mut problems = Vec::new();
    let result = run_rounds(&cluster, *rounds, *seed, &mut problems).await;
    if result.is_err() {
        eprintln!("{}", cluster.log_tails(40));
    }
    if result.is_err() || !problems.is_empty() {
        cluster.keep_files();
    }
    let shutdown = cluster.shut_down().await;
    println!("{}: {rounds} rounds, {} failed.", spec.engine, problems.len());
    let run = Verdict::of(result.with_context(|| format!("seed {seed}"))).and(Verdict::of(shutdown));
    Ok(problems.into_iter().fold(run, Verdict::and))
}

/// Runs all rounds, and then the check of a gap in the archive. Collects the verdicts of unsuccessful checks in `problems`, so
/// that they are still reported if this function later returns a timeout.
async fn run_rounds(cluster: &Cluster, rounds: usize, seed: u64, problems: &mut Vec<Verdict>) -> Result<()> {
    cluster.wait_healthy(HEALTH_TIMEOUT).await?;
    let targets = Arc::new(Targets::of(cluster)?);
    prepare_table(&targets, TABLE_TIMEOUT).await?;
    let bucket = Bucket::start(&cluster.base_dir().join("secrets"))?;
    let key = write_secret(cluster, "backup.key", age::pq::Identity::generate().to_string().expose_secret())?;
    let repository =
        Repository { url: Bucket::URL.to_owned(), options_file: Some(bucket.options_file.clone()), key_file: Some(key) };
    let write_log = Arc::new(WriteLog::create(cluster.base_dir().join("acknowledgements"))?);
    let mut archivers = Archivers::start(cluster, &repository, 1)?;
    let load = Load { write_interval: Duration::from_millis(4), ..Load::light() };
    let writers = Workload::start(&targets, &write_log, load)?;
    let scratch = ScratchCluster::new(cluster, &targets)?;
    let mut soak = Soak { cluster, repository, bucket, scratch, write_log, rng: StdRng::seed_from_u64(seed) };
    soak.poll_dry_run("--latest", "MiB, verified").await?;
    let faults = [
        ClusterFault::None,
        ClusterFault::KillServer,
        ClusterFault::KillMachine,
        ClusterFault::KillArchiver,
        ClusterFault::KillTwoPrimaries,
    ];
    let mut cases: Vec<(BucketMode, ClusterFault)> =
        BucketMode::ALL.iter().flat_map(|mode| faults.map(|fault| (*mode, fault))).collect();
    cases.shuffle(&mut soak.rng);
    for (round, (mode, fault)) in (1..=rounds).zip(cases.into_iter().cycle()) {
        if round % ROUNDS_PER_BASE_BACKUP == 0 {
            soak.request_base_backup()?;
        }
        let started = Timestamp::now();
        soak.inject(&mut archivers, mode, fault).await?;
        let at = soak.random_time(started, Timestamp::now());
        let checked = soak.verify_restore(at).await;
        let label = format!("{round:>3}  {:<12} {:<26} to {at}", mode.label(), fault.label());
        match checked {
            Ok(summary) => println!("{label}  {summary}"),
            Err(error) => {
                problems.push(Verdict::of_error(&error));
                println!("{label}  FAILED: {error:#}");
                soak.bucket.save(&cluster.base_dir().join(format!("store-{round}")))?;
            }
        }
        cluster.wait_healthy(HEALTH_TIMEOUT).await?;
    }
    match soak.check_archive_gap(&mut archivers, &targets).await {
        Ok(summary) => println!("     WAL or binlog purged before it was archived: {summary}"),
        Err(error) => {
            problems.push(Verdict::of_error(&error));
            println!("     WAL or binlog purged before it was archived: FAILED: {error:#}");
        }
    }
    writers.stop().await
}

fn write_secret(cluster: &Cluster, name: &str, text: &str) -> Result<PathBuf> {
    let path = cluster.base_dir().join("secrets").join(name);
    let mut file = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
    file.write_all(text.as_bytes()).with_context(|| format!("write {}", path.display()))?;
    Ok(path)
}

impl ClusterFault {
    fn label(self) -> &'static str {
        match self {
            Self::None => "",
            Self::KillServer => "primary's server killed",
            Self::KillMachine => "primary's machine killed",
            Self::KillArchiver => "archive's process killed",
            Self::KillTwoPrimaries => "two primaries killed",
        }
    }
}

impl Soak<'_> {
    /// Injects a repository fault and a cluster fault. Returns when the repository is healthy again; members may still be
    /// rejoining.
    async fn inject(&mut self, archivers: &mut Archivers, mode: BucketMode, fault: ClusterFault) -> Result<()> {
        let duration = FAULT_DURATION[0] + FAULT_DURATION[1].mul_f64(self.rng.random());
        let end = Instant::now() + duration;
        self.bucket.set_mode(mode)?;
        sleep(duration.mul_f64(self.rng.random::<f64>() / 2.0)).await;
        let primary = self.cluster.primary().await?;
        match fault {
            ClusterFault::None => {}
            ClusterFault::KillServer => self.kill_primary(primary).await?,
            ClusterFault::KillMachine => {
                let epoch = self.cluster.view().await?.epoch;
                self.cluster.kill_member(primary, DOWNTIME)?;
                self.cluster.wait_primary_after(epoch, HEALTH_TIMEOUT).await?;
            }
            ClusterFault::KillArchiver => archivers.restart(self.cluster, primary)?,
            ClusterFault::KillTwoPrimaries => {
                self.kill_primary(primary).await?;
                self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
                self.kill_primary(self.cluster.primary().await?).await?;
            }
        }
        sleep(end.saturating_duration_since(Instant::now())).await;
        self.bucket.set_mode(BucketMode::Healthy)?;
        Ok(())
    }

    async fn kill_primary(&self, primary: MemberId) -> Result<()> {
        let epoch = self.cluster.view().await?.epoch;
        self.cluster.kill_server(primary)?;
        self.cluster.wait_primary_after(epoch, HEALTH_TIMEOUT).await?;
        Ok(())
    }

    /// Requests a base backup on a random member, as `regentctl backup now` does.
    fn request_base_backup(&mut self) -> Result<()> {
        let members: Vec<MemberId> = self.cluster.database_members().map(|member| member.id).collect();
        let member = members[self.rng.random_range(0..members.len())];
        let settings: serde_json::Value = serde_json::from_slice(&std::fs::read(self.cluster.config_file(member)?)?)?;
        let agent_dir = settings["directory"].as_str().context("the agent's directory")?;
        std::fs::write(std::path::Path::new(agent_dir).join("backup.wanted"), "").context("ask for a backup")
    }

    /// A random time between `from` and `to`. It is rounded up for MariaDB, whose binlog has only whole seconds.
    fn random_time(&mut self, from: Timestamp, to: Timestamp) -> Timestamp {
        let micros = to.duration_since(from).as_micros();
        let span = i64::try_from(micros).unwrap_or(0).max(1);
        let at = from.as_microsecond() + self.rng.random_range(0..span);
        let at = if self.cluster.engine() == EngineKind::Mariadb { at / 1_000_000 * 1_000_000 + 1_000_000 } else { at };
        Timestamp::from_microsecond(at).unwrap_or(to)
    }

    async fn verify_restore(&self, at: Timestamp) -> Result<String> {
        // Convert `at` to nanoseconds since the write log began.
        let (now, now_ns) = (Timestamp::now(), self.write_log.now_ns());
        let age: SignedDuration = now.duration_since(at);
        let target_ns = i128::from(now_ns) - age.as_nanos();
        let target_ns = u64::try_from(target_ns).context("a recovery target before the first write")?;
        let target = at.to_string();
        self.poll_dry_run(&format!("--at={target}"), "dry run").await?;
        let started = Instant::now();
        let args = self.repository.args();
        let args: Vec<&str> = args.iter().map(String::as_str).chain(["--at", &target]).collect();
        let output = self.scratch.restore(&args).await?;
        let elapsed = started.elapsed();
        let rows = self.scratch.read_row_ids().await.with_context(|| output.clone())?;
        verify::check_rows(&self.write_log, &rows, target_ns).with_context(|| output)?;
        Ok(format!("restored in {:.1} s, {} rows", elapsed.as_secs_f64(), rows.len()))
    }

    /// Repeats a dry run of the restore until its output contains `expected`.
    async fn poll_dry_run(&self, target: &str, expected: &str) -> Result<()> {
        let config_file = self.cluster.config_file(self.cluster.database_members().next().context("a member")?.id)?;
        let deadline = Instant::now() + BACKUP_TIMEOUT;
        loop {
            let (_, output) = run_regent(self.cluster, &config_file, &["restore", "--dry-run", target]).await?;
            if output.contains(expected) {
                return Ok(());
            }
            ensure_in_time!(Instant::now() < deadline, "{target} is not possible after {} s: {output}", BACKUP_TIMEOUT.as_secs());
            sleep(POLL_INTERVAL).await;
        }
    }
}
