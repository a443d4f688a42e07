//! WAL and binlog archiving on real servers, across the loss of the primary and of the archiver. The engines' own tools verify
//! the transaction boundaries.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use jiff::Timestamp;
use regent_archive::catalogue::Catalogue;
use regent_archive::{BackupHistory, Log, Manifest, RecoveryTarget, Repository, StoreSettings};
use regent_chaos::cluster::{Binaries, Cluster, Profile};
use regent_chaos::ensure_in_time;
use regent_chaos::record::WriteLog;
use regent_chaos::workload::{Load, TABLE_TIMEOUT, Targets, Workload, prepare_table};
use regent_core::position::{GtidSet, Lsn, MariadbGtids, Position};
use regent_core::{EngineKind, MemberId};
use tokio::time::{Instant, sleep};

use crate::{common, scenario};

const HEALTH_TIMEOUT: Duration = Duration::from_secs(90);
/// How long clients write in each phase.
const WRITE_PERIOD: Duration = Duration::from_secs(2);
/// Time for the archive to catch up, given this test's upload interval of one second.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(30);

/// A member's `regent archive` process, killed on drop.
struct Archiver(Child);

impl Drop for Archiver {
    fn drop(&mut self) {
        let _gone = self.0.kill();
        let _reaped = self.0.wait();
    }
}

fn start_archiver(cluster: &Cluster, id: MemberId) -> Result<Archiver> {
    let log = OpenOptions::new().create(true).append(true).open(cluster.base_dir().join(format!("logs/{id}-archive.log")))?;
    let mut command = Command::new(cluster.initial_binary());
    command.arg("archive").arg("--config").arg(cluster.config_file(id)?).stdin(Stdio::null()).stderr(log);
    Ok(Archiver(command.spawn().context("start `regent archive`")?))
}

/// Waits until the archive reaches `position`, or with `None` until it is not empty. Returns the catalog.
async fn wait_archived(history: &BackupHistory, position: Option<&Position>) -> Result<Catalogue> {
    let deadline = Instant::now() + ARCHIVE_TIMEOUT;
    let covers = |end: &Position, position: &Position| match (end, position) {
        (Position::Postgres(end), Position::Postgres(position)) => end.lsn >= position.lsn,
        (end, position) => end.contains(position),
    };
    loop {
        let catalogue = history.catalogue().await?;
        if catalogue.lineage().last().is_some_and(|piece| position.is_none_or(|position| covers(&piece.reaches, position))) {
            return Ok(catalogue);
        }
        ensure_in_time!(
            Instant::now() < deadline,
            "{position:?} is not archived after {ARCHIVE_TIMEOUT:?}: {:?}",
            catalogue.lineage().last()
        );
        sleep(Duration::from_millis(200)).await;
    }
}

async fn check_archiving(cluster: &Cluster) -> Result<()> {
    let initial = cluster.wait_healthy(HEALTH_TIMEOUT).await?;
    let repository = match std::env::var("REGENT_LIVE_STORE") {
        Ok(repository) => StoreSettings {
            store: repository,
            options_file: std::env::var_os("REGENT_LIVE_STORE_OPTIONS").map(PathBuf::from),
            key_file: None,
        },
        Err(_) => {
            std::fs::create_dir(cluster.base_dir().join("store"))?;
            StoreSettings { store: format!("file://{}", cluster.base_dir().join("store").display()), ..StoreSettings::default() }
        }
    };
    let mut archivers = BTreeMap::new();
    for member in cluster.database_members() {
        let file = cluster.config_file(member.id)?;
        let mut settings: serde_json::Value = serde_json::from_slice(&std::fs::read(&file)?)?;
        settings["backup"] = serde_json::json!({
            "store": repository.store, "options_file": repository.options_file, "interval_s": 1, "at": "0 0 1 1 *",
        });
        std::fs::write(&file, settings.to_string())?;
        archivers.insert(member.id, start_archiver(cluster, member.id)?);
    }
    let repository = Repository::open(&repository)?;
    let history = BackupHistory::open(&repository, &initial.name, &initial.cluster_id);
    let catalogue = wait_archived(&history, None).await?;
    let first = &catalogue.lineage()[0];
    let start = catalogue.required_position(first).context("find the archive's start position")?;

    let targets = Arc::new(Targets::of(cluster)?);
    let write_log = Arc::new(WriteLog::create(cluster.base_dir().join("ack-record"))?);
    prepare_table(&targets, TABLE_TIMEOUT).await?;
    let workload = Workload::start(&targets, &write_log, Load::light())?;
    sleep(WRITE_PERIOD).await;
    let middle = Timestamp::now();
    let old_primary = cluster.primary().await?;
    cluster.kill_member(old_primary, Duration::from_secs(2))?;
    cluster.wait_primary_after(initial.epoch, HEALTH_TIMEOUT).await?;
    sleep(WRITE_PERIOD).await;
    // Kill the new primary's archiver too.
    let primary = cluster.primary().await?;
    archivers.remove(&primary);
    sleep(WRITE_PERIOD / 2).await;
    archivers.insert(primary, start_archiver(cluster, primary)?);
    sleep(WRITE_PERIOD / 2).await;
    workload.stop().await?;
    let view = cluster.view_of(cluster.primary().await?).await?;
    let position = view.members.iter().find(|member| Some(member.id) == view.primary).and_then(|member| member.held.clone());
    let position = position.context("a position")?;
    wait_archived(&history, Some(&position)).await?;

    // A fake base backup at the start of the archive. Only its position matters here.
    let copy = tempfile::tempdir()?;
    std::fs::write(copy.path().join("data"), "data")?;
    let manifest = Manifest::new(cluster.engine(), start.clone(), first.complete);
    history.store_base(manifest, copy.path(), &|_| ()).await?;
    let catalogue = history.catalogue().await?;
    ensure!(catalogue.window().len() == 1, "there are gaps: {:?}", catalogue.window());

    let all = fetch_log_until(&history, &catalogue, &RecoveryTarget::Latest, &cluster.base_dir().join("all")).await?;
    ensure!(all.reaches.contains(&position), "the archive ends at {}", all.reaches);
    cross_check(cluster, &start, &all)?;
    let half = fetch_log_until(&history, &catalogue, &RecoveryTarget::At(middle), &cluster.base_dir().join("half")).await?;
    ensure!(all.reaches.contains(&half.reaches) && !half.reaches.contains(&all.reaches), "{} of {}", half.reaches, all.reaches);
    cross_check(cluster, &start, &half)?;
    common::log(&format!(
        "{} writes, {} pieces; {middle}: {}",
        write_log.totals().acked,
        catalogue.lineage().len(),
        half.reaches
    ));
    Ok(())
}

async fn fetch_log_until(history: &BackupHistory, catalogue: &Catalogue, target: &RecoveryTarget, into: &Path) -> Result<Log> {
    let plan = catalogue.plan_restore(target)?;
    Ok(history.fetch_log(&plan, into, &|_| ()).await?)
}

/// Checks that the engine's own tool finds exactly the transactions that Regent's parser reports.
fn cross_check(cluster: &Cluster, base: &Position, log: &Log) -> Result<()> {
    match (base, &log.reaches) {
        (Position::Mysql(base), Position::Mysql(end)) => {
            let text = run_tool(cluster, "mysqlbinlog", &log.files, false)?;
            let gtids =
                text.split("GTID_NEXT= '").skip(1).filter_map(|rest| rest.split('\'').next()).filter(|gtid| gtid.contains(':'));
            let found = gtids.map(str::parse::<GtidSet>).collect::<Result<Vec<_>, _>>()?;
            let found = found.iter().fold(base.clone(), |all, one| all.union(one));
            ensure!(found == *end, "mysqlbinlog finds {found}, Regent finds {end}");
        }
        (Position::Mariadb(base), Position::Mariadb(end)) => {
            let text = run_tool(cluster, "mariadb-binlog", &log.files, false)?;
            let gtids = text
                .lines()
                .filter(|line| line.starts_with('#'))
                .filter_map(|line| line.split("\tGTID ").nth(1)?.split(' ').next());
            let found = gtids.map(str::parse::<MariadbGtids>).collect::<Result<Vec<_>, _>>()?;
            let found = found.iter().fold(base.to_string(), |all, one| format!("{all},{one}"));
            let found: MariadbGtids = found.parse()?;
            ensure!(found == *end, "mariadb-binlog finds {found}, Regent finds {end}");
        }
        (Position::Postgres(_), Position::Postgres(end)) => {
            let is_segment = |file: &&PathBuf| file.file_name().is_some_and(|name| name.len() == 24);
            let last = log.files.iter().rfind(is_segment).context("a segment")?;
            let text = run_tool(cluster, "pg_waldump", std::slice::from_ref(last), true)?;
            let last_line = text.lines().rfind(|line| line.contains("error in WAL record")).context("find the end of the WAL")?;
            // Accept any position at a page boundary, where `pg_waldump` reports the page instead of the LSN.
            let same = last_line.contains(&end.lsn.to_string()) || end.lsn.0.is_multiple_of(8192);
            ensure!(same, "pg_waldump: {last_line}; Regent: {}", end.lsn);
            ensure!(end.lsn > Lsn(0), "no WAL was archived");
        }
        _ => bail!("the positions belong to different engines"),
    }
    Ok(())
}

/// Runs a tool of the server package with the libraries of its root file system.
fn run_tool(cluster: &Cluster, name: &str, files: &[PathBuf], may_fail: bool) -> Result<String> {
    let mut command = match cluster.binaries() {
        Binaries::Rootfs(root) => {
            let dirs = ["usr/bin", "usr/lib/postgresql/17/bin"];
            let program = dirs.iter().map(|dir| root.join(dir).join(name)).find(|path| path.exists()).context(name.to_owned())?;
            let machine = format!("{}-linux-gnu", std::env::consts::ARCH);
            let loaders = std::fs::read_dir(root.join("usr/lib").join(&machine))?.flatten().map(|entry| entry.path());
            let is_loader = |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("ld-linux"));
            let mut command = Command::new(loaders.into_iter().find(is_loader).context("a loader")?);
            command.arg("--library-path").arg(root.join("usr/lib").join(&machine)).arg(program);
            command
        }
        _ => Command::new(name),
    };
    let output = command.args(files).output().with_context(|| format!("run {name}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success() || may_fail, "{name}: {stderr}");
    Ok(format!("{}\n{stderr}", String::from_utf8_lossy(&output.stdout)))
}

#[test]
fn archive_has_no_gap_after_failover_and_fetch_stops_at_target() {
    let cluster = |engine: EngineKind| Cluster::builder(engine).profile(Profile::Default);
    scenario::on_each_engine("live archive", cluster, check_archiving);
}
