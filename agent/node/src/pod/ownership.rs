//! Transfers the agent directory on a pod's volume between the database user and a dedicated agent user.
//!
//! `chown` requires root. The old owner therefore opens the directory to their shared group, and the new owner moves the contents
//! into a directory of its own.
//!
//! ```text
//!                                         regent-agent             regent-agent.<random>
//!   old owner: share ── group may write     old, full
//!   new owner: take  ── create directory    old, full                new, marker holds this name
//!                    ── swap the names      new, with the marker     old, full      atomic: locks out the old owner's agent
//!                    ── move each entry     new, full                gone
//! ```
//!
//! The consensus state never exists twice, and each step resumes after an interruption. Anything else next to the directory is
//! ignored, because the database container can write there.

use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::OnceLock;

use anyhow::Context as _;
use regent_core::pod_env;
use regent_sys::file::with_suffix;
use regent_sys::fs::{self, OpenOptions, Permissions};
use rustix::fs::{Access, RenameFlags, access};
use rustix::io::Errno;

pub use crate::compat::pod_ownership::*;
use crate::state::exchange;

/// Environment variable with the supervisor's UID. The injection webhook sets it if the agent runs as another user.
pub(crate) const SUPERVISOR_USER: &str = pod_env::SUPERVISOR_USER;

/// Marks an incomplete transfer. It names the sibling directory that holds the remaining entries.
const PENDING_FILE: &str = ".rest";

/// On a volume restored from a snapshot, this file holds the snapshot ID. The source cluster's agent directory is a sibling with
/// that ID as its suffix.
pub const SNAPSHOT_ID_FILE: &str = "copied";

/// Errors which prove that the swap did not happen. NFS, CephFS, CIFS and ZFS before 2.2 cannot swap directories. Other file
/// systems may refuse this user, or be full.
const SWAP_REFUSED_ERRORS: [Errno; 7] =
    [Errno::INVAL, Errno::NOSYS, Errno::OPNOTSUPP, Errno::PERM, Errno::ACCESS, Errno::NOSPC, Errno::DQUOT];

const SHARED_WARNING: &str = "on this volume the database's user keeps access to the agent's directory";

pub(crate) fn has_dedicated_user() -> bool {
    std::env::var_os(SUPERVISOR_USER).is_some()
}

/// Gives the group write access to this user's files below `path`. Skips what this user cannot access.
pub fn share(path: &Path) -> io::Result<()> {
    let metadata = match fs::symlink_metadata(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => return Ok(()),
        metadata => metadata?,
    };
    let group_bits = match metadata.is_dir() {
        true => 0o2070,
        false if metadata.is_file() => 0o060,
        false => return Ok(()),
    };
    if metadata.uid() == own_uid() && metadata.mode() & group_bits != group_bits {
        fs::set_permissions(path, Permissions::from_mode((metadata.mode() | group_bits) & 0o7777))?;
    }
    if !metadata.is_dir() {
        return Ok(());
    }
    match fs::read_dir(path) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        entries => entries?.try_for_each(|entry| share(&entry?.path())),
    }
}

/// Takes ownership of `dir`, after its owner has called [`share`]. Call [`make_private`] afterwards to lock out other users.
///
/// `opt_out` appears only in the error message: it is the value of the `regent.dev/agent-user` annotation that keeps the current
/// owner. With `or_share`, a volume that cannot swap directories causes only a warning, and `dir` stays shared.
///
/// # Errors
/// Nothing changes if `dir` is not fully shared or the volume cannot swap it. After an interruption, call this again.
pub fn take(dir: &Path, opt_out: &str, or_share: bool) -> anyhow::Result<()> {
    let context = || {
        format!(
            "cannot take ownership of {} for the agent (to leave it unchanged, set regent.dev/agent-user: {opt_out})",
            dir.display()
        )
    };
    finish_transfer(dir).with_context(context)?;
    if fs::metadata(dir).with_context(context)?.uid() == own_uid() {
        return Ok(());
    }
    check_access(dir).with_context(context)?;
    if let Err(error) = swap_in_new_dir(dir) {
        if or_share && Errno::from_io_error(&error).is_some_and(|error| SWAP_REFUSED_ERRORS.contains(&error)) {
            eprintln!("regent: {SHARED_WARNING}, and the agent shares {} with it ({error})", dir.display());
            return Ok(());
        }
        return Err(error).context("this volume cannot swap it for a new directory").with_context(context);
    }
    finish_transfer(dir).with_context(context)
}

/// The warning to show if [`take`] left the directory owned by the database user. The check runs only once.
pub fn warning(agent_dir: &Path) -> Option<String> {
    static IS_SHARED: OnceLock<bool> = OnceLock::new();
    let is_shared = IS_SHARED.get_or_init(|| {
        let database_uid = std::env::var(SUPERVISOR_USER).ok().and_then(|user| user.parse::<u32>().ok());
        database_uid.is_some() && fs::metadata(agent_dir).ok().map(|metadata| metadata.uid()) == database_uid
    });
    is_shared.then(|| format!("{SHARED_WARNING}; regent.dev/agent-user: database silences this warning"))
}

/// Atomically swaps `dir` for a new directory that this user owns. A marker file in it names the old directory.
fn swap_in_new_dir(dir: &Path) -> io::Result<()> {
    let name = format!("regent-agent.{:016x}", crate::random::number());
    let new = dir.with_file_name(&name);
    let swap = || fs::rename_with(&new, dir, RenameFlags::EXCHANGE);
    let replaced = create_dir_with_marker(&new, &name).and_then(|()| swap());
    if replaced.is_err() {
        // Not recursive, because a network file system may have swapped the directories despite the error.
        let _marker = fs::remove_file(new.join(PENDING_FILE));
        let _dir = fs::remove_dir(&new);
    }
    replaced
}

/// Creates the new directory, with a synced marker that names where the old contents will be.
fn create_dir_with_marker(new: &Path, name: &str) -> io::Result<()> {
    fs::create_dir_with_mode(new, 0o700)?;
    fs::set_permissions(new, Permissions::from_mode(0o2770))?;
    let mut marker = OpenOptions::new().write(true).create_new(true).open(new.join(PENDING_FILE))?;
    marker.write_all(name.as_bytes())?;
    marker.sync_all()?;
    fs::open(new)?.sync_all()
}

/// Whether a transfer was interrupted. New files in `dir` would then conflict with the remaining entries.
pub(crate) fn is_incomplete(dir: &Path) -> bool {
    dir.join(PENDING_FILE).exists()
}

/// Moves any remaining entries into `dir`.
fn finish_transfer(dir: &Path) -> io::Result<()> {
    let marker = dir.join(PENDING_FILE);
    let name = match exchange::read(&marker) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        name => String::from_utf8_lossy(&name?).into_owned(),
    };
    let old_dir = dir.with_file_name(name);
    match fs::read_dir(&old_dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        entries => {
            for entry in entries?.collect::<io::Result<Vec<_>>>()? {
                fs::rename(entry.path(), dir.join(entry.file_name()))?;
            }
            fs::remove_dir(&old_dir)?;
        }
    }
    fs::open(dir)?.sync_all()?;
    fs::remove_file(marker)
}

/// Removes the source cluster's agent directory from a volume that was restored from a snapshot. The process that set it aside
/// and recreated `dir` could not remove it, because it belongs to the agent's user.
pub fn remove_source_dir(dir: &Path) {
    let Ok(id) = exchange::read(&dir.join(SNAPSHOT_ID_FILE)) else { return };
    let id = String::from_utf8_lossy(&id).into_owned();
    // Validate the ID before using it in a path, because another user wrote it.
    if id.is_empty() || !id.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '-') {
        return;
    }
    let old = with_suffix(dir, &format!(".{id}"));
    if let Err(error) = fs::remove_dir_all(&old)
        && error.kind() != ErrorKind::NotFound
    {
        eprintln!("regent: cannot remove {}, which this cluster does not use: {error}", old.display());
    }
}

/// Makes `dir` private if this user owns it. Kubernetes grants the pod's group access to all files when it mounts the volume.
pub fn make_private(dir: &Path) -> io::Result<()> {
    let metadata = fs::metadata(dir)?;
    if metadata.uid() == own_uid() && metadata.mode() & 0o077 != 0 {
        fs::set_permissions(dir, Permissions::from_mode(metadata.mode() & 0o7700))?;
    }
    Ok(())
}

/// Fails unless this user can read and write everything below `path`.
fn check_access(path: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    if metadata.is_symlink() {
        return Ok(());
    }
    let mut required = Access::READ_OK | Access::WRITE_OK;
    required.set(Access::EXEC_OK, metadata.is_dir());
    access(path, required).map_err(|error| {
        io::Error::new(ErrorKind::PermissionDenied, format!("this user cannot access {}: {error}", path.display()))
    })?;
    // Skip the contents of the directory shared with the archiver, which already writes its files with shared access.
    if metadata.is_dir() && !path.ends_with(exchange::FOLDER) {
        fs::read_dir(path)?.try_for_each(|entry| check_access(&entry?.path()))?;
    }
    Ok(())
}

fn own_uid() -> u32 {
    rustix::process::geteuid().as_raw()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o777
    }

    #[test]
    fn interrupted_ownership_transfer_resumes_and_ignores_other_directories() {
        let volume = tempfile::tempdir().unwrap();
        let at = |name: &str| volume.path().join(name);
        // Both names were exchanged, and some entries have moved.
        fs::create_dir(at("regent-agent")).unwrap();
        fs::write(at("regent-agent/record.json"), "promised").unwrap();
        fs::write(at("regent-agent/.rest"), "regent-agent.7").unwrap();
        for name in ["regent-agent.7/raft", "regent-agent.8/raft"] {
            fs::create_dir_all(at(name)).unwrap();
            fs::write(at(name).join("log"), name).unwrap();
        }
        for _ in 0..2 {
            take(&at("regent-agent"), "database", false).unwrap();
            assert_eq!(fs::read_to_string(at("regent-agent/raft/log")).unwrap(), "regent-agent.7/raft");
            assert!(at("regent-agent/record.json").exists() && !at("regent-agent/.rest").exists());
            assert!(!at("regent-agent.7").exists() && at("regent-agent.8").exists());
            make_private(&at("regent-agent")).unwrap();
            assert_eq!(mode(&at("regent-agent")), 0o700);
        }
    }

    #[test]
    fn source_cluster_directory_is_removed_only_for_a_valid_id() {
        let volume = tempfile::tempdir().unwrap();
        let at = |name: &str| volume.path().join(name);
        for name in ["regent-agent", "regent-agent.0a-1b/raft", "regent-agent.more", "data"] {
            fs::create_dir_all(at(name)).unwrap();
        }
        for (id, remaining) in [("/../data", 4), ("0a-1b", 3), ("0a-1b", 3)] {
            fs::write(at("regent-agent/copied"), id).unwrap();
            remove_source_dir(&at("regent-agent"));
            assert_eq!(fs::read_dir(volume.path()).unwrap().count(), remaining, "{id}");
        }
    }

    #[test]
    fn shared_directory_is_group_writable_until_made_private() {
        let volume = tempfile::tempdir().unwrap();
        let dir = volume.path().join("regent-agent");
        fs::create_dir_with_mode(&dir, 0o700).unwrap();
        fs::write(dir.join("record.json"), "").unwrap();
        fs::set_permissions(dir.join("record.json"), Permissions::from_mode(0o600)).unwrap();
        std::os::unix::fs::symlink("/etc/hostname", dir.join("link")).unwrap();
        share(&dir).unwrap();
        assert_eq!((mode(&dir), mode(&dir.join("record.json"))), (0o770, 0o660));
        make_private(&dir).unwrap();
        assert_eq!((mode(&dir), mode(&dir.join("record.json"))), (0o700, 0o660));
        share(&volume.path().join("none")).unwrap();
    }
}
