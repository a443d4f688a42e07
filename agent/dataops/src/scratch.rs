//! Scratch directories for temporary copies, next to the data or in `backup.scratch`. No copy is kept.

use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use regent_core::Reason;
use regent_node::config::Config;
use regent_node::server::temporary::TemporaryServer;
use regent_supervisor::protocol::{Job, Rpc};
use regent_sys::file::with_suffix;
use regent_sys::fs::{self, File, OpenOptions};
use rustix::fs::{FlockOperation, OFlags, flock};

use crate::free_space::SpaceBudget;

/// Enough to delete a whole database.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Suffix of the scratch directory of a base backup or a dump.
pub(crate) const BACKUP_SUFFIX: &str = ".base";
pub(crate) const PARTIAL_RESTORE_SUFFIX: &str = ".only";
pub(crate) const DRILL_SUFFIX: &str = ".drill";
/// Suffixes of the paths that servers and copy jobs create next to a scratch directory. The empty suffix is the directory itself.
const SIBLING_SUFFIXES: [&str; 8] = ["", ".new", ".old", ".scratch", ".log", ".tmp", ".swap", ".unfinished"];
/// Suffix of the lock file that a supervisor holds while it works on a copy.
const LOCK_SUFFIX: &str = ".supervisor.lock";
/// A copy counts as abandoned only if it is still unlocked after this time: a partial restore runs several temporary servers in
/// turn, and the supervisor's lock is free between them.
const LOCK_RECHECK_DELAY: Duration = Duration::from_secs(2);

/// The scratch directory with this suffix, and the space budget of its volume.
///
/// # Errors
/// `backup.scratch` is missing or inaccessible.
pub(crate) fn locate(config: &Config, suffix: &str) -> anyhow::Result<(PathBuf, SpaceBudget)> {
    let data = &config
        .database
        .as_ref()
        .with_context(|| Reason::WrongMember.tag("a witness has no database: do this on another member"))?
        .data_dir;
    let path = match config.backup.as_ref().and_then(|backup| backup.scratch.as_ref()) {
        None => with_suffix(data, suffix),
        Some(dir) => {
            ensure!(
                dir.is_dir(),
                Reason::ConfigInvalid
                    .tag(format!("backup.scratch: there is no directory {}: create or mount it first", dir.display()))
            );
            // Name the copy after the member, because members may share the directory. Replace slashes, which names may contain.
            dir.join(format!("{}-{}", config.cluster, config.member.name).replace('/', "-") + suffix)
        }
    };
    let budget = SpaceBudget::of(&path, &[data, &config.directory])?;
    Ok((path, budget))
}

/// Removes the leftovers of an earlier run, whatever state they are in.
pub(crate) async fn clear(server: &TemporaryServer, scratch: &Path) -> anyhow::Result<()> {
    ensure!(
        scratch
            .extension()
            .is_some_and(|suffix| suffix == "base" || suffix == "only" || suffix == "drill" || suffix == "restored"),
        "{} is not a backup scratch directory",
        scratch.display()
    );
    for job in [Job::RemoveNew, Job::RemoveScratch] {
        server.host().call_supervisor(Rpc::Run(job), REMOVE_TIMEOUT).await?;
    }
    let data = scratch.to_owned();
    tokio::task::spawn_blocking(move || remove_all(&data)).await?.context("cannot remove an earlier copy")
}

/// Stops all work on a copy, and removes it.
pub(crate) async fn remove(server: TemporaryServer, scratch: &Path, data: &Path) -> anyhow::Result<()> {
    // No clean shutdown is needed, because the copy is discarded.
    for request in [Rpc::CancelJob, Rpc::Kill] {
        let _ended = server.host().call_supervisor(request, REQUEST_TIMEOUT).await;
    }
    clear(&server, scratch).await?;
    server.close().await?;
    remove_siblings(scratch, data);
    Ok(())
}

/// Removes the files that temporary servers leave next to `scratch`, and that tools leave next to `data`.
pub(crate) fn remove_siblings(scratch: &Path, data: &Path) {
    let siblings = [".tmp", ".swap", ".unfinished", LOCK_SUFFIX].map(|suffix| with_suffix(scratch, suffix));
    let others = [".from", ".into"].map(|suffix| with_suffix(&with_suffix(data, suffix), LOCK_SUFFIX));
    for path in siblings.into_iter().chain(others) {
        if let Err(error) = remove_all(&path) {
            tracing::warn!(%error, path = %path.display(), "Cannot remove a temporary backup file; it remains until the next backup");
        }
    }
}

/// Removes the copies left by killed backups, partial restores and drills. Each may be as large as the database, and this member
/// might never run another backup that would remove it. Blocking I/O.
pub(crate) fn clear_leftovers(config: &Config) {
    let Some(database) = &config.database else { return };
    for suffix in [BACKUP_SUFFIX, PARTIAL_RESTORE_SUFFIX, DRILL_SUFFIX] {
        // Check the default location too, because `backup.scratch` may have been set after the killed run.
        let default = with_suffix(&database.data_dir, suffix);
        let configured = locate(config, suffix).ok().map(|(path, _)| path).filter(|path| *path != default);
        for scratch in configured.into_iter().chain([default]) {
            if let Err(error) = clear_leftover(&scratch) {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "Cannot remove the temporary files of an earlier backup; they still use disk space"
                );
            }
        }
    }
}

fn clear_leftover(scratch: &Path) -> anyhow::Result<()> {
    let all = SIBLING_SUFFIXES.map(|suffix| with_suffix(scratch, suffix));
    if !all.iter().any(|path| path.symlink_metadata().is_ok()) {
        return Ok(());
    }
    let path = with_suffix(scratch, LOCK_SUFFIX);
    if try_lock(&path)?.is_none() {
        return Ok(());
    }
    thread::sleep(LOCK_RECHECK_DELAY);
    let Some(_lock) = try_lock(&path)? else { return Ok(()) };
    tracing::info!(path = %scratch.display(), "Removing the temporary files of an interrupted backup");
    all.iter().try_for_each(|path| remove_all(path).with_context(|| format!("cannot remove {}", path.display())))
}

/// Fails while another backup or dump uses this scratch directory. This error is not recorded as a backup failure.
pub(crate) fn check_unused(config: &Config, suffix: &str) -> anyhow::Result<()> {
    let file = locate(config, suffix).ok().and_then(|(copy, _)| fs::open(with_suffix(&copy, LOCK_SUFFIX)).ok());
    let is_used = file.is_some_and(|file| flock(&file, FlockOperation::NonBlockingLockShared).is_err());
    ensure!(!is_used, Reason::OperationPending.tag("a base backup or a dump is running on this member: wait for it to finish"));
    Ok(())
}

/// An exclusive lock for one kind of task on this member. Unlike a supervisor's lock, it is also held while none of the task's
/// temporary servers runs.
pub(crate) struct TaskLock {
    path: PathBuf,
    _lock: File,
}

impl TaskLock {
    pub(crate) fn acquire(config: &Config, suffix: &str) -> anyhow::Result<Option<Self>> {
        let path = with_suffix(&locate(config, suffix)?.0, ".lock");
        // Skip the lock if the parent directory is missing: on a new machine the supervisor must create it, for the server's user.
        if !path.with_file_name("").exists() {
            return Ok(None);
        }
        let lock = try_lock(&path)?.with_context(|| {
            format!("another `regent restore --{}` is running on this member: wait for it to finish", &suffix[1..])
        })?;
        Ok(Some(Self { path, _lock: lock }))
    }
}

impl Drop for TaskLock {
    fn drop(&mut self) {
        let _removed = fs::remove_file(&self.path);
    }
}

/// Returns `None` if another process holds the lock.
fn try_lock(path: &Path) -> anyhow::Result<Option<File>> {
    let mut options = OpenOptions::new();
    // NOFOLLOW keeps a user who can write to this directory from redirecting the open.
    options.write(true).create(true).truncate(false).mode(0o600).custom_flags(OFlags::NOFOLLOW.bits().cast_signed());
    let file = options.open(path).with_context(|| format!("cannot open {}", path.display()))?;
    Ok(flock(&file, FlockOperation::NonBlockingLockExclusive).is_ok().then_some(file))
}

/// Removes a file or a directory tree. Succeeds if it does not exist.
pub(crate) fn remove_all(path: &Path) -> std::io::Result<()> {
    let removed = match path.symlink_metadata() {
        Ok(meta) if meta.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    match removed {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leftovers_are_removed_unless_a_running_backup_locks_them() {
        let dir = tempfile::tempdir().expect("a directory");
        let (data, base) = (dir.path().join("data"), dir.path().join("data.base"));
        for path in [&data, &with_suffix(&base, ".new")] {
            fs::create_dir(path).expect("create the directory");
            fs::write(path.join("table"), "rows").expect("written");
        }
        let held_lock = File::create(with_suffix(&base, LOCK_SUFFIX)).expect("a lock");
        flock(&held_lock, FlockOperation::LockExclusive).expect("locked");
        clear_leftover(&base).expect("skip the locked copy");
        assert!(with_suffix(&base, ".new").exists());
        drop(held_lock);
        clear_leftover(&base).expect("remove the leftovers");
        assert!(!with_suffix(&base, ".new").exists() && data.join("table").exists());
    }
}
