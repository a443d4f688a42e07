//! Decides from owners and modes which of another user's links and paths root may follow.

use std::fs::Metadata;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use super::{is_root, metadata, pin};

const GROUP_WRITE: u32 = 0o020;
const OTHER_WRITE: u32 = 0o002;
const STICKY: u32 = 0o1000;

/// The unprivileged user who may have chosen a link's target or location.
#[derive(Clone, Copy)]
pub(super) enum Author {
    User {
        uid: u32,
        gid: u32,
    },
    /// Root owns the file, but others can replace or move it.
    Unknown,
}

impl Author {
    /// The author of `link` in `directory`. `None` if only root controls the link.
    pub(super) fn of_link(directory: &Metadata, link: &Metadata) -> Option<Self> {
        let is_movable = directory.uid() != 0 || (is_shared(directory) && directory.mode() & STICKY == 0);
        Self::owner_of(link).or_else(|| is_movable.then_some(Self::Unknown))
    }

    fn of_files_in(directory: &Metadata) -> Option<Self> {
        Self::owner_of(directory).or_else(|| is_shared(directory).then_some(Self::Unknown))
    }

    fn owner_of(file: &Metadata) -> Option<Self> {
        (file.uid() != 0).then(|| Self::User { uid: file.uid(), gid: file.gid() })
    }

    /// Whether `file` belongs to this author. A root-owned directory also counts if the author's group may write it, as is common
    /// for the root of a volume.
    pub(super) fn owns(self, file: &Metadata) -> bool {
        let is_group_writable_dir =
            file.is_dir() && file.uid() == 0 && file.gid() != 0 && file.mode() & (GROUP_WRITE | STICKY) == GROUP_WRITE;
        match self {
            Self::User { uid, gid } => file.uid() == uid || (is_group_writable_dir && file.gid() == gid),
            Self::Unknown => file.uid() != 0 || is_group_writable_dir,
        }
    }
}

/// Whether a user other than root can create entries. The group bits also cover ACLs.
pub(super) fn is_shared(directory: &Metadata) -> bool {
    directory.uid() != 0 || directory.mode() & (GROUP_WRITE | OTHER_WRITE) != 0
}

/// Refuses a hard link to another user's file. A second defence behind `fs.protected_hardlinks`, which prevents such links.
pub(super) fn check_hard_link(directory: &Metadata, file: &Metadata) -> io::Result<()> {
    let is_foreign = file.uid() == 0 || file.uid() != directory.uid();
    if is_shared(directory) && !file.is_dir() && file.nlink() > 1 && is_foreign {
        return Err(permission_denied("it is a hard link to a file that the directory's user does not own: remove it"));
    }
    Ok(())
}

/// Resolves a `path` that was read from a file or symlink in `directory`. Root accepts it only if it stays in that directory, or
/// leads to files of the directory's owner. The error does not quote `path`.
pub fn resolve_untrusted(directory: &Path, path: impl AsRef<Path>) -> io::Result<PathBuf> {
    let path = directory.join(path);
    let author = if is_root() { Author::of_files_in(&metadata(pin(directory)?)?) } else { None };
    let Some(author) = author else { return Ok(path) };
    // Remove `..`, so that only a symlink can escape the check below. Each later use of the path checks symlinks again.
    let path = normalize(&std::path::absolute(path)?);
    let existing = path.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(&path);
    if path.starts_with(directory) || (!path.starts_with("/proc") && author.owns(&metadata(pin(existing)?)?)) {
        return Ok(path);
    }
    Err(permission_denied(&format!("a file in {} names a path that this directory's user does not own", directory.display())))
}

/// Removes `.` and `..` from an absolute path, without looking at the disk.
pub fn normalize(path: &Path) -> PathBuf {
    path.components().fold(PathBuf::new(), |mut normal, component| {
        if component == Component::ParentDir {
            normal.pop();
        } else {
            normal.push(component);
        }
        normal
    })
}

pub(super) fn permission_denied(reason: &str) -> io::Error {
    io::Error::new(ErrorKind::PermissionDenied, reason)
}
