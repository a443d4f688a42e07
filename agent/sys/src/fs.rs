//! `std::fs` for code that may run as root in directories that other users can write.
//!
//! As root, this module resolves paths in such directories itself. It opens one component after the other without following
//! links, and then acts on the handle, so a concurrent rename changes nothing. In a directory that another user can write:
//!
//! * A symbolic link must lead to that user's own files. A `pg_wal` on another disk does, and `/etc/shadow` does not.
//! * A hard link to another user's private file is refused.
//! * A FIFO or device in place of a file is refused before it is opened.
//!
//! A path that is read from such a user's file is as dangerous as a link, and must pass [`resolve_untrusted`].
//!
//! Processes that are not root get the behaviour of `std::fs`, because the kernel checks their permissions. [`metadata`] is not
//! guarded: it opens nothing. `agent/clippy.toml` forbids the unguarded functions.

#![allow(clippy::disallowed_methods, reason = "this module wraps them")]

mod fifo;
mod open;
mod resolve;
#[cfg(test)]
mod tests;
mod trust;

use std::ffi::OsString;
pub use std::fs::{File, FileType, Metadata, Permissions, metadata, symlink_metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use fifo::{create_fifo, open_fifo};
pub use open::{OpenOptions, copy, create, open, read, read_to_string, write};
pub use resolve::{Pinned, pin};
use resolve::{pin_link, pin_name};
use rustix::fs::{CWD, Gid, RenameFlags, Uid};
pub use trust::{normalize, resolve_untrusted};

/// An entry of [`read_dir`].
#[derive(Debug)]
pub struct DirEntry {
    inner: std::fs::DirEntry,
    path: PathBuf,
    /// With musl, `std` inspects an entry by its path, which leads through this handle.
    _directory: Arc<Pinned>,
}

impl DirEntry {
    /// The path given to [`read_dir`], joined with the name.
    pub fn path(&self) -> PathBuf {
        self.path.clone()
    }

    pub fn file_name(&self) -> OsString {
        self.inner.file_name()
    }

    /// Does not follow a link.
    pub fn file_type(&self) -> io::Result<FileType> {
        self.inner.file_type()
    }

    /// Does not follow a link.
    pub fn metadata(&self) -> io::Result<Metadata> {
        self.inner.metadata()
    }
}

/// The iterator of [`read_dir`].
#[derive(Debug)]
pub struct ReadDir {
    inner: std::fs::ReadDir,
    path: PathBuf,
    directory: Arc<Pinned>,
}

impl Iterator for ReadDir {
    type Item = io::Result<DirEntry>;

    fn next(&mut self) -> Option<Self::Item> {
        let _directory = Arc::clone(&self.directory);
        Some(self.inner.next()?.map(|inner| DirEntry { path: self.path.join(inner.file_name()), inner, _directory }))
    }
}

/// See [`std::fs::read_dir`].
pub fn read_dir(path: impl AsRef<Path>) -> io::Result<ReadDir> {
    let directory = Arc::new(pin(&path)?);
    Ok(ReadDir { inner: std::fs::read_dir(&*directory)?, path: path.as_ref().to_owned(), directory })
}

/// Turns "not found" into `None`, for a file that a running server may delete. Every other error stays one.
pub fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// See [`std::fs::canonicalize`].
pub fn canonicalize(path: impl AsRef<Path>) -> io::Result<PathBuf> {
    pin(path)?.real_path()
}

/// See [`std::fs::read_link`]. Pass the result to [`resolve_untrusted`] before you open it.
pub fn read_link(path: impl AsRef<Path>) -> io::Result<PathBuf> {
    std::fs::read_link(pin_name(path.as_ref())?)
}

/// See [`std::fs::create_dir`].
pub fn create_dir(path: impl AsRef<Path>) -> io::Result<()> {
    create_dir_with_mode(path, 0o777)
}

/// Creates a directory with `mode`, less the umask.
pub fn create_dir_with_mode(path: impl AsRef<Path>, mode: u32) -> io::Result<()> {
    std::fs::DirBuilder::new().mode(mode).create(pin_name(path.as_ref())?)
}

/// See [`std::fs::create_dir_all`].
pub fn create_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    create_dir_all_with_mode(path, 0o777)
}

/// Creates a directory and its missing parents with `mode`, less the umask.
pub fn create_dir_all_with_mode(path: impl AsRef<Path>, mode: u32) -> io::Result<()> {
    let missing: Vec<&Path> = path.as_ref().ancestors().take_while(|dir| !dir.as_os_str().is_empty() && !dir.is_dir()).collect();
    missing.into_iter().rev().try_for_each(|dir| match create_dir_with_mode(dir, mode) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists && dir.is_dir() => Ok(()),
        created => created,
    })
}

/// See [`std::fs::remove_file`].
pub fn remove_file(path: impl AsRef<Path>) -> io::Result<()> {
    std::fs::remove_file(pin_name(path.as_ref())?)
}

/// See [`std::fs::remove_dir`].
pub fn remove_dir(path: impl AsRef<Path>) -> io::Result<()> {
    std::fs::remove_dir(pin_name(path.as_ref())?)
}

/// See [`std::fs::remove_dir_all`], which descends by handles and follows no link.
pub fn remove_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    std::fs::remove_dir_all(pin_name(path.as_ref())?)
}

/// See [`std::fs::rename`].
pub fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    std::fs::rename(pin_name(from.as_ref())?, pin_name(to.as_ref())?)
}

/// See `renameat2(2)`.
pub fn rename_with(from: &Path, to: &Path, flags: RenameFlags) -> io::Result<()> {
    Ok(rustix::fs::renameat_with(CWD, pin_name(from)?.as_ref(), CWD, pin_name(to)?.as_ref(), flags)?)
}

/// See [`std::fs::hard_link`].
pub fn hard_link(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    std::fs::hard_link(pin_name(from.as_ref())?, pin_name(to.as_ref())?)
}

/// Creates a symlink that belongs to the directory's owner. If root owned the link, that user could move it to a place where root
/// trusts it.
pub fn symlink(target: impl AsRef<Path>, link: impl AsRef<Path>) -> io::Result<()> {
    let (target, link) = (target.as_ref(), pin_name(link.as_ref())?);
    as_owner_of(&metadata(link.as_ref().with_file_name("."))?, || std::os::unix::fs::symlink(target, &link))?
}

/// See [`std::fs::set_permissions`].
pub fn set_permissions(path: impl AsRef<Path>, permissions: Permissions) -> io::Result<()> {
    std::fs::set_permissions(pin(path)?, permissions)
}

/// See [`std::os::unix::fs::chown`].
pub fn chown(path: impl AsRef<Path>, uid: Option<u32>, gid: Option<u32>) -> io::Result<()> {
    std::os::unix::fs::chown(pin(path)?, uid, gid)
}

/// See [`std::os::unix::fs::lchown`].
pub fn lchown(path: impl AsRef<Path>, uid: Option<u32>, gid: Option<u32>) -> io::Result<()> {
    if !is_root() {
        return std::os::unix::fs::lchown(path, uid, gid);
    }
    // `chown` through a descriptor of the link changes the link itself, not its target.
    std::os::unix::fs::chown(pin_link(path.as_ref())?, uid, gid)
}

/// See [`UnixListener::bind`].
pub fn bind(path: &Path) -> io::Result<UnixListener> {
    // Root binds through a short `/proc/self/fd` path. Clients may need the real path, so check that it fits a socket address.
    std::os::unix::net::SocketAddr::from_pathname(path)?;
    UnixListener::bind(pin_name(path)?)
}

/// Runs `work` with the user and group of a file, if this process is root. `work` gets its own thread: Linux keeps these IDs per
/// thread, so the rest of the process stays root.
pub fn as_owner_of<T: Send>(file: &Metadata, work: impl FnOnce() -> T + Send) -> io::Result<T> {
    let (uid, gid) = (Uid::from_raw(file.uid()), Gid::from_raw(file.gid()));
    let switch_and_work = || {
        if is_root() && !uid.is_root() {
            rustix::thread::set_thread_groups(&[])?;
            // The real and saved IDs stay root's, so that the user cannot signal or trace this process.
            rustix::thread::set_thread_res_gid(Gid::ROOT, gid, Gid::ROOT)?;
            rustix::thread::set_thread_res_uid(Uid::ROOT, uid, Uid::ROOT)?;
        }
        Ok(work())
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, switch_and_work)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Whether this thread acts as root.
pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}
