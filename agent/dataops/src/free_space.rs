//! Checks free disk space for a copy on a running member. Its database and agent keep writing, and have priority.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use regent_core::{EngineKind, Reason};
use regent_supervisor::used_bytes;
use regent_sys::fs;
use tokio::time::sleep;

/// Between two looks while something is copied.
const LOOK: Duration = Duration::from_millis(500);
/// A member that runs keeps a twentieth of its volumes free, but no less and no more than this, bytes.
const KEEPS: [u64; 2] = [256 << 20, 1 << 30];

/// Of one volume.
#[derive(Clone, Debug)]
pub(crate) struct SpaceBudget {
    folder: PathBuf,
    /// What stays free for the member that runs there, bytes.
    keeps: u64,
}

/// What a copy of the data takes, bytes: about the same without the log, which stays where it is. Blocks.
///
/// # Errors
/// This user may not look at them.
pub(crate) fn size_of(data: &Path, engine: EngineKind) -> anyhow::Result<u64> {
    let is_log = |name: &str| match engine {
        EngineKind::Postgres => name == "pg_wal",
        EngineKind::Mysql | EngineKind::Mariadb => name.starts_with("binlog.") || name.starts_with("relay."),
    };
    let mut log = 0;
    for entry in fs::read_dir(data).with_context(|| format!("cannot read {}", data.display()))?.flatten() {
        // The server removes old ones meanwhile.
        let about = entry.metadata().ok().filter(|_| entry.file_name().to_str().is_some_and(is_log));
        log += match about {
            Some(about) if about.is_dir() => used_bytes(&entry.path())?,
            Some(about) => about.blocks() * 512,
            None => 0,
        };
    }
    Ok(used_bytes(data)?.saturating_sub(log))
}

// === impl SpaceBudget ===

impl SpaceBudget {
    /// Where `copy` is to lie; `runs`: folders in which the member writes meanwhile.
    ///
    /// # Errors
    /// The volume cannot be looked at.
    pub(crate) fn of(copy: &Path, runs: &[&Path]) -> anyhow::Result<Self> {
        let folder = nearest_directory(copy).to_owned();
        let device = |path: &Path| fs::metadata(path).ok().map(|about| about.dev());
        let is_shared = runs.iter().any(|own| device(own) == device(&folder));
        let (_, size) = measure(&folder)?;
        Ok(Self { keeps: if is_shared { (size / 20).clamp(KEEPS[0], KEEPS[1]) } else { 0 }, folder })
    }

    /// Refuses what does not fit.
    ///
    /// # Errors
    /// How much is free, and how much is needed.
    pub(crate) fn see(&self, bytes: u64) -> anyhow::Result<()> {
        let (free, needed) = (measure(&self.folder)?.0, bytes.saturating_add(self.keeps));
        let beside = if self.keeps > 0 {
            format!(", {} of them reserved for the running member", self.keeps >> 20)
        } else {
            String::new()
        };
        let folder = self.folder.display();
        ensure!(
            free >= needed,
            Reason::NotEnoughSpace.tag(format!(
                "{folder} has {} MiB free, and {} MiB are needed{beside}",
                free >> 20,
                needed >> 20
            ))
        );
        Ok(())
    }

    /// What remains for the copy once it has `bytes`.
    pub(crate) fn spare(&self, bytes: u64) -> u64 {
        measure(&self.folder).map_or(0, |(free, _)| free.saturating_sub(bytes).saturating_sub(self.keeps))
    }

    /// Does `work`, as long as the member has what it keeps.
    ///
    /// # Errors
    /// Those of the work; or it was ended, and whoever has called removes what is there.
    pub(crate) async fn guard<T>(&self, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        tokio::select! {
            done = work => done,
            scarce = self.gets_scarce() => Err(scarce),
        }
    }

    async fn gets_scarce(&self) -> anyhow::Error {
        loop {
            sleep(LOOK).await;
            // Half of it: the beginning has seen to the whole.
            if let Ok((free, _)) = measure(&self.folder)
                && free < self.keeps / 2
            {
                let (folder, free) = (self.folder.display(), free >> 20);
                return anyhow!(
                    Reason::NotEnoughSpace
                        .tag(format!("copy aborted: {folder} has {free} MiB left, which the running member needs"))
                );
            }
        }
    }
}

fn nearest_directory(path: &Path) -> &Path {
    path.ancestors().find(|path| path.is_dir()).unwrap_or_else(|| Path::new("/"))
}

/// What is free on the volume of a folder, and its size, bytes.
fn measure(folder: &Path) -> anyhow::Result<(u64, u64)> {
    // The folder may be the leftover of an interrupted run, which has been removed since.
    let folder = nearest_directory(folder);
    let about = rustix::fs::statvfs(folder).with_context(|| format!("cannot measure {}", folder.display()))?;
    Ok((about.f_bavail.saturating_mul(about.f_frsize), about.f_blocks.saturating_mul(about.f_frsize)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_copy_ends_when_the_database_beside_it_needs_the_room() {
        let dir = tempfile::tempdir().expect("a directory");
        let room = SpaceBudget::of(&dir.path().join("data.base"), &[dir.path()]).expect("measured");
        assert!(room.keeps >= KEEPS[0], "the volume is the same");
        assert!(room.see(u64::MAX).expect_err("too much").to_string().contains("reserved for the running member"));
        let full = SpaceBudget { keeps: u64::MAX, ..room };
        let copied = full.guard(std::future::pending::<anyhow::Result<()>>()).await;
        assert!(copied.expect_err("given up").to_string().contains("copy aborted"));
        assert_eq!(SpaceBudget::of(&dir.path().join("data"), &[]).expect("measured").keeps, 0, "nothing runs");
    }

    #[test]
    fn free_space_is_known_after_the_leftover_of_an_interrupted_restore_is_removed() -> anyhow::Result<()> {
        let leftover = tempfile::tempdir()?;
        let room = SpaceBudget::of(leftover.path(), &[])?;
        leftover.close()?;
        room.see(1)
    }

    #[test]
    fn the_log_is_no_part_of_a_copy() {
        let dir = tempfile::tempdir().expect("a directory");
        for name in ["ibdata1", "binlog.000001", "relay.000001"] {
            std::fs::write(dir.path().join(name), vec![7; 1 << 20]).expect("written");
        }
        let bytes = size_of(dir.path(), EngineKind::Mysql).expect("measured");
        assert!((1 << 20..2 << 20).contains(&bytes), "{bytes}");
    }
}
