//! Checks free disk space for a copy of the data on a running member, whose server and agent must not run out of space.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use regent_core::{EngineKind, Reason};
use regent_supervisor::used_bytes;
use regent_sys::fs;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// 5% of a volume is reserved for a running member, clamped to this range of bytes.
const RESERVE_RANGE: [u64; 2] = [256 << 20, 1 << 30];

/// The space that a copy may use on one volume.
#[derive(Clone, Debug)]
pub(crate) struct SpaceBudget {
    dir: PathBuf,
    /// Bytes that must stay free for the running member.
    reserve: u64,
}

/// Estimates the bytes that a copy takes: the data directory without WAL, binlog and relay log. Blocking I/O.
pub(crate) fn copy_size(data: &Path, engine: EngineKind) -> anyhow::Result<u64> {
    let is_log = |name: &str| match engine {
        EngineKind::Postgres => name == "pg_wal",
        EngineKind::Mysql | EngineKind::Mariadb => name.starts_with("binlog.") || name.starts_with("relay."),
    };
    let mut log = 0;
    let entries = fs::read_dir(data).and_then(Iterator::collect::<std::io::Result<Vec<_>>>);
    for entry in entries.with_context(|| format!("cannot read {}", data.display()))? {
        // The server may delete old logs meanwhile.
        let meta = fs::if_exists(entry.metadata()).with_context(|| format!("cannot inspect {}", entry.path().display()))?;
        log += match meta.filter(|_| entry.file_name().to_str().is_some_and(is_log)) {
            Some(meta) if meta.is_dir() => used_bytes(&entry.path())?,
            Some(meta) => meta.blocks() * 512,
            None => 0,
        };
    }
    Ok(used_bytes(data)?.saturating_sub(log))
}

impl SpaceBudget {
    /// The budget of the volume that will hold `copy`. The running member writes to `live_dirs`.
    pub(crate) fn of(copy: &Path, live_dirs: &[&Path]) -> anyhow::Result<Self> {
        let dir = nearest_directory(copy).to_owned();
        let device = |path: &Path| fs::metadata(nearest_directory(path)).map(|meta| meta.dev());
        let mut is_shared = false;
        for own in live_dirs {
            is_shared |= device(own).with_context(|| format!("cannot inspect {}", own.display()))? == device(&dir)?;
        }
        let (_, size) = volume_space(&dir)?;
        Ok(Self { reserve: if is_shared { (size / 20).clamp(RESERVE_RANGE[0], RESERVE_RANGE[1]) } else { 0 }, dir })
    }

    /// Fails unless `bytes` and the reserve are free.
    pub(crate) fn require(&self, bytes: u64) -> anyhow::Result<()> {
        let (free, needed) = (volume_space(&self.dir)?.0, bytes.saturating_add(self.reserve));
        let note = if self.reserve > 0 {
            format!(", {} of them reserved for the running member", self.reserve >> 20)
        } else {
            String::new()
        };
        let dir = self.dir.display();
        ensure!(
            free >= needed,
            Reason::NotEnoughSpace.tag(format!("{dir} has {} MiB free, and {} MiB are needed{note}", free >> 20, needed >> 20))
        );
        Ok(())
    }

    /// The usable space that remains after a copy of `bytes`.
    pub(crate) fn remaining_after(&self, bytes: u64) -> u64 {
        volume_space(&self.dir).map_or(0, |(free, _)| free.saturating_sub(bytes).saturating_sub(self.reserve))
    }

    /// Runs `work`, and cancels it if it eats into the member's reserve.
    ///
    /// After an error, the caller removes the partial copy.
    pub(crate) async fn guard<T>(&self, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        tokio::select! {
            done = work => done,
            error = self.wait_until_low() => Err(error),
        }
    }

    async fn wait_until_low(&self) -> anyhow::Error {
        loop {
            sleep(POLL_INTERVAL).await;
            let free = match volume_space(&self.dir) {
                Ok((free, _)) => free,
                Err(error) => return error,
            };
            // Abort only below half the reserve. The check before the copy required all of it.
            if free < self.reserve / 2 {
                let (dir, free) = (self.dir.display(), free >> 20);
                return anyhow!(
                    Reason::NotEnoughSpace
                        .tag(format!("copy aborted: {dir} has {free} MiB left, which the running member needs"))
                );
            }
        }
    }
}

fn nearest_directory(path: &Path) -> &Path {
    path.ancestors().find(|path| path.is_dir()).unwrap_or_else(|| Path::new("/"))
}

/// Free and total bytes of a directory's volume.
fn volume_space(dir: &Path) -> anyhow::Result<(u64, u64)> {
    // Fall back to an ancestor: the directory may be a leftover of an interrupted run that has been removed since.
    let dir = nearest_directory(dir);
    let meta = rustix::fs::statvfs(dir).with_context(|| format!("cannot measure {}", dir.display()))?;
    Ok((meta.f_bavail.saturating_mul(meta.f_frsize), meta.f_blocks.saturating_mul(meta.f_frsize)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn copy_is_aborted_when_reserved_disk_space_runs_low() {
        let dir = tempfile::tempdir().expect("a directory");
        let budget = SpaceBudget::of(&dir.path().join("data.base"), &[dir.path()]).expect("measured");
        assert!(budget.reserve >= RESERVE_RANGE[0], "space is reserved on a volume shared with the server");
        assert!(budget.require(u64::MAX).expect_err("not enough space").to_string().contains("reserved for the running member"));
        let full = SpaceBudget { reserve: u64::MAX, ..budget };
        let copied = full.guard(std::future::pending::<anyhow::Result<()>>()).await;
        assert!(copied.expect_err("the copy is aborted").to_string().contains("copy aborted"));
        assert_eq!(
            SpaceBudget::of(&dir.path().join("data"), &[]).expect("measured").reserve,
            0,
            "no reserve without a running server"
        );
    }

    #[test]
    fn free_space_is_known_after_the_leftover_of_an_interrupted_restore_is_removed() -> anyhow::Result<()> {
        let leftover = tempfile::tempdir()?;
        let budget = SpaceBudget::of(leftover.path(), &[])?;
        leftover.close()?;
        budget.require(1)
    }

    #[test]
    fn copy_size_excludes_binlog_and_relay_log() {
        let dir = tempfile::tempdir().expect("a directory");
        for name in ["ibdata1", "binlog.000001", "relay.000001"] {
            std::fs::write(dir.path().join(name), vec![7; 1 << 20]).expect("written");
        }
        let bytes = copy_size(dir.path(), EngineKind::Mysql).expect("measured");
        assert!((1 << 20..2 << 20).contains(&bytes), "{bytes}");
    }
}
