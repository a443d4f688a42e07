//! What backups cost, and what they are worth on the worst day: figures for one engine on this machine.
//!
//! ```text
//!   so many MiB of data ─► a base ─► clients write, the archive's processor time is counted ─► every member dies at once
//!     ─► `--latest` into a new cluster: how much is lost? ─► the same bytes by `cp`: how fast was that?
//! ```

use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result, ensure};
use regent_core::EngineKind;
use regent_core::backup::BackupStatus;
use tokio::time::sleep;

use super::archives::{Archives, Place};
use super::scratch::{Scratch, regent};
use super::{AGAIN, HEALTH, STORED};
use crate::cluster::Cluster;
use crate::ensure_in_time;
use crate::options::ClusterOptions;
use crate::record::{Outcome, Record};
use crate::verdict::Verdict;
use crate::workload::{FIRST_TABLE, Load, Session, Targets, Workload, prepare_table};

/// How often the log is stored unless somebody says otherwise, s.
const INTERVAL: u64 = 5;
/// A moment less than lies between the beginnings of two rounds.
const ROUND: Duration = Duration::from_millis(INTERVAL * 900 - 50);
/// For a statement that writes a MiB.
const WRITE: Duration = Duration::from_secs(60);
/// Long enough that nobody comes back.
const GONE: Duration = Duration::from_secs(3600);

/// Options of `regent-chaos restore-measure`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The cluster.
    #[command(flatten)]
    pub cluster: ClusterOptions,
    /// How much data there is, MiB.
    #[arg(long, default_value_t = 1024)]
    pub mib: u32,
    /// How long clients write, s.
    #[arg(long, default_value_t = 30)]
    pub seconds: u64,
}

/// Prints the figures.
///
/// # Errors
/// The cluster or the restore failed.
pub async fn run(options: &Options) -> Result<Verdict> {
    let cluster = options.cluster.builder()?.start().await.context("start the cluster")?;
    let measured = measure(&cluster, options).await;
    cluster.conclude(measured).await
}

async fn measure(cluster: &Cluster, options: &Options) -> Result<()> {
    cluster.wait_healthy(HEALTH).await?;
    let targets = Arc::new(Targets::of(cluster)?);
    prepare_table(&targets, FIRST_TABLE).await?;
    fill(&targets, options.mib).await?;
    let place = Place::of(cluster, None)?;
    let archives = Archives::start(cluster, &place, INTERVAL)?;
    let settings = cluster.settings_file(cluster.databases().next().context("a member")?.id)?;
    let (began, until) = (Instant::now(), Instant::now() + STORED * 5);
    while !regent(cluster, &settings, &["restore", "--dry-run", "--latest"]).await?.1.contains("MiB, verified") {
        ensure_in_time!(Instant::now() < until, "no backup after {:?}", STORED * 5);
        sleep(AGAIN).await;
    }
    println!("{:.0} s until {} MiB were backed up and verified", began.elapsed().as_secs_f64(), options.mib);

    let began = Instant::now();
    regent(cluster, &settings, &["restore", "--dry-run", "--latest"]).await?;
    println!("{:.2} s for the answer to a wish", began.elapsed().as_secs_f64());

    settled(cluster).await?;
    let record = Arc::new(Record::create(cluster.base().join("acknowledgements"))?);
    let writers = Workload::start(&targets, &record, Load::saturated())?;
    let (used, stored, began) = (archives.processor_time()?, stored_bytes(cluster).await?, Instant::now());
    sleep(Duration::from_secs(options.seconds)).await;
    let share = (archives.processor_time()? - used).as_secs_f64() / began.elapsed().as_secs_f64();
    println!("{:.2} % of one processor for the archive, at {:.0} writes/s", share * 100.0, {
        record.totals().acked as f64 / began.elapsed().as_secs_f64()
    });
    let sent = stored_bytes(cluster).await?.saturating_sub(stored) as f64 / began.elapsed().as_secs_f64();
    println!("{:.0} KiB/s to the store: {:.3} % of a line of 1 Gbit/s", sent / 1024.0, sent * 8.0 / 1e7);

    just_before_the_next_round(cluster).await?;
    cluster.power_cycle_all(GONE)?;
    drop(archives);
    writers.stop().await?;
    let scratch = Scratch::new(cluster, &targets)?;
    let args = place.args();
    let args: Vec<&str> = args.iter().map(String::as_str).chain(["--latest"]).collect();
    // What the dead members left unwritten is not the restore's.
    rustix::fs::sync();
    let began = Instant::now();
    let said = scratch.restore(&args).await?;
    println!("{:.1} s for the whole restore", began.elapsed().as_secs_f64());
    let took = seconds_of(&said, "downloading the backup").context(said)?;
    let speed = copy(&scratch.data())? / took;
    println!("{took:.1} s to bring the backup back: {speed:.2} of the speed of `cp`");
    let rows = scratch.rows().await?;
    let (mut last, mut newest) = (0, 0);
    for attempt in record.attempts()? {
        let attempt = attempt?;
        if attempt.outcome == Outcome::Acked {
            last = attempt.ended_ns.max(last);
            newest = if rows.contains(&attempt.id) { attempt.ended_ns.max(newest) } else { newest };
        }
    }
    println!("{:.1} s of writes lost with all members at once", Duration::from_nanos(last - newest).as_secs_f64());
    Ok(())
}

async fn told(cluster: &Cluster) -> Result<BackupStatus> {
    let (_, body) = cluster.get(cluster.primary().await?, "/backups").await?;
    serde_json::from_slice(&body).context("read how the backups are")
}

async fn stored_bytes(cluster: &Cluster) -> Result<u64> {
    Ok(told(cluster).await?.stored_bytes)
}

/// Until the base and the log of the filling are in the store's figures: they are not what writers cost.
async fn settled(cluster: &Cluster) -> Result<()> {
    let (mut last, until) = (None, Instant::now() + STORED);
    loop {
        let now = told(cluster).await?;
        // An idle server writes a little.
        let rests = last.replace(now.stored_bytes).is_some_and(|last| now.stored_bytes.abs_diff(last) < 1 << 20);
        if rests && !now.bases.is_empty() && now.doing.is_empty() {
            return Ok(());
        }
        ensure_in_time!(Instant::now() < until, "the store does not come to rest");
        sleep(Duration::from_secs(INTERVAL + 1)).await;
    }
}

/// The worst instant for everything to be lost.
async fn just_before_the_next_round(cluster: &Cluster) -> Result<()> {
    let (before, until) = (told(cluster).await?.stored_ms, Instant::now() + STORED);
    while told(cluster).await?.stored_ms == before {
        ensure_in_time!(Instant::now() < until, "no log is stored for {STORED:?}");
        sleep(Duration::from_millis(20)).await;
    }
    let stored = Duration::from_millis(told(cluster).await?.stored_ms.context("an instant")?);
    let age = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH + stored).unwrap_or_default();
    sleep(ROUND.saturating_sub(age)).await;
    Ok(())
}

/// Text that is no easier to compress than people's data.
async fn fill(targets: &Targets, mib: u32) -> Result<()> {
    let router = targets.members.first().context("a member")?.router;
    let mut session = Session::open(targets, router, WRITE).await?;
    let (word, rows) = if targets.engine == EngineKind::Postgres {
        ("md5(random()::text)", "SELECT i FROM generate_series(1, 1000) i".to_owned())
    } else {
        (
            "left(sha2(rand(), 256), 32)",
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1000) SELECT i FROM n".to_owned(),
        )
    };
    let words = vec![word; 32].join(", ");
    session.execute("CREATE TABLE regent_filler (data text)".to_owned()).await?;
    for _ in 0..mib {
        let insert = format!("INSERT INTO regent_filler SELECT concat({words}) FROM ({rows}) many");
        tokio::time::timeout(WRITE, session.execute(insert)).await.context("write a MiB")??;
    }
    Ok(())
}

/// "downloading the backup: 34 MiB (1.5 s)".
fn seconds_of(said: &str, step: &str) -> Option<f64> {
    let line = said.lines().rfind(|line| line.starts_with(step) && line.ends_with(" s)"))?;
    line.rsplit_once('(')?.1.strip_suffix(" s)")?.parse().ok()
}

/// How long `cp` takes for the same files, until they are on the disk.
fn copy(data: &std::path::Path) -> Result<f64> {
    let copy = data.with_extension("copy");
    rustix::fs::sync();
    let began = Instant::now();
    for (program, args) in
        [("cp", vec!["-a".as_ref(), data.as_os_str(), copy.as_os_str()]), ("sync", vec!["-f".as_ref(), copy.as_os_str()])]
    {
        ensure!(Command::new(program).args(args).status()?.success(), "{program} failed");
    }
    let took = began.elapsed().as_secs_f64();
    std::fs::remove_dir_all(&copy)?;
    Ok(took)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_a_step_is_read_from_what_people_see() {
        let said = "downloading the backup: 10 of 34 MiB, 9 MiB/s, about 2 s left\ndownloading the backup: 34 MiB (1.5 s)\n";
        assert_eq!(seconds_of(said, "downloading the backup"), Some(1.5));
    }
}
