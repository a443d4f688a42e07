//! Each running test cluster owns a numbered slot, which determines its ports, names and addresses. A file lock reserves the slot
//! until the process exits.
//!
//! The lock file lists the run's resources. If it is unlocked but not empty, its run was killed, and the next owner cleans up
//! first.

use std::fs::{self, File, OpenOptions};
use std::io::{Read as _, Seek as _, SeekFrom, Write as _};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

use super::cleanup;
use super::layout::{BASE_PORT, Layout, MEMBERS_MAX, Ports};

/// Maximum number of clusters that can run at once.
const SLOTS: u16 = 40;

/// A slot that this process owns.
#[derive(Debug)]
pub(crate) struct Slot {
    pub(crate) number: u16,
    pub(crate) first_port: u16,
    /// The cluster's directory, which does not exist yet.
    pub(crate) base_dir: PathBuf,
    lock_file: File,
}

/// The resources of a run, recorded for cleanup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Resources {
    /// `NAME=value` in the environment of every process of the run. Cleanup finds the processes by it.
    #[serde(rename = "mark")]
    pub(crate) env_marker: String,
    /// The directory of the run.
    pub(crate) base: PathBuf,
    /// Network namespaces.
    pub(crate) namespaces: Vec<String>,
    /// Network links in the root namespace.
    pub(crate) links: Vec<String>,
}

impl Slot {
    /// Takes the first free slot, and removes what a killed run left in it. The cluster's directory will be in `parent`. All
    /// clusters of a user must use the same `lock_dir`, even if `parent` differs, because ports and bridge names are
    /// machine-wide.
    pub(crate) fn acquire(lock_dir: &Path, parent: &Path) -> Result<Self> {
        ensure_owned_dir(lock_dir)?;
        ensure_owned_dir(parent)?;
        let base_port = match std::env::var("REGENT_CHAOS_PORT") {
            Ok(text) => text.parse().with_context(|| format!("read REGENT_CHAOS_PORT '{text}' as a port"))?,
            Err(_) => BASE_PORT,
        };
        if base_port > 29_000 {
            bail!("REGENT_CHAOS_PORT {base_port} is too high: the slots above it would reach the ports of outgoing connections");
        }
        for number in 0..SLOTS {
            let file = OpenOptions::new()
                .create(true)
                .truncate(false)
                .read(true)
                .write(true)
                .open(lock_dir.join(format!("slot-{number}")))
                .context("open a slot")?;
            if file.try_lock().is_err() {
                continue;
            }
            let base_dir = parent.join(number.to_string());
            let mut slot = Self { number, first_port: Layout::first_port(base_port, number), base_dir, lock_file: file };
            if let Some(leftovers) = slot.read_resources()? {
                tracing::info!(slot = number, "cleaning up after a run that was killed");
                cleanup::remove(&leftovers)?;
                slot.write_resources(None)?;
            }
            if slot.ports_are_free() && !slot.base_dir.exists() {
                return Ok(slot);
            }
        }
        bail!("no free slot among {SLOTS} in {}: end other clusters, or set REGENT_CHAOS_PORT", lock_dir.display())
    }

    /// Records the resources that the run is about to create. `None` clears the record.
    pub(crate) fn write_resources(&mut self, resources: Option<&Resources>) -> Result<()> {
        let text = resources.map(serde_json::to_vec).transpose()?.unwrap_or_default();
        self.lock_file.set_len(0).context("empty the slot's resource list")?;
        self.lock_file.seek(SeekFrom::Start(0)).context("rewind the slot's resource list")?;
        self.lock_file.write_all(&text).context("write the slot's resource list")
    }

    fn read_resources(&mut self) -> Result<Option<Resources>> {
        let mut text = String::new();
        self.lock_file.read_to_string(&mut text).context("read the slot's resource list")?;
        // Treat invalid JSON as empty: a run that was killed while writing this file had not created anything yet.
        Ok(serde_json::from_str(&text).ok())
    }

    fn ports_are_free(&self) -> bool {
        let members = u16::try_from(MEMBERS_MAX).expect("few members");
        (0..members).all(|index| {
            let p = Ports::for_member(self.first_port, index);
            [p.peer, p.api, p.read_write, p.read_only, p.database, p.admin]
                .iter()
                .all(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok())
        })
    }
}

/// The parent directory of slots and clusters. It is short, because a Unix socket path has at most 107 bytes. Root avoids
/// `XDG_RUNTIME_DIR`, which its servers cannot access because they run as another user.
#[must_use]
pub fn runtime_dir() -> PathBuf {
    let user = rustix::process::getuid();
    match std::env::var_os("XDG_RUNTIME_DIR") {
        Some(dir) if !user.is_root() => PathBuf::from(dir).join("regent"),
        _ => PathBuf::from(format!("/tmp/regent-{}", user.as_raw())),
    }
}

/// Creates the directory, or checks that the current user owns it.
fn ensure_owned_dir(dir: &Path) -> Result<()> {
    match fs::DirBuilder::new().mode(0o755).create(dir) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {
            let metadata = fs::symlink_metadata(dir).with_context(|| format!("inspect {}", dir.display()))?;
            if !metadata.is_dir() || metadata.uid() != rustix::process::getuid().as_raw() {
                bail!("{} is not a directory of this user: remove it", dir.display());
            }
            Ok(())
        }
        Err(error) => Err(error).with_context(|| format!("make {}", dir.display())),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Mutex, PoisonError};

    use super::*;

    /// Ports are machine-wide, so two tests must not probe them at once.
    static PORTS_LOCK: Mutex<()> = Mutex::new(());

    #[test]
    fn two_runs_never_share_a_slot() {
        let _guard = PORTS_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let dir = tempfile::tempdir().expect("directory");
        let first = Slot::acquire(dir.path(), dir.path()).expect("first");
        let second = Slot::acquire(dir.path(), dir.path()).expect("second");
        assert_ne!(first.number, second.number);
        assert_ne!(first.first_port, second.first_port);
    }

    #[test]
    fn next_run_cleans_up_after_a_killed_run() {
        let _guard = PORTS_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let dir = tempfile::tempdir().expect("directory");
        let mut slot = Slot::acquire(dir.path(), dir.path()).expect("slot");
        let (number, base) = (slot.number, slot.base_dir.clone());
        let marker = "REGENT_CHAOS_MARK=left-by-a-test".to_owned();
        slot.write_resources(Some(&Resources { env_marker: marker, base: base.clone(), ..Resources::default() }))
            .expect("record resources");
        fs::create_dir_all(base.join("m1/db")).expect("files");
        let (name, value) = ("REGENT_CHAOS_MARK", "left-by-a-test");
        let mut orphan = std::process::Command::new("sleep").arg("600").env(name, value).spawn().expect("orphan");
        drop(slot); // releases the lock but leaves the record, like SIGKILL

        // Retry, because a process forked by another test may hold the lock briefly, or a port of the slot may be in use.
        let mut next = Slot::acquire(dir.path(), dir.path()).expect("next");
        for _ in 0..100 {
            if next.number == number {
                break;
            }
            drop(next);
            std::thread::sleep(std::time::Duration::from_millis(100));
            next = Slot::acquire(dir.path(), dir.path()).expect("next");
        }
        if next.number != number {
            let _ = orphan.kill();
        }
        let status = orphan.wait().expect("wait");
        assert_eq!(next.number, number);
        assert!(!base.exists());
        assert!(!status.success(), "{status}");
    }
}
