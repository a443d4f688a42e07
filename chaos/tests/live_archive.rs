//! The log of real servers on its way into a store, through the loss of a primary and of the process that stores it. The engines' own
//! tools judge where its transactions begin and end.

#[path = "live/common.rs"]
mod common;
#[path = "live/scene.rs"]
mod scene;

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use jiff::Timestamp;
use regent_archive::catalogue::Catalogue;
use regent_archive::{Log, Manifest, Place, Store, StoreSettings, Wish};
use regent_chaos::cluster::{Cluster, Profile, Source};
use regent_chaos::ensure_in_time;
use regent_chaos::record::Record;
use regent_chaos::workload::{FIRST_TABLE, Load, Targets, Workload, prepare_table};
use regent_core::position::{GtidSet, Lsn, MariadbGtids, Position};
use regent_core::{EngineKind, MemberId};
use tokio::time::{Instant, sleep};

const HEALTH: Duration = Duration::from_secs(90);
/// For clients to write in each part.
const WRITES: Duration = Duration::from_secs(2);
/// The log is stored each second here.
const STORED: Duration = Duration::from_secs(30);

/// `regent archive` beside a member; ends with this.
struct Archive(Child);

impl Drop for Archive {
    fn drop(&mut self) {
        let _gone = self.0.kill();
        let _reaped = self.0.wait();
    }
}

fn archive(cluster: &Cluster, id: MemberId) -> Result<Archive> {
    let log = OpenOptions::new().create(true).append(true).open(cluster.base().join(format!("logs/{id}-archive.log")))?;
    let mut command = Command::new(cluster.first_program());
    command.arg("archive").arg("--config").arg(cluster.settings_file(id)?).stdin(Stdio::null()).stderr(log);
    Ok(Archive(command.spawn().context("start `regent archive`")?))
}

/// The catalogue, once the store has everything that the primary held; or anything at all.
async fn stored(place: &Place, held: Option<&Position>) -> Result<Catalogue> {
    let until = Instant::now() + STORED;
    let has = |reaches: &Position, held: &Position| match (reaches, held) {
        (Position::Postgres(reaches), Position::Postgres(held)) => reaches.lsn >= held.lsn,
        (reaches, held) => reaches.contains(held),
    };
    loop {
        let catalogue = place.catalogue().await?;
        if catalogue.line().last().is_some_and(|piece| held.is_none_or(|held| has(&piece.reaches, held))) {
            return Ok(catalogue);
        }
        ensure_in_time!(Instant::now() < until, "{held:?} is not stored after {STORED:?}: {:?}", catalogue.line().last());
        sleep(Duration::from_millis(200)).await;
    }
}

async fn the_log_is_stored(cluster: &Cluster) -> Result<()> {
    let founding = cluster.wait_healthy(HEALTH).await?;
    let store = match std::env::var("REGENT_LIVE_STORE") {
        Ok(store) => StoreSettings {
            store,
            options_file: std::env::var_os("REGENT_LIVE_STORE_OPTIONS").map(PathBuf::from),
            key_file: None,
        },
        Err(_) => {
            std::fs::create_dir(cluster.base().join("store"))?;
            StoreSettings { store: format!("file://{}", cluster.base().join("store").display()), ..StoreSettings::default() }
        }
    };
    let mut archives = BTreeMap::new();
    for member in cluster.databases() {
        let file = cluster.settings_file(member.id)?;
        let mut settings: serde_json::Value = serde_json::from_slice(&std::fs::read(&file)?)?;
        settings["backup"] = serde_json::json!({
            "store": store.store, "options_file": store.options_file, "interval_s": 1, "at": "0 0 1 1 *",
        });
        std::fs::write(&file, settings.to_string())?;
        archives.insert(member.id, archive(cluster, member.id)?);
    }
    let store = Store::open(&store)?;
    let place = Place::open(&store, &founding.name, &founding.cluster_id);
    let catalogue = stored(&place, None).await?;
    let first = &catalogue.line()[0];
    let begins = catalogue.after(first).context("the log begins somewhere")?;

    let targets = Arc::new(Targets::of(cluster)?);
    let record = Arc::new(Record::create(cluster.base().join("ack-record"))?);
    prepare_table(&targets, FIRST_TABLE).await?;
    let workload = Workload::start(&targets, &record, Load::light())?;
    sleep(WRITES).await;
    let middle = Timestamp::now();
    let lost = cluster.primary().await?;
    cluster.kill_member(lost, Duration::from_secs(2))?;
    cluster.wait_served_after(founding.epoch, HEALTH).await?;
    sleep(WRITES).await;
    // The process beside the new primary dies, too.
    let primary = cluster.primary().await?;
    archives.remove(&primary);
    sleep(WRITES / 2).await;
    archives.insert(primary, archive(cluster, primary)?);
    sleep(WRITES / 2).await;
    workload.stop().await?;
    let held = cluster.view_of(cluster.primary().await?).await?;
    let held = held.members.iter().find(|member| Some(member.id) == held.primary).and_then(|member| member.held.clone());
    let held = held.context("a position")?;
    stored(&place, Some(&held)).await?;

    // A copy that held what the log began with: of its files only the position counts here.
    let copy = tempfile::tempdir()?;
    std::fs::write(copy.path().join("data"), "data")?;
    let manifest = Manifest::new(cluster.engine(), begins.clone(), first.complete);
    place.store_base(manifest, copy.path(), &|_| ()).await?;
    let catalogue = place.catalogue().await?;
    ensure!(catalogue.window().len() == 1, "there are gaps: {:?}", catalogue.window());

    let all = fetch(&place, &catalogue, &Wish::Latest, &cluster.base().join("all")).await?;
    ensure!(all.reaches.contains(&held), "the store reaches {}", all.reaches);
    judge(cluster, &begins, &all)?;
    let half = fetch(&place, &catalogue, &Wish::At(middle), &cluster.base().join("half")).await?;
    ensure!(all.reaches.contains(&half.reaches) && !half.reaches.contains(&all.reaches), "{} of {}", half.reaches, all.reaches);
    judge(cluster, &begins, &half)?;
    common::say(&format!("{} writes, {} pieces; {middle}: {}", record.totals().acked, catalogue.line().len(), half.reaches));
    Ok(())
}

async fn fetch(place: &Place, catalogue: &Catalogue, wish: &Wish, into: &Path) -> Result<Log> {
    let plan = catalogue.answer(wish)?;
    Ok(place.fetch_log(&plan, into, &|_| ()).await?)
}

/// The engine's own tool finds exactly the transactions in the files that our reader says.
fn judge(cluster: &Cluster, base: &Position, log: &Log) -> Result<()> {
    match (base, &log.reaches) {
        (Position::Mysql(base), Position::Mysql(reaches)) => {
            let text = tool(cluster, "mysqlbinlog", &log.files, false)?;
            let gtids =
                text.split("GTID_NEXT= '").skip(1).filter_map(|rest| rest.split('\'').next()).filter(|gtid| gtid.contains(':'));
            let found = gtids.map(str::parse::<GtidSet>).collect::<Result<Vec<_>, _>>()?;
            let found = found.iter().fold(base.clone(), |all, one| all.union(one));
            ensure!(found == *reaches, "mysqlbinlog finds {found}, we {reaches}");
        }
        (Position::Mariadb(base), Position::Mariadb(reaches)) => {
            let text = tool(cluster, "mariadb-binlog", &log.files, false)?;
            let gtids = text
                .lines()
                .filter(|line| line.starts_with('#'))
                .filter_map(|line| line.split("\tGTID ").nth(1)?.split(' ').next());
            let found = gtids.map(str::parse::<MariadbGtids>).collect::<Result<Vec<_>, _>>()?;
            let found = found.iter().fold(base.to_string(), |all, one| format!("{all},{one}"));
            let found: MariadbGtids = found.parse()?;
            ensure!(found == *reaches, "mariadb-binlog finds {found}, we {reaches}");
        }
        (Position::Postgres(_), Position::Postgres(reaches)) => {
            let newest = |file: &&PathBuf| file.file_name().is_some_and(|name| name.len() == 24);
            let last = log.files.iter().rfind(newest).context("a segment")?;
            let text = tool(cluster, "pg_waldump", std::slice::from_ref(last), true)?;
            let ends = text.lines().rfind(|line| line.contains("error in WAL record")).context("an end of the log")?;
            // At the end of a page it names the page.
            let same = ends.contains(&reaches.lsn.to_string()) || reaches.lsn.0.is_multiple_of(8192);
            ensure!(same, "pg_waldump: {ends}; we: {}", reaches.lsn);
            ensure!(reaches.lsn > Lsn(0), "nothing was stored");
        }
        _ => bail!("another engine"),
    }
    Ok(())
}

/// A program of the servers' package, with the libraries of its own root file system.
fn tool(cluster: &Cluster, name: &str, files: &[PathBuf], may_fail: bool) -> Result<String> {
    let mut command = match cluster.source() {
        Source::Rootfs(root) => {
            let places = ["usr/bin", "usr/lib/postgresql/17/bin"];
            let program =
                places.iter().map(|place| root.join(place).join(name)).find(|path| path.exists()).context(name.to_owned())?;
            let machine = format!("{}-linux-gnu", std::env::consts::ARCH);
            let loaders = std::fs::read_dir(root.join("usr/lib").join(&machine))?.flatten().map(|entry| entry.path());
            let is_loader = |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("ld-linux"));
            let mut command = Command::new(loaders.into_iter().find(is_loader).context("a loader")?);
            command.arg("--library-path").arg(root.join("usr/lib").join(&machine)).arg(program);
            command
        }
        _ => Command::new(name),
    };
    let ended = command.args(files).output().with_context(|| format!("run {name}"))?;
    let said = String::from_utf8_lossy(&ended.stderr);
    ensure!(ended.status.success() || may_fail, "{name}: {said}");
    Ok(format!("{}\n{said}", String::from_utf8_lossy(&ended.stdout)))
}

#[test]
fn the_log_in_the_store_is_whole_after_a_failover_and_ends_where_it_is_told_to() {
    let cluster = |engine: EngineKind| Cluster::builder(engine).profile(Profile::Default);
    scene::on_each_engine("live archive", cluster, the_log_is_stored);
}
