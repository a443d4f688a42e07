//! Files and directories of a server, copied and removed as a whole.

use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use regent_sys::fs::{self, OpenOptions, Permissions};

use crate::account::Account;
use crate::error::Error;
use crate::files::{no_follow, remove, sync_dir};

/// By a link where both are on one volume. Only files and directories: a server's own.
pub(super) fn copy(from: &Path, to: &Path, owner: &Account) -> Result<(), Error> {
    let meta = fs::symlink_metadata(from).map_err(Error::path("look at", from))?;
    if meta.is_dir() {
        make_dir(to, owner)?;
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

pub(super) fn make_dir(path: &Path, owner: &Account) -> Result<(), Error> {
    fs::create_dir_all_with_mode(path, 0o750).map_err(Error::path("make", path))?;
    fs::lchown(path, Some(owner.uid), Some(owner.gid)).map_err(Error::path("change the owner of", path))
}

/// Never follows a symbolic link.
pub(super) fn remove_any(path: &Path) -> Result<(), Error> {
    match fs::symlink_metadata(path) {
        Ok(meta) if meta.is_dir() => fs::remove_dir_all(path).map_err(Error::path("remove", path)),
        _ => remove(path),
    }
}

/// The entries of `dir` that `patterns` mean, by name.
pub(super) fn names(dir: &Path, patterns: &[String]) -> Result<Vec<String>, Error> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir).map_err(Error::path("read", dir))? {
        let name = entry.map_err(Error::path("read", dir))?.file_name();
        names.extend(name.to_str().filter(|name| patterns.iter().any(|pattern| means(pattern, name))).map(str::to_owned));
    }
    names.sort_unstable();
    Ok(names)
}

/// One `*` stands for anything. Names of ours, which begin with a dot, are never meant.
fn means(pattern: &str, name: &str) -> bool {
    if name.starts_with('.') {
        return false;
    }
    match pattern.split_once('*') {
        Some((begin, end)) => name.len() >= begin.len() + end.len() && name.starts_with(begin) && name.ends_with(end),
        None => name == pattern,
    }
}
