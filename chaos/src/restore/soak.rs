//! The backups of a cluster on its bad days: whatever happens, a restore to any instant has exactly the rows that were acknowledged before.
//!
//! ```text
//!   each round:  clients write ─► the store is away | slow | full | deaf, a server, a machine or the archive's process dies ─► all is well
//!                ─► restored to a random instant of the round, on a server of its own ─► its rows against what clients were told
//!   in the end:  log is lost before it was stored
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

use super::archives::{Archives, Place};
use super::bucket::{Bucket, Mood};
use super::scratch::{Scratch, regent};
use super::{HEALTH, STORED, judge};
use crate::cluster::Cluster;
use crate::ensure_in_time;
use crate::options::ClusterOptions;
use crate::record::Record;
use crate::verdict::Verdict;
use crate::workload::{FIRST_TABLE, Load, Targets, Workload, prepare_table};

/// Between two questions whether an instant can be had.
const AGAIN: Duration = Duration::from_millis(300);
/// What happens in a round takes at least so long, and how much more at most.
const LASTS: [Duration; 2] = [Duration::from_millis(1500), Duration::from_millis(2500)];
/// How long a killed machine is away.
const DOWN: Duration = Duration::from_secs(2);
/// A new base is asked for in each so manieth round.
const BASE: usize = 6;

/// Options of `regent-chaos restore-soak`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The cluster.
    #[command(flatten)]
    pub cluster: ClusterOptions,
    /// How often something breaks, and the database is restored.
    #[arg(long, default_value_t = 50)]
    pub rounds: usize,
    /// Chooses what happens, and the instants; a failure prints it.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

/// What happens to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Blow {
    None,
    /// The primary's server is killed.
    Server,
    /// The primary's machine.
    Machine,
    /// The process that stores the log.
    Archive,
    /// Two primaries, one after the other: the log of the second may never have been stored.
    Twice,
}

struct Soak<'a> {
    cluster: &'a Cluster,
    place: Place,
    bucket: Bucket,
    scratch: Scratch<'a>,
    record: Arc<Record>,
    rng: StdRng,
}

/// Runs the scenario. It passes only if every restore had exactly the rows that it must have.
///
/// # Errors
/// The cluster itself failed, with the ends of its logs.
pub async fn run(options: &Options) -> Result<Verdict> {
    let Options { cluster: shape, rounds, seed } = options;
    println!("{rounds} rounds on {} members of {}, seed {seed}.", shape.members, shape.engine);
    let cluster = shape.builder()?.start().await.context("start the cluster")?;
    let mut problems = Vec::new();
    let played = play(&cluster, *rounds, *seed, &mut problems).await;
    if played.is_err() {
        eprintln!("{}", cluster.tails(40));
    }
    if played.is_err() || !problems.is_empty() {
        cluster.keep_files();
    }
    let ended = cluster.shut_down().await;
    println!("{}: {rounds} rounds, {} failed.", shape.engine, problems.len());
    let run = Verdict::of(played.with_context(|| format!("seed {seed}"))).and(Verdict::of(ended));
    Ok(problems.into_iter().fold(run, Verdict::and))
}

/// Adds the verdict of each round that did not pass to `problems`, where a later timeout cannot hide it.
async fn play(cluster: &Cluster, rounds: usize, seed: u64, problems: &mut Vec<Verdict>) -> Result<()> {
    cluster.wait_healthy(HEALTH).await?;
    let targets = Arc::new(Targets::of(cluster)?);
    prepare_table(&targets, FIRST_TABLE).await?;
    let bucket = Bucket::open().await?;
    let options = secret(cluster, "store", &bucket.options())?;
    let key = secret(cluster, "backup.key", age::pq::Identity::generate().to_string().expose_secret())?;
    let place = Place { url: bucket.url(), options: Some(options), key: Some(key) };
    let record = Arc::new(Record::create(cluster.base().join("acknowledgements"))?);
    let mut archives = Archives::start(cluster, &place, 1)?;
    let load = Load { spacing: Duration::from_millis(4), ..Load::light() };
    let writers = Workload::start(&targets, &record, load)?;
    let scratch = Scratch::new(cluster, &targets)?;
    let mut soak = Soak { cluster, place, bucket, scratch, record, rng: StdRng::seed_from_u64(seed) };
    soak.wait_for("--latest", "MiB, verified").await?;
    let blows = [Blow::None, Blow::Server, Blow::Machine, Blow::Archive, Blow::Twice];
    let mut all: Vec<(Mood, Blow)> = Mood::ALL.iter().flat_map(|mood| blows.map(|blow| (*mood, blow))).collect();
    all.shuffle(&mut soak.rng);
    for (round, (mood, blow)) in (1..=rounds).zip(all.into_iter().cycle()) {
        if round % BASE == 0 {
            soak.ask_for_a_base()?;
        }
        let began = Timestamp::now();
        soak.strike(&mut archives, mood, blow).await?;
        let at = soak.instant(began, Timestamp::now());
        let judged = soak.judge(at).await;
        let what = format!("{round:>3}  {:<12} {:<26} to {at}", mood.words(), blow.words());
        match judged {
            Ok(words) => println!("{what}  {words}"),
            Err(error) => {
                problems.push(Verdict::of_error(&error));
                println!("{what}  FAILED: {error:#}");
                soak.bucket.save(&cluster.base().join(format!("store-{round}")))?;
            }
        }
        cluster.wait_healthy(HEALTH).await?;
    }
    match soak.lose_log(&mut archives, &targets).await {
        Ok(words) => println!("     the server removed log that was not stored: {words}"),
        Err(error) => {
            problems.push(Verdict::of_error(&error));
            println!("     the server removed log that was not stored: FAILED: {error:#}");
        }
    }
    writers.stop().await
}

fn secret(cluster: &Cluster, name: &str, text: &str) -> Result<PathBuf> {
    let path = cluster.base().join("secrets").join(name);
    let mut file = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
    file.write_all(text.as_bytes()).with_context(|| format!("write {}", path.display()))?;
    Ok(path)
}

// === impl Blow ===

impl Blow {
    fn words(self) -> &'static str {
        match self {
            Self::None => "",
            Self::Server => "primary's server killed",
            Self::Machine => "primary's machine killed",
            Self::Archive => "archive's process killed",
            Self::Twice => "two primaries killed",
        }
    }
}

// === impl Soak ===

impl Soak<'_> {
    /// Returns when the store is well again; members may still be on their way back.
    async fn strike(&mut self, archives: &mut Archives, mood: Mood, blow: Blow) -> Result<()> {
        let lasts = LASTS[0] + LASTS[1].mul_f64(self.rng.random());
        let ends = Instant::now() + lasts;
        self.bucket.set(mood);
        sleep(lasts.mul_f64(self.rng.random::<f64>() / 2.0)).await;
        let primary = self.cluster.primary().await?;
        match blow {
            Blow::None => {}
            Blow::Server => self.kill(primary).await?,
            Blow::Machine => {
                let epoch = self.cluster.view().await?.epoch;
                self.cluster.kill_member(primary, DOWN)?;
                self.cluster.wait_served_after(epoch, HEALTH).await?;
            }
            Blow::Archive => archives.replace(self.cluster, primary)?,
            Blow::Twice => {
                self.kill(primary).await?;
                self.cluster.wait_healthy(HEALTH).await?;
                self.kill(self.cluster.primary().await?).await?;
            }
        }
        sleep(ends.saturating_duration_since(Instant::now())).await;
        self.bucket.set(Mood::Well);
        Ok(())
    }

    async fn kill(&self, primary: MemberId) -> Result<()> {
        let epoch = self.cluster.view().await?.epoch;
        self.cluster.kill_server(primary)?;
        self.cluster.wait_served_after(epoch, HEALTH).await?;
        Ok(())
    }

    /// As `regentctl backup now` does on a member.
    fn ask_for_a_base(&mut self) -> Result<()> {
        let members: Vec<MemberId> = self.cluster.databases().map(|member| member.id).collect();
        let member = members[self.rng.random_range(0..members.len())];
        let settings: serde_json::Value = serde_json::from_slice(&std::fs::read(self.cluster.settings_file(member)?)?)?;
        let home = settings["directory"].as_str().context("the agent's directory")?;
        std::fs::write(std::path::Path::new(home).join("backup.wanted"), "").context("ask for a backup")
    }

    /// A random one in between. MariaDB's logs know whole seconds.
    fn instant(&mut self, from: Timestamp, to: Timestamp) -> Timestamp {
        let micros = to.duration_since(from).as_micros();
        let some = i64::try_from(micros).unwrap_or(0).max(1);
        let at = from.as_microsecond() + self.rng.random_range(0..some);
        let at = if self.cluster.engine() == EngineKind::Mariadb { at / 1_000_000 * 1_000_000 + 1_000_000 } else { at };
        Timestamp::from_microsecond(at).unwrap_or(to)
    }

    async fn judge(&self, at: Timestamp) -> Result<String> {
        // The record has a clock of its own.
        let (now, last) = (Timestamp::now(), self.record.now_ns());
        let before: SignedDuration = now.duration_since(at);
        let last = i128::from(last) - before.as_nanos();
        let last = u64::try_from(last).context("an instant before the first write")?;
        let wish = at.to_string();
        self.wait_for(&format!("--at={wish}"), "dry run").await?;
        let began = Instant::now();
        let args = self.place.args();
        let args: Vec<&str> = args.iter().map(String::as_str).chain(["--at", &wish]).collect();
        let said = self.scratch.restore(&args).await?;
        let took = began.elapsed();
        let rows = self.scratch.rows().await.with_context(|| said.clone())?;
        judge::verdict(&self.record, &rows, last).with_context(|| said)?;
        Ok(format!("restored in {:.1} s, {} rows", took.as_secs_f64(), rows.len()))
    }

    /// Asks again and again what would be restored, until the answer has these words.
    async fn wait_for(&self, wish: &str, words: &str) -> Result<()> {
        let settings = self.cluster.settings_file(self.cluster.databases().next().context("a member")?.id)?;
        let until = Instant::now() + STORED;
        loop {
            let (_, said) = regent(self.cluster, &settings, &["restore", "--dry-run", wish]).await?;
            if said.contains(words) {
                return Ok(());
            }
            ensure_in_time!(Instant::now() < until, "{wish} is not possible after {} s: {said}", STORED.as_secs());
            sleep(AGAIN).await;
        }
    }
}
