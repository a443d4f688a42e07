//! Resolves a path to handles, one component at a time.
//!
//! `openat2` cannot do this: it refuses all links or none, and a data directory has links that must work.

use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags};
use rustix::io::Errno;

use super::trust::{self, Author};

/// The kernel's limit on symlinks in one path.
const LINKS_MAX: u32 = 40;

/// A path that no other user can redirect. It is valid in this process, until it is dropped.
#[derive(Debug)]
pub struct Pinned {
    path: PathBuf,
    handle: Option<File>,
}

/// An `O_PATH` descriptor: it names a file without opening it.
pub(super) struct Handle {
    file: File,
    pub(super) metadata: Metadata,
}

/// A name in a directory, and its file if one exists.
pub(super) struct Entry {
    pub(super) directory: Handle,
    name: OsString,
    pub(super) target: Option<Handle>,
}

/// What happens to a link in the last component.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LastLink {
    Follow,
    Keep,
}

/// Another user's symlink that has not yet been shown to lead to that user's own files.
struct UnverifiedLink {
    name: OsString,
    author: Author,
}

/// Pins an existing file or directory, for a library or system call that takes only a path.
pub fn pin(path: impl AsRef<Path>) -> io::Result<Pinned> {
    let path = path.as_ref();
    if needs_guard(path) { resolve(path, LastLink::Follow)?.pin_target() } else { Ok(Pinned::unguarded(path)) }
}

/// Like [`pin`], but does not follow a link in the last component, whichever user calls it.
pub(super) fn pin_link(path: &Path) -> io::Result<Pinned> {
    if needs_guard(path) { resolve(path, LastLink::Keep)?.pin_target() } else { Ok(Handle::open(CWD, path.as_os_str())?.into()) }
}

/// Pins only the parent, for operations that never follow the last component.
pub(super) fn pin_name(path: &Path) -> io::Result<Pinned> {
    Ok(if needs_guard(path) { resolve(path, LastLink::Keep)?.pin_name() } else { Pinned::unguarded(path) })
}

/// Whether `path` needs the symlink checks. Only root needs them. `/proc` is exempt, because the kernel controls its links and
/// their targets are not ordinary paths.
pub(super) fn needs_guard(path: &Path) -> bool {
    !path.starts_with("/proc") && super::is_root()
}

pub(super) fn resolve(path: &Path, last: LastLink) -> io::Result<Entry> {
    let start = Handle::open(CWD, OsStr::new(if path.is_absolute() { "/" } else { "." }))?;
    let (entry, unverified) = walk(start, path, last, &mut 0)?;
    unverified.first().map_or(Ok(entry), |link| Err(link.refusal()))
}

/// Resolves `path`, and also returns the symlinks that remain unverified. A link is verified if its author (the user who controls
/// it) owns its target or a later component of `path`. Owning a directory on the way to the target is not enough.
fn walk(start: Handle, path: &Path, last: LastLink, links: &mut u32) -> io::Result<(Entry, Vec<UnverifiedLink>)> {
    let (mut directory, mut unverified, mut names) = (start, Vec::new(), path.iter().peekable());
    while let Some(name) = names.next() {
        let is_last = names.peek().is_none();
        let mut entry = Entry::look_up(directory, name)?;
        if let Some(link) = entry.target.take_if(|target| target.metadata.is_symlink() && (!is_last || last == LastLink::Follow))
        {
            *links += 1;
            if *links > LINKS_MAX {
                return Err(Errno::LOOP.into());
            }
            let author = Author::of_link(&entry.directory.metadata, &link.metadata);
            let text = rustix::fs::readlinkat(&link.file, "", Vec::new())?;
            let (end, nested) = walk(entry.directory, OsStr::from_bytes(text.as_bytes()).as_ref(), LastLink::Follow, links)?;
            unverified.extend(author.map(|author| UnverifiedLink { name: name.to_owned(), author }).into_iter().chain(nested));
            entry = end;
        }
        if let Some(target) = &entry.target {
            unverified.retain(|link| !link.author.owns(&target.metadata));
        }
        if is_last {
            return Ok((entry, unverified));
        }
        directory =
            entry.target.ok_or_else(|| unverified.first().map_or_else(|| Errno::NOENT.into(), UnverifiedLink::refusal))?;
    }
    Err(Errno::NOENT.into())
}

impl UnverifiedLink {
    fn refusal(&self) -> io::Error {
        let reason = "another user controls it and does not own its target. Remove the link, or configure the real path";
        trust::permission_denied(&format!("root does not follow the link {:?}: {reason}", self.name))
    }
}

impl Handle {
    fn open(directory: impl AsFd, name: &OsStr) -> io::Result<Self> {
        let open = |flags: OFlags| {
            rustix::fs::openat(&directory, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC | flags, Mode::empty())
        };
        // Try `O_DIRECTORY` first, because only it triggers an automount.
        let file = File::from(match open(OFlags::DIRECTORY) {
            Err(Errno::NOTDIR | Errno::LOOP) => open(OFlags::empty()),
            opened => opened,
        }?);
        Ok(Self { metadata: file.metadata()?, file })
    }
}

impl Entry {
    fn look_up(directory: Handle, name: &OsStr) -> io::Result<Self> {
        let target = match Handle::open(&directory.file, name) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            target => Some(target?),
        };
        Ok(Self { directory, name: name.to_owned(), target })
    }

    pub(super) fn pin_name(self) -> Pinned {
        let mut pinned = Pinned::from(self.directory);
        pinned.path.push(self.name);
        pinned
    }

    fn pin_target(self) -> io::Result<Pinned> {
        let target = self.target.ok_or(Errno::NOENT)?;
        trust::check_hard_link(&self.directory.metadata, &target.metadata)?;
        Ok(target.into())
    }
}

impl Pinned {
    fn unguarded(path: &Path) -> Self {
        Self { path: path.to_owned(), handle: None }
    }

    pub(super) fn real_path(&self) -> io::Result<PathBuf> {
        if self.handle.is_some() { std::fs::read_link(self) } else { std::fs::canonicalize(self) }
    }
}

impl From<Handle> for Pinned {
    fn from(Handle { file, .. }: Handle) -> Self {
        Self { path: format!("/proc/self/fd/{}", file.as_raw_fd()).into(), handle: Some(file) }
    }
}

impl AsRef<Path> for Pinned {
    fn as_ref(&self) -> &Path {
        &self.path
    }
}
