//! Scratch directories for temporary copies, next to the data or in `backup.scratch`. No copy is kept.

use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use regent_core::Reason;
use regent_node::config::Config;
use regent_node::server::temporary::TemporaryServer;
use regent_supervisor::protocol::{Ask, Job};
use regent_sys::file::with_suffix;
use regent_sys::fs::{self, File, OpenOptions};
use rustix::fs::{FlockOperation, OFlags, flock};

use crate::free_space::SpaceBudget;

/// Removing what may be a whole database.
const LONG: Duration = Duration::from_secs(24 * 3600);
const SHORT: Duration = Duration::from_secs(60);

/// Of a base that is being made.
pub(crate) const BASE: &str = ".base";
/// Of a backup out of which one table is taken.
pub(crate) const ONLY: &str = ".only";
/// Of a restore drill.
pub(crate) const DRILL: &str = ".drill";
/// What servers and copies have beside their directory.
const BESIDE: [&str; 8] = ["", ".new", ".old", ".scratch", ".log", ".tmp", ".swap", ".unfinished"];
/// One supervisor has it for as long as a copy is worked on.
const LOCK: &str = ".supervisor.lock";
/// Who takes a table out of a backup starts one server after the other, and has no lock in between.
const BETWEEN: Duration = Duration::from_secs(2);

/// Where a copy of this member's lies, and the room that it has there.
///
/// # Errors
/// The folder that the settings name is missing, or cannot be looked at.
pub(crate) fn place(config: &Config, end: &str) -> anyhow::Result<(PathBuf, SpaceBudget)> {
    let data = &config
        .database
        .as_ref()
        .with_context(|| Reason::WrongMember.tag("a witness has no database: do this on another member"))?
        .data_dir;
    let path = match config.backup.as_ref().and_then(|backup| backup.scratch.as_ref()) {
        None => with_suffix(data, end),
        Some(folder) => {
            ensure!(
                folder.is_dir(),
                Reason::ConfigInvalid
                    .tag(format!("backup.scratch: there is no directory {}: create or mount it first", folder.display()))
            );
            // Members of one machine may share it, and people's names hold any character.
            folder.join(format!("{}-{}", config.cluster, config.member.name).replace('/', "-") + end)
        }
    };
    let room = SpaceBudget::of(&path, &[data, &config.directory])?;
    Ok((path, room))
}

/// Removes what an earlier run left, of which nobody knows how far it came.
pub(crate) async fn clear(server: &TemporaryServer, scratch: &Path) -> anyhow::Result<()> {
    ensure!(
        scratch.extension().is_some_and(|end| end == "base" || end == "only" || end == "drill" || end == "restored"),
        "{} is not a backup scratch directory",
        scratch.display()
    );
    for job in [Job::RemoveNew, Job::RemoveScratch] {
        server.host().ask(Ask::Run(job), LONG).await?;
    }
    let data = scratch.to_owned();
    tokio::task::spawn_blocking(move || remove_all(&data)).await?.context("cannot remove an earlier copy")
}

/// Ends what is being done to a copy, and removes it.
pub(crate) async fn remove(server: TemporaryServer, scratch: &Path, data: &Path) -> anyhow::Result<()> {
    // Whatever it is doing: nobody needs this copy any more.
    for end in [Ask::CancelJob, Ask::Kill] {
        let _ended = server.host().ask(end, SHORT).await;
    }
    clear(&server, scratch).await?;
    server.close().await?;
    sweep(scratch, data);
    Ok(())
}

/// Removes what servers of their own have left beside their directory, and tools beside the member's `data`.
pub(crate) fn sweep(scratch: &Path, data: &Path) {
    let ends = [".tmp", ".swap", ".unfinished", LOCK].map(|end| with_suffix(scratch, end));
    let others = [".from", ".into"].map(|end| with_suffix(&with_suffix(data, end), LOCK));
    for path in ends.into_iter().chain(others) {
        if let Err(error) = remove_all(&path) {
            tracing::warn!(%error, path = %path.display(), "Cannot remove a temporary backup file; it remains until the next backup");
        }
    }
}

/// Removes what runs that were killed have left: each may be as large as the database, and the next run here may never come. One that
/// still runs keeps its own. Blocks.
pub(crate) fn clear_leftovers(config: &Config) {
    let Some(database) = &config.database else { return };
    for end in [BASE, ONLY, DRILL] {
        // The folder may have been named since.
        let own = with_suffix(&database.data_dir, end);
        let named = place(config, end).ok().map(|(path, _)| path).filter(|path| *path != own);
        for scratch in named.into_iter().chain([own]) {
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
    let all = BESIDE.map(|end| with_suffix(scratch, end));
    if !all.iter().any(|path| path.symlink_metadata().is_ok()) {
        return Ok(());
    }
    let path = with_suffix(scratch, LOCK);
    if lock(&path)?.is_none() {
        return Ok(());
    }
    thread::sleep(BETWEEN);
    let Some(_alone) = lock(&path)? else { return Ok(()) };
    tracing::info!(path = %scratch.display(), "Removing the temporary files of an interrupted backup");
    all.iter().try_for_each(|path| remove_all(path).with_context(|| format!("cannot remove {}", path.display())))
}

/// Refuses while another run works on this copy. That is no failure of the backups.
pub(crate) fn check_unused(config: &Config, end: &str) -> anyhow::Result<()> {
    let file = place(config, end).ok().and_then(|(copy, _)| fs::open(with_suffix(&copy, LOCK)).ok());
    let is_used = file.is_some_and(|file| flock(&file, FlockOperation::NonBlockingLockShared).is_err());
    ensure!(!is_used, Reason::OperationPending.tag("a base backup or a dump is running on this member: wait for its end"));
    Ok(())
}

/// The right to run one kind of work on this member. It outlasts the servers of that work, whose own locks leave gaps.
pub(crate) struct Claim {
    path: PathBuf,
    _lock: File,
}

impl Claim {
    pub(crate) fn take(config: &Config, end: &str) -> anyhow::Result<Option<Self>> {
        let path = with_suffix(&place(config, end)?.0, ".lock");
        // On a new machine the supervisor creates that directory, for the server's user.
        if !path.with_file_name("").exists() {
            return Ok(None);
        }
        let lock = lock(&path)?
            .with_context(|| format!("another `regent restore --{}` runs on this member: wait for its end", &end[1..]))?;
        Ok(Some(Self { path, _lock: lock }))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let _removed = fs::remove_file(&self.path);
    }
}

/// `None`: somebody works on that copy.
fn lock(path: &Path) -> anyhow::Result<Option<File>> {
    let mut how = OpenOptions::new();
    // Whoever may write into this folder leads nobody to another file.
    how.write(true).create(true).truncate(false).mode(0o600).custom_flags(OFlags::NOFOLLOW.bits().cast_signed());
    let file = how.open(path).with_context(|| format!("cannot open {}", path.display()))?;
    Ok(flock(&file, FlockOperation::NonBlockingLockExclusive).is_ok().then_some(file))
}

/// A file, or a directory with all that is in it; done, too, where there is none.
pub(crate) fn remove_all(path: &Path) -> std::io::Result<()> {
    let gone = match path.symlink_metadata() {
        Ok(about) if about.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    match gone {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_killed_backup_left_goes_and_one_that_runs_keeps_its_own() {
        let dir = tempfile::tempdir().expect("a directory");
        let (data, base) = (dir.path().join("data"), dir.path().join("data.base"));
        for path in [&data, &with_suffix(&base, ".new")] {
            fs::create_dir(path).expect("made");
            fs::write(path.join("table"), "rows").expect("written");
        }
        let runs = File::create(with_suffix(&base, LOCK)).expect("a lock");
        flock(&runs, FlockOperation::LockExclusive).expect("locked");
        clear_leftover(&base).expect("left alone");
        assert!(with_suffix(&base, ".new").exists());
        drop(runs);
        clear_leftover(&base).expect("removed");
        assert!(!with_suffix(&base, ".new").exists() && data.join("table").exists());
    }
}
