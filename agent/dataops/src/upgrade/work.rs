//! The two working directories of a major upgrade, next to the data, and the steps that run in them.

use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, ensure};
use regent_core::MemberId;
use regent_engine::{Ancestor, Donor, MajorUpgrade};
use regent_node::config::Config;
use regent_node::server::temporary::TemporaryServer;
use regent_supervisor::protocol::{Ask, Job};
use regent_sys::file::with_suffix;
use regent_sys::fs;

use super::incremental_copy::follow;
use crate::postgres_binaries::Programs;
use crate::server_cache::modest;

/// Small requests.
const SHORT: Duration = Duration::from_secs(60);
/// Whatever goes through all data.
const LONG: Duration = Duration::from_secs(24 * 3600);
/// So many timelines the old data may still get, where an upgrade is called off.
const LEFT_OUT: u32 = 64;
/// Beside the copy of the data: its last round was begun when this file was written, in the start of the machine that it names.
const BEGUN: &str = ".begun";
/// A round that takes no longer is the last one while the server runs.
const SOON: Duration = Duration::from_secs(5);
/// Nobody can write while the last round of all is copied: so long that may take.
const PATIENCE: Duration = Duration::from_secs(300);
/// Beside the data while an upgrade has directories there: others of these names are people's.
const OURS: &str = ".upgrading";

/// In an old data directory: what belongs to the running of a server, and is not people's.
const NOT_PEOPLES: [&str; 9] = [
    "PG_VERSION",
    "backup_label.old",
    "current_logfiles",
    "pg_hba.conf",
    "pg_ident.conf",
    "postmaster.opts",
    "postmaster.pid",
    "standby.signal",
    "tablespace_map.old",
];

/// One upgrade.
pub(super) struct Work<'a> {
    config: Config,
    me: MemberId,
    programs: &'a Programs,
    data: PathBuf,
    /// The copy of the old data.
    old: PathBuf,
    new: PathBuf,
}

// === impl Work ===

impl<'a> Work<'a> {
    pub(super) fn new(config: &Config, me: MemberId, programs: &'a Programs) -> anyhow::Result<Self> {
        let work = Self::go_on(config, me, programs)?;
        // Left by one that was interrupted.
        work.clear()?;
        work.begin()?;
        Ok(work)
    }

    /// Refuses where people have directories of the names that it needs.
    pub(super) fn see_free(&self) -> anyhow::Result<()> {
        let is_ours = with_suffix(&self.data, OURS).exists();
        for path in places(&self.data) {
            ensure!(is_ours || !path.exists(), "{} exists, and was not created by an upgrade: move it away", path.display());
        }
        Ok(())
    }

    /// From now on the directories beside the data are this upgrade's.
    pub(super) fn begin(&self) -> anyhow::Result<()> {
        self.see_free()?;
        let mark = with_suffix(&self.data, OURS);
        fs::write(&mark, "").with_context(|| format!("cannot write {}", mark.display()))
    }

    /// With the copy that an earlier process has begun.
    pub(super) fn go_on(config: &Config, me: MemberId, programs: &'a Programs) -> anyhow::Result<Self> {
        let data = config.database.as_ref().context("a witness has no database")?.data_dir.clone();
        let [old, new] = places(&data);
        Ok(Self { config: modest(config), me, programs, data, old, new })
    }

    pub(super) fn data(&self) -> &Path {
        &self.data
    }

    /// Of the server that runs here.
    pub(super) async fn copy_of_server(&self) -> anyhow::Result<()> {
        self.see_spaces()?;
        let port = self.config.database.as_ref().context("no database")?.port;
        let server = TemporaryServer::open(&self.config, self.me, &self.old, "o").await?;
        let alone = server.engine().alone().context("this engine does not support copies")?;
        let donor = Donor { member: self.me, host: "127.0.0.1".to_owned(), port, bytes: None, keeps_log: true, stream: None };
        println!("copying the data …");
        alone.copy(server.host(), &donor).await?;
        server.host().ask(Ask::Run(Job::SwapIn), SHORT).await?;
        Ok(server.close().await?)
    }

    /// Of a server that is stopped; file systems that can share blocks do.
    pub(super) fn copy_of_files(&self) -> anyhow::Result<()> {
        self.see_spaces()?;
        println!("copying the data …");
        // The server's user may not be able to write to the parent.
        let owner = fs::metadata(fs::pin(&self.data)?)?;
        fs::create_dir_with_mode(&self.old, 0o700)?;
        fs::chown(&self.old, Some(owner.uid()), Some(owner.gid()))?;
        copy(&self.config, &[&self.data.join(".")], &self.old)?;
        let log = self.old.join("pg_wal");
        if log.is_symlink() {
            fs::remove_file(&log)?;
            copy(&self.config, &[&self.data.join("pg_wal/.")], &log)?;
        }
        Ok(())
    }

    /// Of the files of a server that runs: again and again those that were written meanwhile, as long as that takes less and less time. The
    /// copy is worth nothing yet.
    pub(super) fn follow_files(&self) -> anyhow::Result<()> {
        self.see_spaces()?;
        println!("copying the data …");
        let (begun, mut before) = (with_suffix(&self.old, BEGUN), Duration::MAX);
        loop {
            fs::write(&begun, regent_node::boot::number().to_string())
                .with_context(|| format!("cannot write {}", begun.display()))?;
            // By the clock of the volume, as the times of the files are.
            let began = fs::metadata(&begun).and_then(|begun| begun.modified()).context("cannot read the volume's clock")?;
            let took = self.copy_written(Some(began))?;
            if took < SOON || took > before / 2 {
                ensure!(
                    took < PATIENCE,
                    "at the current write rate, writes would be blocked {} s longer than rehearsed: retry under a lighter load",
                    took.as_secs()
                );
                return Ok(());
            }
            before = took;
        }
    }

    /// What is left of it once the server is stopped: now the copy is the data.
    pub(super) fn finish_files(&self) -> anyhow::Result<()> {
        self.see_spaces()?;
        let begun = with_suffix(&self.old, BEGUN);
        // Nothing of the copy was synced: after a power cut its files may be as long as before, and empty.
        let is_whole = fs::read_to_string(&begun).is_ok_and(|text| text == regent_node::boot::number().to_string());
        // What is done with the copy afterwards makes it another one.
        let _gone = fs::remove_file(&begun);
        ensure!(is_whole, "the earlier copy is no longer complete, and a full copy would take too long now: retry");
        println!("copying what has changed …");
        self.copy_written(None).map(drop)
    }

    fn copy_written(&self, began: Option<SystemTime>) -> anyhow::Result<Duration> {
        let begun = Instant::now();
        let copied = follow(&self.data, &self.old, began).with_context(|| format!("cannot copy to {}", self.old.display()))?;
        let took = begun.elapsed();
        println!("{} MiB copied in {} s", copied >> 20, took.as_secs());
        Ok(took)
    }

    /// Links would lead the copy's server to the old data.
    fn see_spaces(&self) -> anyhow::Result<()> {
        let spaces = fs::read_dir(self.data.join("pg_tblspc"))?.count();
        ensure!(spaces == 0, "there are tablespaces, which the copy would share with the old data: dump and load it");
        Ok(())
    }

    /// Waits for the end of what an earlier process has started there.
    pub(super) async fn settle(&self) -> anyhow::Result<()> {
        settle(&self.config, self.me, &self.data).await
    }

    /// From the copy to data of the new version, which were started and looked at. Returns how long it took, but for reading all tables.
    pub(super) async fn upgrade(&self, read_all: bool) -> anyhow::Result<Duration> {
        println!("upgrading the copy …");
        let (begun, mut reading) = (Instant::now(), Duration::ZERO);
        let server = TemporaryServer::open(&self.config, self.me, &self.old, "o").await?;
        server.start().await?;
        let lineage = successor(&server)?.part(LONG).await?;
        let newest = server.engine().status(SHORT).await?.position.timeline();
        server.stop().await?;
        successor(&server)?.unlock(server.host()).await?;
        server.close().await?;
        let mut config = self.config.clone();
        let program = self.programs.new.join("postgres").display().to_string();
        for first in config.supervisor.iter_mut().flat_map(|supervisor| supervisor.command.first_mut()) {
            first.clone_from(&program);
        }
        let server = TemporaryServer::open(&config, self.me, &self.new, "n").await?;
        server.host().ask(Ask::Run(Job::BeginData), SHORT).await?;
        let old = Ancestor { data_dir: self.old.clone(), programs: self.programs.old.clone(), lineage };
        successor(&server)?.inherit(server.host(), &self.programs.new, &old).await.with_context(|| self.reports())?;
        self.bring_peoples_files()?;
        server.start_with_all_settings().await.context("the new version does not start with the present settings")?;
        if let Some(newest) = newest {
            // Whoever remembers the history of a number must not take another one for it.
            let recovery = server.engine().wal_recovery().context("this engine has no timelines")?;
            recovery.pass_timelines(server.host(), newest.saturating_add(LEFT_OUT), SHORT).await?;
        }
        successor(&server)?.look_around(LONG).await?;
        successor(&server)?.restore_carried(&old.lineage, LONG).await?;
        if read_all {
            println!("reading all tables …");
            let begun = Instant::now();
            server.engine().alone().context("this engine cannot verify tables")?.read_all(LONG).await?;
            reading = begun.elapsed();
        }
        server.stop().await?;
        server.host().ask(Ask::Run(Job::EndData), LONG).await?;
        server.close().await?;
        Ok(begun.elapsed().saturating_sub(reading))
    }

    /// What the tool has written about things that it cannot upgrade.
    fn reports(&self) -> String {
        let mut folders = vec![self.new.join("pg_upgrade_output.d")];
        let mut all = String::new();
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(&folder).into_iter().flatten().flatten() {
                let path = entry.path();
                if path.is_dir() {
                    folders.push(path);
                } else if path.extension() == Some(OsStr::new("txt")) {
                    all += &format!(
                        "{}:\n{}\n",
                        entry.file_name().display(),
                        fs::read_to_string(&path).unwrap_or_default().trim_end()
                    );
                } else if path.extension() == Some(OsStr::new("log")) {
                    all.extend(blocked_function(&String::from_utf8_lossy(&fs::read(&path).unwrap_or_default())));
                }
            }
        }
        if all.is_empty() {
            "the new version rejects the data".to_owned()
        } else {
            format!("the new version rejects these:\n{all}")
        }
    }

    /// Settings that lie in the data directory, with the files that they name.
    fn bring_peoples_files(&self) -> anyhow::Result<()> {
        let is_peoples = |name: &str| !NOT_PEOPLES.contains(&name) && !name.starts_with("regent") && !name.starts_with(".regent");
        let mut all = Vec::new();
        for entry in fs::read_dir(&self.old)?.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_setting = name == "postgresql.conf" || name == "postgresql.auto.conf";
            if is_setting || (is_peoples(&name) && !self.new.join(&name).exists()) {
                all.push(entry.path());
            }
        }
        let all: Vec<&Path> = all.iter().map(PathBuf::as_path).collect();
        copy(&self.config, &all, &self.new)
    }

    /// The upgraded data get this name.
    pub(super) fn put(&self, place: &Path) -> anyhow::Result<()> {
        fs::rename(&self.new, place).with_context(|| format!("cannot rename {}", self.new.display()))
    }

    /// Nothing of it is left.
    pub(super) fn clear(&self) -> anyhow::Result<()> {
        clear(&self.data)
    }
}

/// Where it is done: beside the copy of the old data lie the new ones.
fn places(data: &Path) -> [PathBuf; 2] {
    [".older", ".newer"].map(|end| with_suffix(data, end))
}

/// Servers of a process that was killed may still be ending beside `data`.
pub(super) async fn settle(config: &Config, me: MemberId, data: &Path) -> anyhow::Result<()> {
    if !with_suffix(data, OURS).exists() {
        return Ok(());
    }
    for (place, name) in places(data).iter().zip(["o", "n"]) {
        // Where a copy has just begun there was none yet.
        if place.exists() && !with_suffix(place, BEGUN).exists() {
            TemporaryServer::open(config, me, place, name).await?.close().await?;
        }
    }
    Ok(())
}

/// Removes what an upgrade of `data` has left.
pub(super) fn clear(data: &Path) -> anyhow::Result<()> {
    let mark = with_suffix(data, OURS);
    if !mark.exists() {
        return Ok(());
    }
    for path in &places(data) {
        let ends =
            ["", ".new", ".old", ".tmp", ".swap", ".unfinished", ".supervisor.lock", BEGUN].map(|end| with_suffix(path, end));
        for path in ends.iter().filter(|path| path.exists()) {
            let gone = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
            gone.with_context(|| format!("cannot remove {}", path.display()))?;
        }
    }
    fs::remove_file(&mark).with_context(|| format!("cannot remove {}", mark.display()))
}

fn successor(server: &TemporaryServer) -> anyhow::Result<&dyn MajorUpgrade> {
    server.engine().successor().context("this engine needs no upgrade of its data")
}

/// With owners, modes and times.
fn copy(config: &Config, from: &[&Path], to: &Path) -> anyhow::Result<()> {
    if from.is_empty() {
        return Ok(());
    }
    let done = crate::server_user::host_tool(config, "cp")?
        .args(["-a", "--reflink=auto", "--"])
        .args(from)
        .arg(to)
        .output()
        .context("run cp")?;
    ensure!(done.status.success(), "cannot copy to {}: {}", to.display(), String::from_utf8_lossy(&done.stderr).trim());
    Ok(())
}

/// The engine makes every call of an ordinary role's function fail during `pg_upgrade`, with this value in the error.
fn blocked_function(log: &str) -> Option<String> {
    let (name, _) = log.split_once("\"regent blocks ")?.1.split_once('"')?;
    Some(format!(
        "pg_upgrade would run the function {} as a superuser\n\
         hint: review the function, and make a superuser its owner until the upgrade is done\n",
        name.escape_debug()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_people_keep_under_these_names_stays() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let theirs = dir.path().join("data.older");
        fs::create_dir(&theirs).unwrap();
        clear(&data).unwrap();
        assert!(theirs.exists());
        fs::write(with_suffix(&data, OURS), "").unwrap();
        clear(&data).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
