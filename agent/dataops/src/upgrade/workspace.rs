//! The two working directories of a major upgrade, next to the data, and the steps that run in them.

use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, ensure};
use regent_core::MemberId;
use regent_engine::{Donor, MajorUpgrade, OldInstallation};
use regent_node::config::Config;
use regent_node::server::temporary::TemporaryServer;
use regent_supervisor::protocol::{Job, Rpc};
use regent_sys::file::with_suffix;
use regent_sys::fs;

use super::incremental_copy::sync_dir;
use super::tablespaces;
use crate::postgres_binaries::BinaryDirs;
use crate::restore::tablespace_mapping::{self, Mapping};
use crate::server_cache::with_small_cache;

const SHORT_TIMEOUT: Duration = Duration::from_secs(60);
/// For operations on the whole database.
const LONG_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// How far the upgraded data's timeline ID is ahead of the old data's. The IDs in between stay free for promotions on the old
/// data, in case the upgrade is cancelled.
const TIMELINE_GAP: u32 = 64;
/// Suffix of a file that holds the boot ID. Its mtime is the start of the last round of the incremental copy.
const ROUND_MARKER: &str = ".begun";
/// A round shorter than this is the last one before the server stops.
const SHORT_ROUND: Duration = Duration::from_secs(5);
/// Limits the expected duration of the final round, during which writes are blocked.
const MAX_FINAL_ROUND: Duration = Duration::from_secs(300);
/// Suffix of the file that shows that an upgrade created the working directories. Without this file, directories with their names
/// belong to the user.
const OWNER_MARKER: &str = ".upgrading";

/// Files in the old data directory that belong to the server, and are not carried over as user files.
const SERVER_FILES: [&str; 9] = [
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

pub(super) struct Workspace<'a> {
    config: Config,
    me: MemberId,
    binaries: &'a BinaryDirs,
    data_dir: PathBuf,
    /// The copy of the old data.
    old_copy_dir: PathBuf,
    upgraded_dir: PathBuf,
}

impl<'a> Workspace<'a> {
    pub(super) fn new(config: &Config, me: MemberId, binaries: &'a BinaryDirs) -> anyhow::Result<Self> {
        let workspace = Self::resume(config, me, binaries)?;
        // Remove leftovers of an interrupted upgrade.
        workspace.clear()?;
        workspace.claim()?;
        Ok(workspace)
    }

    /// Fails if the user has directories with the names that the upgrade needs.
    pub(super) fn check_dirs_free(&self) -> anyhow::Result<()> {
        let is_ours = with_suffix(&self.data_dir, OWNER_MARKER).exists();
        for path in work_dirs(&self.data_dir) {
            ensure!(is_ours || !path.exists(), "{} exists, and was not created by an upgrade: move it away", path.display());
        }
        Ok(())
    }

    /// Marks the working directories as this upgrade's.
    pub(super) fn claim(&self) -> anyhow::Result<()> {
        self.check_dirs_free()?;
        let mark = with_suffix(&self.data_dir, OWNER_MARKER);
        fs::write(&mark, "").with_context(|| format!("cannot write {}", mark.display()))
    }

    /// Opens the workspace without clearing it, so that a copy started by an earlier process is kept.
    pub(super) fn resume(config: &Config, me: MemberId, binaries: &'a BinaryDirs) -> anyhow::Result<Self> {
        let data = config.database.as_ref().context("a witness has no database")?.data_dir.clone();
        let [old, new] = work_dirs(&data);
        Ok(Self { config: with_small_cache(config), me, binaries, data_dir: data, old_copy_dir: old, upgraded_dir: new })
    }

    pub(super) fn data(&self) -> &Path {
        &self.data_dir
    }

    pub(super) async fn copy_running_server(&self) -> anyhow::Result<()> {
        let port = self.config.database.as_ref().context("no database")?.port;
        let server = TemporaryServer::open(&self.config, self.me, &self.old_copy_dir, "o").await?;
        let ops = server.engine().temporary_server_ops().context("this engine does not support copies")?;
        let donor = Donor { member: self.me, host: "127.0.0.1".to_owned(), port, bytes: None, keeps_log: true, stream: None };
        println!("copying the data …");
        ops.copy_for_backup(server.host(), &donor).await?;
        server.host().call_supervisor(Rpc::Run(Job::SwapIn), SHORT_TIMEOUT).await?;
        Ok(server.close().await?)
    }

    /// Copies the stopped server's data directory, with reflinks where coreutils 9 and the file system support them.
    fn copy_stopped_server(&self) -> anyhow::Result<()> {
        println!("copying the data …");
        // Create the directory here, because `cp` runs as the server's user, who may not be able to write to the parent.
        create_dir_like(&self.old_copy_dir, &self.data_dir)?;
        copy(&self.config, &[&self.data_dir.join(".")], &self.old_copy_dir)?;
        let log = self.old_copy_dir.join("pg_wal");
        if log.is_symlink() {
            fs::remove_file(&log)?;
            copy(&self.config, &[&self.data_dir.join("pg_wal/.")], &log)?;
        }
        tablespaces::copy_inside(&self.config, &self.data_dir, &self.old_copy_dir).context("cannot copy a tablespace")
    }

    /// Copies a running server's changed files in rounds, while the rounds keep getting shorter. The copy is still inconsistent.
    pub(super) fn precopy(&self) -> anyhow::Result<()> {
        println!("copying the data …");
        let (marker, mut previous) = (with_suffix(&self.old_copy_dir, ROUND_MARKER), Duration::MAX);
        loop {
            fs::write(&marker, regent_node::boot::id().to_string())
                .with_context(|| format!("cannot write {}", marker.display()))?;
            // Use the volume's clock, which also stamps the files.
            let round_start =
                fs::metadata(&marker).and_then(|marker| marker.modified()).context("cannot read the volume's clock")?;
            let took = self.copy_changes(Some(round_start))?;
            if took < SHORT_ROUND || took > previous / 2 {
                ensure!(
                    took < MAX_FINAL_ROUND,
                    "at the current write rate, writes would be blocked {} s longer than rehearsed: retry under a lighter load",
                    took.as_secs()
                );
                return Ok(());
            }
            previous = took;
        }
    }

    /// Copies the remaining changes after the server has stopped, which makes the copy consistent.
    pub(super) fn finish_copy(&self) -> anyhow::Result<()> {
        tablespaces::require_none(&self.data_dir)?;
        let marker = with_suffix(&self.old_copy_dir, ROUND_MARKER);
        // Reject a copy from before a reboot: it was never fsynced, so its files may have the right size but no contents.
        let is_same_boot = fs::read_to_string(&marker).is_ok_and(|text| text == regent_node::boot::id().to_string());
        // Remove the marker, because the next steps modify the copy and it must not be reused.
        let _gone = fs::remove_file(&marker);
        ensure!(is_same_boot, "the earlier copy is no longer complete, and a full copy would take too long now: retry");
        println!("copying what has changed …");
        self.copy_changes(None).map(drop)
    }

    fn copy_changes(&self, round_start: Option<SystemTime>) -> anyhow::Result<Duration> {
        let started = Instant::now();
        let copied = sync_dir(&self.data_dir, &self.old_copy_dir, round_start)
            .with_context(|| format!("cannot copy to {}", self.old_copy_dir.display()))?;
        let took = started.elapsed();
        println!("{} MiB copied in {} s", copied >> 20, took.as_secs());
        Ok(took)
    }

    /// Waits until the temporary servers of an earlier process have exited.
    pub(super) async fn await_stale_servers(&self) -> anyhow::Result<()> {
        await_stale_servers(&self.config, self.me, &self.data_dir).await
    }

    /// Upgrades the copy, then starts and checks the result. Returns the duration, excluding the read of all tables.
    pub(super) async fn upgrade(&self, read_all: bool) -> anyhow::Result<Duration> {
        println!("upgrading the copy …");
        let (started, mut reading) = (Instant::now(), Duration::ZERO);
        let server = TemporaryServer::open(&self.config, self.me, &self.old_copy_dir, "o").await?;
        server.start().await?;
        let lineage = upgrader(&server)?.prepare_old_cluster(LONG_TIMEOUT).await?;
        let old_timeline = server.engine().status(SHORT_TIMEOUT).await?.position.timeline();
        server.stop().await?;
        upgrader(&server)?.allow_trust_auth(server.host()).await?;
        server.close().await?;
        tablespaces::link_for_pg_upgrade(&self.old_copy_dir)?;
        let mut config = self.config.clone();
        let binary = self.binaries.new.join("postgres").display().to_string();
        for first in config.supervisor.iter_mut().flat_map(|supervisor| supervisor.command.first_mut()) {
            first.clone_from(&binary);
        }
        let server = TemporaryServer::open(&config, self.me, &self.upgraded_dir, "n").await?;
        server.host().call_supervisor(Rpc::Run(Job::BeginData), SHORT_TIMEOUT).await?;
        let old = OldInstallation { data_dir: self.old_copy_dir.clone(), programs: self.binaries.old.clone(), lineage };
        upgrader(&server)?
            .run_pg_upgrade(server.host(), &self.binaries.new, &old)
            .await
            .with_context(|| self.pg_upgrade_reports())?;
        self.copy_user_files()?;
        tablespaces::move_into(&self.upgraded_dir, &self.old_copy_dir)?;
        server.start_with_all_settings().await.context("the new version does not start with the present settings")?;
        if let Some(old_timeline) = old_timeline {
            // Skip ahead, so that the upgraded data never reuses a timeline ID of the old data.
            let recovery = server.engine().wal_recovery().context("this engine has no timelines")?;
            recovery.skip_timeline_ids(server.host(), old_timeline.saturating_add(TIMELINE_GAP), SHORT_TIMEOUT).await?;
        }
        upgrader(&server)?.finish_upgrade(LONG_TIMEOUT).await?;
        upgrader(&server)?.restore_carried(&old.lineage, LONG_TIMEOUT).await?;
        if read_all {
            println!("reading all tables …");
            let started = Instant::now();
            server
                .engine()
                .temporary_server_ops()
                .context("this engine cannot verify tables")?
                .scan_all_tables(LONG_TIMEOUT)
                .await?;
            reading = started.elapsed();
        }
        server.stop().await?;
        server.host().call_supervisor(Rpc::Run(Job::EndData), LONG_TIMEOUT).await?;
        server.close().await?;
        Ok(started.elapsed().saturating_sub(reading))
    }

    /// `pg_upgrade`'s reports on objects that it cannot upgrade.
    fn pg_upgrade_reports(&self) -> String {
        let mut dirs = vec![self.upgraded_dir.join("pg_upgrade_output.d")];
        let mut all = String::new();
        while let Some(dir) = dirs.pop() {
            for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
                let path = entry.path();
                if path.is_dir() {
                    dirs.push(path);
                } else if path.extension() == Some(OsStr::new("txt")) {
                    all += &format!(
                        "{}:\n{}\n",
                        entry.file_name().display(),
                        fs::read_to_string(&path).unwrap_or_default().trim_end()
                    );
                } else if path.extension() == Some(OsStr::new("log")) {
                    all.extend(explain_blocked_function(&String::from_utf8_lossy(&fs::read(&path).unwrap_or_default())));
                }
            }
        }
        if all.is_empty() {
            "the new version rejects the data".to_owned()
        } else {
            format!("the new version rejects these:\n{all}")
        }
    }

    /// Copies the configuration files in the data directory, and the user's files that they may refer to.
    fn copy_user_files(&self) -> anyhow::Result<()> {
        let is_user_file =
            |name: &str| !SERVER_FILES.contains(&name) && !name.starts_with("regent") && !name.starts_with(".regent");
        let mut all = Vec::new();
        for entry in fs::read_dir(&self.old_copy_dir)?.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_setting = name == "postgresql.conf" || name == "postgresql.auto.conf";
            if is_setting || (is_user_file(&name) && !self.upgraded_dir.join(&name).exists()) {
                all.push(entry.path());
            }
        }
        let all: Vec<&Path> = all.iter().map(PathBuf::as_path).collect();
        copy(&self.config, &all, &self.upgraded_dir)
    }

    /// Copies and upgrades a stopped server's data. Returns a note on each tablespace's new location.
    pub(super) async fn upgrade_stopped_server(&self, mappings: &[Mapping]) -> anyhow::Result<Vec<String>> {
        tablespace_mapping::check(mappings)?;
        self.copy_stopped_server()?;
        tablespace_mapping::check_old_locations(&self.old_copy_dir, mappings)?;
        self.upgrade(false).await?;
        tablespace_mapping::apply(&self.config, &self.upgraded_dir, mappings)
    }

    pub(super) fn move_result_to(&self, path: &Path) -> anyhow::Result<()> {
        fs::rename(&self.upgraded_dir, path).with_context(|| format!("cannot rename {}", self.upgraded_dir.display()))
    }

    pub(super) fn clear(&self) -> anyhow::Result<()> {
        clear(&self.data_dir)
    }
}

/// The directories for the copy of the old data and for the upgraded data.
fn work_dirs(data: &Path) -> [PathBuf; 2] {
    [".older", ".newer"].map(|suffix| with_suffix(data, suffix))
}

/// Waits for the temporary servers of a killed process, which may still be shutting down.
pub(super) async fn await_stale_servers(config: &Config, me: MemberId, data: &Path) -> anyhow::Result<()> {
    if !with_suffix(data, OWNER_MARKER).exists() {
        return Ok(());
    }
    for (dir, name) in work_dirs(data).iter().zip(["o", "n"]) {
        // Skip a directory that is still being copied, because no server has run on it.
        if dir.exists() && !with_suffix(dir, ROUND_MARKER).exists() {
            TemporaryServer::open(config, me, dir, name).await?.close().await?;
        }
    }
    Ok(())
}

/// Removes what an upgrade of `data` has left.
pub(super) fn clear(data: &Path) -> anyhow::Result<()> {
    let mark = with_suffix(data, OWNER_MARKER);
    if !mark.exists() {
        return Ok(());
    }
    for path in &work_dirs(data) {
        let paths = ["", ".new", ".old", ".tmp", ".swap", ".unfinished", ".supervisor.lock", ROUND_MARKER]
            .map(|suffix| with_suffix(path, suffix));
        for path in paths.iter().filter(|path| path.exists()) {
            let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
            removed.with_context(|| format!("cannot remove {}", path.display()))?;
        }
    }
    fs::remove_file(&mark).with_context(|| format!("cannot remove {}", mark.display()))
}

fn upgrader(server: &TemporaryServer) -> anyhow::Result<&dyn MajorUpgrade> {
    server.engine().major_upgrade().context("this engine needs no upgrade of its data")
}

/// Creates a private directory with the owner of `model`.
pub(super) fn create_dir_like(dir: &Path, model: &Path) -> std::io::Result<()> {
    let owner = fs::metadata(fs::pin(model)?)?;
    fs::create_dir_with_mode(dir, 0o700)?;
    fs::lchown(dir, Some(owner.uid()), Some(owner.gid()))
}

/// Copies with `cp` as the server's user. Preserves owners, modes and times.
pub(super) fn copy(config: &Config, from: &[&Path], to: &Path) -> anyhow::Result<()> {
    if from.is_empty() {
        return Ok(());
    }
    let output =
        crate::server_user::host_tool(config, "cp")?.args(["-a", "--"]).args(from).arg(to).output().context("cannot run cp")?;
    ensure!(output.status.success(), "cannot copy to {}: {}", to.display(), String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

/// Explains a blocked function found in `pg_upgrade`'s log. During the upgrade, Regent blocks non-superusers' functions.
fn explain_blocked_function(log: &str) -> Option<String> {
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
    fn cleanup_spares_user_directories_with_the_same_names() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let user_dir = dir.path().join("data.older");
        fs::create_dir(&user_dir).unwrap();
        clear(&data).unwrap();
        assert!(user_dir.exists());
        fs::write(with_suffix(&data, OWNER_MARKER), "").unwrap();
        clear(&data).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
