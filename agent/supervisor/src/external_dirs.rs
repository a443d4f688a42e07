//! Server files in external directories (`<home>` below): redo logs, undo logs or the system tablespace on separate volumes.
//!
//! A new data directory initially contains all these files. They move to their external directories when it is swapped in, never
//! earlier:
//!
//! ```text
//!   stage    1. write data.homes                       <home>/ib_…  (the old server's, untouched)
//!            2. copy data.new/ib_… ─► <home>/.regent-new/
//!            3. remove data.new/ib_…                   if interrupted up to here, the clone starts over
//!   swap in  4. data ─► data.old                       from here on it only goes forward, and may be repeated
//!            5. remove <home>/ib_…
//!            6. <home>/.regent-new ─► .regent-go ─► <home>/ib_…
//!            7. remove data.homes
//!            8. data.new ─► data
//! ```
//!
//! A marker file identifies the owner of each directory, so another server's files are never replaced.
//!
//! PostgreSQL's tablespaces are external directories too. They may be larger than the data directory, so the copy tool writes
//! directly to `.regent-new`. `data.old` is useless without the old tablespaces, so they are kept until `data.old` is removed:
//! step 5 moves them to `.regent-old`, and `data.homes` becomes `data.homes.old`. So is the WAL behind a `pg_wal` link.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::account::Account;
use crate::error::Error;
use crate::files::{remove, sync_dir, sync_volume, write_durably};
use crate::protocol::ExternalDir;

mod linked;
mod tablespaces;
mod trees;
mod wal;

pub use crate::compat::external_dirs::*;
pub use linked::remove_linked_files;
use regent_sys::fs;
pub use tablespaces::{ORIGINAL_LOCATIONS, original_locations, prepare_tablespaces, relink};
use trees::{copy, create_dir, create_link, list_matching, remove_any};
pub(crate) use wal::{keep_wal_link, unlink_old_wal};

/// The subdirectory with the files staged for the next swap.
pub const NEW: &str = ".regent-new";
/// The staged files while a swap is moving them into place.
const MOVING_DIR: &str = ".regent-go";
/// The files that a swap replaced.
const REPLACED_DIR: &str = ".regent-old";
/// The marker file, which contains the path of the owning data directory.
const OWNER_FILE: &str = ".regent-home";

/// The server that owns the files.
#[derive(Clone, Copy, Debug)]
pub struct Server<'a> {
    /// Its data directory.
    pub data: &'a Path,
    /// Its chroot directory, if any.
    pub root: Option<&'a Path>,
    /// The uid and gid of the server's user.
    pub owner: (u32, u32),
    /// The existing external files are known to belong to this data directory, regardless of the markers.
    pub known: bool,
}

/// Checks that the directories exist, belong to the server's user and have no other server's files.
pub fn check_all(server: Server<'_>, dirs: &[ExternalDir]) -> Result<(), Error> {
    dirs_outside_data(server, dirs).iter().try_for_each(|external| check(server, external))
}

/// Stages the files of `from` that belong in `dirs`. The next [`install`] puts them in place.
///
/// # Errors
/// As [`check_all`], or the disk is full. The old server's files are unchanged.
pub fn stage_all(server: Server<'_>, from: &Path, dirs: &[ExternalDir]) -> Result<(), Error> {
    check_all(server, dirs)?;
    let (data, owner) = (server.data, &account(server.owner));
    for external in dirs {
        if let Some(relative) = relative_path(server, external) {
            move_to_subdir(from, relative, &external.files, owner)?;
        }
    }
    let list = dirs_outside_data(server, dirs);
    write_list(data, &list)?;
    for external in &list {
        stage(from, external, owner)?;
    }
    for external in &list {
        for name in list_matching(from, &external.files)? {
            remove_any(&from.join(name))?;
        }
    }
    sync_dir(from)
}

/// Replaces the old files with those staged by [`stage_all`]. Must be retried until it succeeds.
pub fn install(data: &Path) -> Result<(), Error> {
    let list = read_list(&staged_list_file(data))?;
    for external in &list {
        let owner = fs::metadata(&external.dir).map_err(Error::path("inspect", &external.dir))?;
        let owner = account((owner.uid(), owner.gid()));
        let (new, moving) = (external.dir.join(NEW), external.dir.join(MOVING_DIR));
        if new.exists() {
            for name in list_matching(&external.dir, &external.files)? {
                match keeps_old_files(external) {
                    // Keep files of another major version: they belong to another server, which may share the directory.
                    true if tablespaces::is_tablespace(external) && !new.join(&name).exists() => {}
                    true => tablespaces::move_to_old(&external.dir, &name, &owner)?,
                    false => remove_any(&external.dir.join(name))?,
                }
            }
            sync_dir(&external.dir)?;
            fs::rename(&new, &moving).map_err(Error::path("rename", &new))?;
        }
        if moving.exists() {
            for name in list_matching(&moving, &external.files)? {
                let to = external.dir.join(&name);
                fs::rename(moving.join(&name), &to).map_err(Error::path("rename to", &to))?;
            }
            sync_dir(&external.dir)?;
            remove_any(&moving)?;
        }
        write_durably(&external.dir.join(OWNER_FILE), &format!("{}\n", data.display()), Some(&owner))?;
    }
    let file = staged_list_file(data);
    match list.iter().any(keeps_old_files) {
        true => fs::rename(&file, old_list_file(data)).map_err(Error::path("rename", &file)),
        false => remove(&file),
    }
}

fn keeps_old_files(external: &ExternalDir) -> bool {
    tablespaces::is_tablespace(external) || wal::is_wal(external)
}

/// Each directory outside the data directory, as this process sees it, with the names of the server's files in it.
pub fn contents(data: &Path, root: Option<&Path>, dirs: &[ExternalDir]) -> Result<Vec<(PathBuf, Vec<String>)>, Error> {
    let dirs = dirs_outside_data(Server { data, root, owner: (0, 0), known: true }, dirs);
    dirs.into_iter().map(|external| list_matching(&external.dir, &external.files).map(|names| (external.dir, names))).collect()
}

/// Removes the files that [`install`] replaced. They are deleted together with the old data directory.
pub fn remove_old(data: &Path) -> Result<(), Error> {
    let file = old_list_file(data);
    for external in &read_list(&file)? {
        remove_any(&external.dir.join(REPLACED_DIR))?;
    }
    remove(&file)
}

/// The files in a MySQL data directory that belong to the member: its keyring configuration and its `SET PERSIST` values. A clone
/// or a backup does not include them.
const MEMBER_FILES: [&str; 3] = ["mysqld.my", "component_*.cnf", crate::persisted::FILE];

/// The suffix of the data that an offline restore or a major upgrade keeps for a rollback.
pub const BEFORE_SUFFIX: &str = ".before";

/// Copies the keyring configuration and the `SET PERSIST` values that `new` lacks from `data`, if that exists.
pub fn copy_member_files(data: &Path, new: &Path) -> Result<(), Error> {
    if !data.exists() {
        return Ok(());
    }
    let meta = fs::metadata(new).map_err(Error::path("inspect", new))?;
    let owner = account((meta.uid(), meta.gid()));
    for name in list_matching(data, &MEMBER_FILES.map(str::to_owned))? {
        let (from, to) = (data.join(&name), new.join(&name));
        match fs::read_link(&from) {
            _ if fs::symlink_metadata(&to).is_ok() => {}
            Ok(target) => create_link(&target, &to, &owner)?,
            Err(_) => copy(&from, &to, &owner)?,
        }
    }
    sync_dir(new)
}

/// Removes what [`stage_all`] staged, when a clone is abandoned.
pub(crate) fn discard_staged(data: &Path) -> Result<(), Error> {
    for external in &read_list(&staged_list_file(data))? {
        remove_any(&external.dir.join(NEW))?;
    }
    remove(&staged_list_file(data))
}

fn staged_list_file(data: &Path) -> PathBuf {
    let mut name = data.as_os_str().to_owned();
    name.push(".homes");
    PathBuf::from(name)
}

/// The file that lists the directories that still have replaced files.
fn old_list_file(data: &Path) -> PathBuf {
    let mut name = staged_list_file(data).into_os_string();
    name.push(".old");
    PathBuf::from(name)
}

fn write_list(data: &Path, list: &[ExternalDir]) -> Result<(), Error> {
    let text = serde_json::to_string(list).map_err(|error| Error::Refused(format!("cannot serialize directories: {error}")))?;
    write_durably(&staged_list_file(data), &text, None)
}

/// Reads a list of external directories that [`write_list`] saved. The server's user can replace that file, so its paths are
/// untrusted and are checked like symbolic link targets.
fn read_list(file: &Path) -> Result<Vec<ExternalDir>, Error> {
    let text = match fs::read(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        text => text.map_err(Error::path("read", file))?,
    };
    let mut list: Vec<ExternalDir> =
        serde_json::from_slice(&text).map_err(|_| Error::Refused(format!("{} is damaged", file.display())))?;
    for external in &mut list {
        external.dir = fs::normalize(&external.dir);
        // Skip the check for a directory that no longer exists, so that it does not block the next clone.
        if external.dir.exists() || external.dir.is_relative() || external.dir.starts_with("/proc") {
            external.dir = fs::resolve_untrusted(&file.with_file_name(""), &external.dir).map_err(Error::path("read", file))?;
        }
    }
    Ok(list)
}

fn account((uid, gid): (u32, u32)) -> Account {
    Account { uid, gid, groups: Vec::new() }
}

fn host_path(server: Server<'_>, external: &ExternalDir) -> PathBuf {
    match server.root {
        Some(root) if external.dir.is_absolute() => root.join(external.dir.strip_prefix("/").unwrap_or(&external.dir)),
        _ => external.dir.clone(),
    }
}

/// The path of `external` relative to the data directory. `None` if it is outside.
fn relative_path<'a>(server: Server<'_>, external: &'a ExternalDir) -> Option<&'a Path> {
    let data = server.root.and_then(|root| server.data.strip_prefix(root).ok()).map(|data| Path::new("/").join(data));
    let by_path =
        [Some(server.data), data.as_deref()].into_iter().flatten().find_map(|data| external.dir.strip_prefix(data).ok());
    by_path.or_else(|| external.dir.is_relative().then_some(external.dir.as_path()))
}

/// The directories outside the data directory, deduplicated, with their paths as this process sees them.
fn dirs_outside_data(server: Server<'_>, dirs: &[ExternalDir]) -> Vec<ExternalDir> {
    let mut all: BTreeMap<PathBuf, Vec<String>> = BTreeMap::new();
    for external in dirs.iter().filter(|external| relative_path(server, external).is_none()) {
        all.entry(fs::normalize(&host_path(server, external))).or_default().extend(external.files.iter().cloned());
    }
    all.into_iter().map(|(dir, files)| ExternalDir { dir, files }).collect()
}

/// Moves files into a subdirectory of the new data directory. They need no staging, because the swap moves the whole tree.
fn move_to_subdir(from: &Path, relative: &Path, files: &[String], owner: &Account) -> Result<(), Error> {
    let target = fs::resolve_untrusted(from, relative).map_err(Error::path("move files to", relative))?;
    let parts: Vec<_> = relative.components().filter(|part| !matches!(part, std::path::Component::CurDir)).collect();
    if parts.is_empty() {
        return Ok(());
    }
    create_dir(&target, owner)?;
    for name in list_matching(from, files)? {
        fs::rename(from.join(&name), target.join(&name)).map_err(Error::path("move to", &target))?;
    }
    sync_dir(&target)
}

fn check(server: Server<'_>, ExternalDir { dir, files }: &ExternalDir) -> Result<(), Error> {
    let meta = match fs::metadata(dir) {
        Ok(meta) if meta.is_dir() && !dir.starts_with("/proc") => meta,
        _ => return Err(Error::Refused(format!("{} is not a directory: create it, owned by the server's user", dir.display()))),
    };
    let has_access = meta.uid() == server.owner.0 || (meta.gid() == server.owner.1 && meta.mode() & 0o020 != 0);
    if !has_access {
        return Err(Error::Refused(format!("{} does not belong to the server's user: change its owner (chown)", dir.display())));
    }
    let claimed = marked_owner(dir).is_some_and(|owner| owner == server.data);
    if let Some(name) = list_matching(dir, files)?.first()
        && !claimed
        && !server.known
    {
        return Err(Error::Refused(format!(
            "{} may hold the files of another server ({name}): nothing was changed; empty it, or name another directory",
            dir.display()
        )));
    }
    Ok(())
}

fn marked_owner(dir: &Path) -> Option<PathBuf> {
    fs::read_to_string(dir.join(OWNER_FILE)).ok().map(|text| text.trim_end().into())
}

fn stage(from: &Path, external: &ExternalDir, owner: &Account) -> Result<(), Error> {
    let new = external.dir.join(NEW);
    remove_any(&new)?;
    remove_any(&external.dir.join(MOVING_DIR))?;
    create_dir(&new, owner)?;
    for name in list_matching(from, &external.files)? {
        copy(&from.join(&name), &new.join(&name), owner)?;
    }
    sync_volume(&external.dir)
}

#[cfg(test)]
mod tests;
