//! Measures backup overhead, data loss (RPO) and restore speed for one engine on this machine.
//!
//! ```text
//!   load data ─► base backup ─► measure the archiver's CPU time while clients write ─► kill all members at once
//!     ─► restore `--latest` into a new cluster and count lost writes ─► compare the speed with `cp`
//! ```

use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result, ensure};
use regent_core::EngineKind;
use regent_core::backup::BackupStatus;
use tokio::time::sleep;

use super::archivers::{Archivers, Repository};
use super::scratch::{ScratchCluster, run_regent};
use super::{BACKUP_TIMEOUT, HEALTH_TIMEOUT, POLL_INTERVAL};
use crate::cluster::Cluster;
use crate::ensure_in_time;
use crate::options::ClusterOptions;
use crate::record::{Outcome, WriteLog};
use crate::verdict::Verdict;
use crate::workload::{Load, Session, TABLE_TIMEOUT, Targets, Workload, prepare_table};

/// The default interval between WAL or binlog uploads.
const UPLOAD_INTERVAL_S: u64 = 5;
/// The age of the newest upload just before the next one starts. Uploads start after 90% of the interval, and 50 ms are
/// subtracted as a margin.
const WORST_CASE_ARCHIVE_AGE: Duration = Duration::from_millis(UPLOAD_INTERVAL_S * 900 - 50);
/// Time limit for a statement that writes one MiB.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the killed members stay down: long enough that none restarts during the run.
const DOWNTIME: Duration = Duration::from_secs(3600);

/// Options of `regent-chaos restore-measure`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    pub cluster: ClusterOptions,
    /// Data size in MiB.
    #[arg(long, default_value_t = 1024)]
    pub mib: u32,
    /// How long clients write.
    #[arg(long, default_value_t = 30)]
    pub seconds: u64,
}

/// Runs the measurement and prints the results.
pub async fn run(options: &Options) -> Result<Verdict> {
    let cluster = options.cluster.builder()?.start().await.context("start the cluster")?;
    let result = measure(&cluster, options).await;
    cluster.finish_scenario(result).await
}

async fn measure(cluster: &Cluster, options: &Options) -> Result<()> {
    cluster.wait_healthy(HEALTH_TIMEOUT).await?;
    let targets = Arc::new(Targets::of(cluster)?);
    prepare_table(&targets, TABLE_TIMEOUT).await?;
    insert_filler_data(&targets, options.mib).await?;
    let repository = Repository::new(cluster, None)?;
    let archivers = Archivers::start(cluster, &repository, UPLOAD_INTERVAL_S)?;
    let config_file = cluster.config_file(cluster.database_members().next().context("a member")?.id)?;
    let (started, deadline) = (Instant::now(), Instant::now() + BACKUP_TIMEOUT * 5);
    while !run_regent(cluster, &config_file, &["restore", "--dry-run", "--latest"]).await?.1.contains("MiB, verified") {
        ensure_in_time!(Instant::now() < deadline, "no backup after {:?}", BACKUP_TIMEOUT * 5);
        sleep(POLL_INTERVAL).await;
    }
    println!("{:.0} s until {} MiB were backed up and verified", started.elapsed().as_secs_f64(), options.mib);

    let started = Instant::now();
    run_regent(cluster, &config_file, &["restore", "--dry-run", "--latest"]).await?;
    println!("{:.2} s to plan a restore", started.elapsed().as_secs_f64());

    wait_archiver_idle(cluster).await?;
    let write_log = Arc::new(WriteLog::create(cluster.base_dir().join("acknowledgements"))?);
    let writers = Workload::start(&targets, &write_log, Load::saturated())?;
    let (cpu_before, bytes_before, started) = (archivers.cpu_time()?, stored_bytes(cluster).await?, Instant::now());
    sleep(Duration::from_secs(options.seconds)).await;
    let cpu_share = (archivers.cpu_time()? - cpu_before).as_secs_f64() / started.elapsed().as_secs_f64();
    println!("{:.2} % of one processor for the archive, at {:.0} writes/s", cpu_share * 100.0, {
        write_log.totals().acked as f64 / started.elapsed().as_secs_f64()
    });
    let upload_rate = stored_bytes(cluster).await?.saturating_sub(bytes_before) as f64 / started.elapsed().as_secs_f64();
    println!("{:.0} KiB/s to the repository: {:.3} % of a 1 Gbit/s link", upload_rate / 1024.0, upload_rate * 8.0 / 1e7);

    wait_until_just_before_next_upload(cluster).await?;
    cluster.kill_all_members(DOWNTIME)?;
    drop(archivers);
    writers.stop().await?;
    let scratch = ScratchCluster::new(cluster, &targets)?;
    let args = repository.args();
    let args: Vec<&str> = args.iter().map(String::as_str).chain(["--latest"]).collect();
    // Flush the dirty pages of the killed members, so that they do not count as restore time.
    rustix::fs::sync();
    let started = Instant::now();
    let output = scratch.restore(&args).await?;
    println!("{:.1} s for the whole restore", started.elapsed().as_secs_f64());
    let elapsed = step_seconds(&output, "downloading the backup").context(output)?;
    let speed = measure_cp_seconds(&scratch.data_dir())? / elapsed;
    println!("{elapsed:.1} s to restore the base backup: {speed:.2} of the speed of `cp`");
    let rows = scratch.read_row_ids().await?;
    let (mut last_acked, mut last_restored) = (0, 0);
    for attempt in write_log.attempts()? {
        let attempt = attempt?;
        if attempt.outcome == Outcome::Acked {
            last_acked = attempt.ended_ns.max(last_acked);
            last_restored = if rows.contains(&attempt.id) { attempt.ended_ns.max(last_restored) } else { last_restored };
        }
    }
    println!("{:.1} s of writes lost with all members at once", Duration::from_nanos(last_acked - last_restored).as_secs_f64());
    Ok(())
}

async fn backup_status(cluster: &Cluster) -> Result<BackupStatus> {
    let (_, body) = cluster.api_get(cluster.primary().await?, "/backups").await?;
    serde_json::from_slice(&body).context("read the backup status")
}

async fn stored_bytes(cluster: &Cluster) -> Result<u64> {
    Ok(backup_status(cluster).await?.stored_bytes)
}

/// Waits until the base backup and the initial load's WAL or binlog are archived, so that they do not count as the writers'
/// traffic.
async fn wait_archiver_idle(cluster: &Cluster) -> Result<()> {
    let (mut last, deadline) = (None, Instant::now() + BACKUP_TIMEOUT);
    loop {
        let status = backup_status(cluster).await?;
        // Tolerate growth below 1 MiB, because even an idle server writes a little.
        let is_stable = last.replace(status.stored_bytes).is_some_and(|last| status.stored_bytes.abs_diff(last) < 1 << 20);
        if is_stable && !status.bases.is_empty() && status.doing.is_empty() {
            return Ok(());
        }
        ensure_in_time!(Instant::now() < deadline, "the repository keeps changing");
        sleep(Duration::from_secs(UPLOAD_INTERVAL_S + 1)).await;
    }
}

/// Waits until just before the next upload, when losing all members loses the most data.
async fn wait_until_just_before_next_upload(cluster: &Cluster) -> Result<()> {
    let (before, deadline) = (backup_status(cluster).await?.stored_ms, Instant::now() + BACKUP_TIMEOUT);
    while backup_status(cluster).await?.stored_ms == before {
        ensure_in_time!(Instant::now() < deadline, "no WAL or binlog was archived for {BACKUP_TIMEOUT:?}");
        sleep(Duration::from_millis(20)).await;
    }
    let stored = Duration::from_millis(backup_status(cluster).await?.stored_ms.context("a recovery target")?);
    let age = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH + stored).unwrap_or_default();
    sleep(WORST_CASE_ARCHIVE_AGE.saturating_sub(age)).await;
    Ok(())
}

/// Inserts `mib` MiB of text that compresses no better than user data.
async fn insert_filler_data(targets: &Targets, mib: u32) -> Result<()> {
    let router = targets.members.first().context("a member")?.router;
    let mut session = Session::open(targets, router, WRITE_TIMEOUT).await?;
    let (chunk, rows) = if targets.engine == EngineKind::Postgres {
        ("md5(random()::text)", "SELECT i FROM generate_series(1, 1000) i".to_owned())
    } else {
        (
            "left(sha2(rand(), 256), 32)",
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1000) SELECT i FROM n".to_owned(),
        )
    };
    let chunks = vec![chunk; 32].join(", ");
    session.execute("CREATE TABLE regent_filler (data text)".to_owned()).await?;
    for _ in 0..mib {
        let insert = format!("INSERT INTO regent_filler SELECT concat({chunks}) FROM ({rows}) many");
        tokio::time::timeout(WRITE_TIMEOUT, session.execute(insert)).await.context("write a MiB")??;
    }
    Ok(())
}

/// Parses a step's duration from a line like "downloading the backup: 34 MiB (1.5 s)".
fn step_seconds(output: &str, step: &str) -> Option<f64> {
    let line = output.lines().rfind(|line| line.starts_with(step) && line.ends_with(" s)"))?;
    line.rsplit_once('(')?.1.strip_suffix(" s)")?.parse().ok()
}

/// The seconds that `cp` needs to copy the same files and sync them to disk.
fn measure_cp_seconds(data: &std::path::Path) -> Result<f64> {
    let copy = data.with_extension("copy");
    rustix::fs::sync();
    let started = Instant::now();
    for (program, args) in
        [("cp", vec!["-a".as_ref(), data.as_os_str(), copy.as_os_str()]), ("sync", vec!["-f".as_ref(), copy.as_os_str()])]
    {
        ensure!(Command::new(program).args(args).status()?.success(), "{program} failed");
    }
    let elapsed = started.elapsed().as_secs_f64();
    std::fs::remove_dir_all(&copy)?;
    Ok(elapsed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_duration_is_parsed_from_progress_output() {
        let output = "downloading the backup: 10 of 34 MiB, 9 MiB/s, about 2 s left\ndownloading the backup: 34 MiB (1.5 s)\n";
        assert_eq!(step_seconds(output, "downloading the backup"), Some(1.5));
    }
}
