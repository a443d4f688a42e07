//! Recursive copy and removal of a server's files.

use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use regent_sys::fs::{self, OpenOptions, Permissions};

use crate::account::Account;
use crate::error::Error;
use crate::files::{no_follow, remove, sync_dir};

/// Copies a file or a directory tree, using hard links within one volume. Refuses anything other than regular files and
/// directories.
pub(super) fn copy(from: &Path, to: &Path, owner: &Account) -> Result<(), Error> {
    let meta = fs::symlink_metadata(from).map_err(Error::path("inspect", from))?;
    if meta.is_dir() {
        create_dir(to, owner)?;
        for entry in fs::read_dir(from).map_err(Error::path("read", from))? {
            let name = entry.map_err(Error::path("read", from))?.file_name();
            copy(&from.join(&name), &to.join(&name), owner)?;
        }
        return sync_dir(to);
    }
    if !meta.is_file() {
        return Err(Error::Refused(format!("{} is not a file", from.display())));
    }
    if fs::hard_link(from, to).is_ok() {
        return Ok(());
    }
    let mut source = OpenOptions::new().read(true).custom_flags(no_follow()).open(from).map_err(Error::path("read", from))?;
    let target = OpenOptions::new().write(true).create_new(true).mode(0o600).open(to);
    let mut target = target.map_err(Error::path("create", to))?;
    let copied =
        io::copy(&mut source, &mut target).and_then(|_| target.set_permissions(Permissions::from_mode(meta.mode() & 0o777)));
    copied.and_then(|()| target.sync_all()).map_err(Error::path("write", to))?;
    fs::lchown(to, Some(owner.uid), Some(owner.gid)).map_err(Error::path("change the owner of", to))
}

pub(super) fn create_dir(path: &Path, owner: &Account) -> Result<(), Error> {
    fs::create_dir_all_with_mode(path, 0o750).map_err(Error::path("create", path))?;
    fs::lchown(path, Some(owner.uid), Some(owner.gid)).map_err(Error::path("change the owner of", path))
}

pub(super) fn create_link(target: &Path, path: &Path, owner: &Account) -> Result<(), Error> {
    fs::symlink(target, path).map_err(Error::path("link", path))?;
    fs::lchown(path, Some(owner.uid), Some(owner.gid)).map_err(Error::path("change the owner of", path))
}

/// Removes a file or a directory tree if it exists. Never follows a symbolic link.
pub(super) fn remove_any(path: &Path) -> Result<(), Error> {
    match fs::symlink_metadata(path) {
        Ok(meta) if meta.is_dir() => fs::remove_dir_all(path).map_err(Error::path("remove", path)),
        _ => remove(path),
    }
}

/// The sorted names in `dir` that match one of `patterns`.
pub(super) fn list_matching(dir: &Path, patterns: &[String]) -> Result<Vec<String>, Error> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir).map_err(Error::path("read", dir))? {
        let name = entry.map_err(Error::path("read", dir))?.file_name();
        names.extend(name.to_str().filter(|name| patterns.iter().any(|pattern| glob_matches(pattern, name))).map(str::to_owned));
    }
    names.sort_unstable();
    Ok(names)
}

/// Supports one `*` wildcard. Regent's own files, which start with a dot, never match.
fn glob_matches(pattern: &str, name: &str) -> bool {
    if name.starts_with('.') {
        return false;
    }
    match pattern.split_once('*') {
        Some((prefix, suffix)) => name.len() >= prefix.len() + suffix.len() && name.starts_with(prefix) && name.ends_with(suffix),
        None => name == pattern,
    }
}
