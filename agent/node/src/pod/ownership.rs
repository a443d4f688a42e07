//! Transfers the agent directory on a pod's volume between the database user and a dedicated agent user.
//!
//! `chown` requires root. The old owner therefore opens the directory to their shared group, and the new owner moves the contents
//! into a directory of its own.
//!
//! ```text
//!                                         regent-agent             regent-agent.<random>
//!   old owner: share ── group may write     old, full
//!   new owner: take  ── create directory    old, full                new, with the name of this one
//!                    ── swap the names      new, names the other     old, full      atomic: locks out the old owner's agent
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

use crate::state::exchange;

/// The user of the supervisor beside this agent, where it is another one's; the injection webhook says it.
pub(crate) const SUPERVISOR: &str = pod_env::SUPERVISOR_USER;

/// In a folder that is not whole yet: the name of the one beside it that has the rest.
const REST: &str = ".rest";

/// In a folder that was made anew on a copy of a volume: the snapshot that gave it. The folder of the other cluster's agent lies beside it, by
/// that name.
pub const COPIED: &str = "copied";

/// Said of a change of owner that has surely not been made. NFS, CephFS, CIFS and ZFS before 2.2 never exchange two folders; others do not for
/// this user, or while they are full.
const REFUSALS: [Errno; 7] =
    [Errno::INVAL, Errno::NOSYS, Errno::OPNOTSUPP, Errno::PERM, Errno::ACCESS, Errno::NOSPC, Errno::DQUOT];

/// For people.
const OPEN: &str = "on this volume the database's user keeps access to the agent's directory";

/// Whether the agent of this pod has a user of its own.
pub(crate) fn is_of_its_own() -> bool {
    std::env::var_os(SUPERVISOR).is_some()
}

/// Lets the group change whatever below `path` is this user's. What another user has closed is left alone.
///
/// # Errors
/// Something changes meanwhile.
pub fn share(path: &Path) -> io::Result<()> {
    let about = match fs::symlink_metadata(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => return Ok(()),
        about => about?,
    };
    let opened = match about.is_dir() {
        true => 0o2070,
        false if about.is_file() => 0o060,
        false => return Ok(()),
    };
    if about.uid() == user() && about.mode() & opened != opened {
        fs::set_permissions(path, Permissions::from_mode((about.mode() | opened) & 0o7777))?;
    }
    if !about.is_dir() {
        return Ok(());
    }
    match fs::read_dir(path) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        entries => entries?.try_for_each(|entry| share(&entry?.path())),
    }
}

/// Makes `folder`, which its owner has shared, this user's own; [`close`] keeps the others out. `before`: with which value of the annotation it
/// stays as it is. `or_group`: nobody has asked for the change, so where the volume refuses it the agent shares the folder with its owner.
///
/// # Errors
/// Its owner has not opened all of it, or the volume cannot do that; nothing is changed then. Or a step was interrupted: repeat it.
pub fn take(folder: &Path, before: &str, or_group: bool) -> anyhow::Result<()> {
    let cannot = || {
        format!(
            "cannot take ownership of {} for the agent (to leave it unchanged, set regent.dev/agent-user: {before})",
            folder.display()
        )
    };
    complete(folder).with_context(cannot)?;
    if fs::metadata(folder).with_context(cannot)?.uid() == user() {
        return Ok(());
    }
    see_open(folder).with_context(cannot)?;
    if let Err(error) = replace(folder) {
        if or_group && Errno::from_io_error(&error).is_some_and(|error| REFUSALS.contains(&error)) {
            eprintln!("regent: {OPEN}, and the agent shares {} with it ({error})", folder.display());
            return Ok(());
        }
        return Err(error).context("this volume cannot swap it for a new directory").with_context(cannot);
    }
    complete(folder).with_context(cannot)
}

/// What people should know where [`take`] has left the folder to the database's user. The volume is asked once.
pub fn warning(home: &Path) -> Option<String> {
    static IS_OPEN: OnceLock<bool> = OnceLock::new();
    let is_open = IS_OPEN.get_or_init(|| {
        let database = std::env::var(SUPERVISOR).ok().and_then(|user| user.parse::<u32>().ok());
        database.is_some() && fs::metadata(home).ok().map(|about| about.uid()) == database
    });
    is_open.then(|| format!("{OPEN}; regent.dev/agent-user: database silences this warning"))
}

/// Has a new folder of this user's, which names the old one, stand in the place of `folder`.
fn replace(folder: &Path) -> io::Result<()> {
    let name = format!("regent-agent.{:016x}", crate::random::number());
    let new = folder.with_file_name(&name);
    let swap = || fs::rename_with(&new, folder, RenameFlags::EXCHANGE);
    let replaced = make(&new, &name).and_then(|()| swap());
    if replaced.is_err() {
        // Nothing but what was made here: a server far away may have exchanged them all the same.
        let _mark = fs::remove_file(new.join(REST));
        let _folder = fs::remove_dir(&new);
    }
    replaced
}

/// A folder that names, as durably as the volume can, where all that is to be in it will lie.
fn make(new: &Path, name: &str) -> io::Result<()> {
    fs::create_dir_with_mode(new, 0o700)?;
    fs::set_permissions(new, Permissions::from_mode(0o2770))?;
    let mut rest = OpenOptions::new().write(true).create_new(true).open(new.join(REST))?;
    rest.write_all(name.as_bytes())?;
    rest.sync_all()?;
    fs::open(new)?.sync_all()
}

/// Whether the change of owner was interrupted: whatever is made in it now would be in the way of the rest.
pub(crate) fn is_in_part(folder: &Path) -> bool {
    folder.join(REST).exists()
}

/// Brings what is still to come into `folder`, if anything is.
fn complete(folder: &Path) -> io::Result<()> {
    let mark = folder.join(REST);
    let name = match exchange::read(&mark) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        name => String::from_utf8_lossy(&name?).into_owned(),
    };
    let rest = folder.with_file_name(name);
    match fs::read_dir(&rest) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        entries => {
            for entry in entries?.collect::<io::Result<Vec<_>>>()? {
                fs::rename(entry.path(), folder.join(entry.file_name()))?;
            }
            fs::remove_dir(&rest)?;
        }
    }
    fs::open(folder)?.sync_all()?;
    fs::remove_file(mark)
}

/// Removes what a copy of a volume has brought of another cluster's agent, which had this user and had closed it to whoever made `folder` anew.
pub fn clear(folder: &Path) {
    let Ok(id) = exchange::read(&folder.join(COPIED)) else { return };
    let id = String::from_utf8_lossy(&id).into_owned();
    // Another user has written it.
    if id.is_empty() || !id.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '-') {
        return;
    }
    let old = with_suffix(folder, &format!(".{id}"));
    if let Err(error) = fs::remove_dir_all(&old)
        && error.kind() != ErrorKind::NotFound
    {
        eprintln!("regent: cannot remove {}, which this cluster does not use: {error}", old.display());
    }
}

/// Keeps everybody else out of a folder of this user's: where Kubernetes gives a volume to the pod's group it opens all that is there.
///
/// # Errors
/// It is not there.
pub fn close(folder: &Path) -> io::Result<()> {
    let about = fs::metadata(folder)?;
    if about.uid() == user() && about.mode() & 0o077 != 0 {
        fs::set_permissions(folder, Permissions::from_mode(about.mode() & 0o7700))?;
    }
    Ok(())
}

/// Fails where this user could not change something below `path`.
fn see_open(path: &Path) -> io::Result<()> {
    let about = fs::symlink_metadata(path)?;
    if about.is_symlink() {
        return Ok(());
    }
    let mut wanted = Access::READ_OK | Access::WRITE_OK;
    wanted.set(Access::EXEC_OK, about.is_dir());
    access(path, wanted).map_err(|error| {
        io::Error::new(ErrorKind::PermissionDenied, format!("this user cannot access {}: {error}", path.display()))
    })?;
    // There the archive writes already, for both.
    if about.is_dir() && !path.ends_with(exchange::FOLDER) {
        fs::read_dir(path)?.try_for_each(|entry| see_open(&entry?.path()))?;
    }
    Ok(())
}

fn user() -> u32 {
    rustix::process::geteuid().as_raw()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o777
    }

    #[test]
    fn what_was_interrupted_goes_on_and_nobody_else_puts_anything_in() {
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
            close(&at("regent-agent")).unwrap();
            assert_eq!(mode(&at("regent-agent")), 0o700);
        }
    }

    #[test]
    fn the_folder_of_another_clusters_agent_goes_when_its_user_comes() {
        let volume = tempfile::tempdir().unwrap();
        let at = |name: &str| volume.path().join(name);
        for name in ["regent-agent", "regent-agent.0a-1b/raft", "regent-agent.more", "data"] {
            fs::create_dir_all(at(name)).unwrap();
        }
        for (id, left) in [("/../data", 4), ("0a-1b", 3), ("0a-1b", 3)] {
            fs::write(at("regent-agent/copied"), id).unwrap();
            clear(&at("regent-agent"));
            assert_eq!(fs::read_dir(volume.path()).unwrap().count(), left, "{id}");
        }
    }

    #[test]
    fn the_group_may_change_what_was_shared_until_it_is_closed() {
        let volume = tempfile::tempdir().unwrap();
        let folder = volume.path().join("regent-agent");
        fs::create_dir_with_mode(&folder, 0o700).unwrap();
        fs::write(folder.join("record.json"), "").unwrap();
        fs::set_permissions(folder.join("record.json"), Permissions::from_mode(0o600)).unwrap();
        std::os::unix::fs::symlink("/etc/hostname", folder.join("link")).unwrap();
        share(&folder).unwrap();
        assert_eq!((mode(&folder), mode(&folder.join("record.json"))), (0o770, 0o660));
        close(&folder).unwrap();
        assert_eq!((mode(&folder), mode(&folder.join("record.json"))), (0o700, 0o660));
        share(&volume.path().join("none")).unwrap();
    }
}
