//! Splits a directory into parts of similar size, so that transfers run in parallel whatever the file sizes are. Uses blocking I/O.
//!
//! A part's layout: the length of its item list (4 bytes, little endian), that list as JSON, then the bytes of its files in order.

use std::io::{self, Read as _};
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _, PermissionsExt};
use std::path::{Component, Path, PathBuf};

use regent_sys::fs::{self, File, OpenOptions};
use serde::{Deserialize, Serialize};

use crate::error::Error;

/// File bytes per part.
pub(crate) const PART_SIZE: u64 = 16 << 20;
/// The most items in one part, however small they are.
const MAX_ITEMS_PER_PART: usize = 4096;
/// A run of zeros of this length becomes a hole in a sparse file.
const HOLE_SIZE: usize = 64 << 10;
static ZEROS: [u8; HOLE_SIZE] = [0; HOLE_SIZE];
/// Root may restore these files, so mask the modes: a repository must not make them set-user-ID or world-writable.
const FILE_MODE_MASK: u32 = 0o775;
const DIRECTORY_MODE_MASK: u32 = 0o2775;
/// What the owner needs while a restore writes.
const OWNER_FILE: u32 = 0o600;
const OWNER_DIRECTORY: u32 = 0o700;

/// A directory entry, or a byte range of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Item {
    Folder { path: PathBuf, mode: u32 },
    Link { path: PathBuf, to: PathBuf },
    File { path: PathBuf, mode: u32, size: u64, offset: u64, bytes: u64 },
}

impl Item {
    pub(crate) fn empty_file(path: &Path, mode: u32) -> Self {
        Self::File { path: path.to_owned(), mode, size: 0, offset: 0, bytes: 0 }
    }

    pub(crate) fn path(&self) -> &Path {
        let (Self::Folder { path, .. } | Self::Link { path, .. } | Self::File { path, .. }) = self;
        path
    }

    /// The mode, if it would keep a restore that is not root from writing the item.
    pub(crate) fn restricted_mode(&self) -> Option<u32> {
        match self {
            Self::Folder { mode, .. } => {
                Some(mode & DIRECTORY_MODE_MASK).filter(|mode| mode & OWNER_DIRECTORY != OWNER_DIRECTORY)
            }
            Self::File { mode, .. } => Some(mode & FILE_MODE_MASK).filter(|mode| mode & OWNER_FILE != OWNER_FILE),
            Self::Link { .. } => None,
        }
    }

    /// Rejects paths and links that lead outside the target directory.
    pub(crate) fn check(&self) -> Result<(), String> {
        match self {
            Self::Link { path, to } if escapes_root(to) => Err(format!("{} links to {}", path.display(), to.display())),
            _ if self.path().components().all(|part| matches!(part, Component::Normal(_))) => Ok(()),
            _ => Err(format!("it contains the unsafe path {}", self.path().display())),
        }
    }
}

/// Lists a directory tree and divides it into parts.
pub(crate) fn plan(root: &Path) -> Result<Vec<Vec<Item>>, Error> {
    let mut parts = vec![Vec::new()];
    let mut free_space = PART_SIZE;
    let mut add = |item: Item, bytes: u64| {
        if free_space < bytes || parts.last().is_some_and(|part| part.len() >= MAX_ITEMS_PER_PART) {
            parts.push(Vec::new());
            free_space = PART_SIZE;
        }
        free_space -= bytes;
        parts.last_mut().expect("there is one").push(item);
    };
    let mut dirs = vec![PathBuf::new()];
    while let Some(dir) = dirs.pop() {
        let dir_path = root.join(&dir);
        let listed = fs::read_dir(&dir_path).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let mut entries = listed.map_err(Error::local("read", &dir_path))?;
        entries.sort_by_key(fs::DirEntry::file_name);
        for entry in entries {
            let (path, full) = (dir.join(entry.file_name()), entry.path());
            let meta = entry.metadata().map_err(Error::local("read", &full))?;
            let mode = meta.permissions().mode() & 0o7777;
            if path.to_str().is_none() {
                return Err(Error::Invalid(format!(
                    "the name of {} is not valid UTF-8, so it cannot be backed up: rename it",
                    full.display()
                )));
            }
            if meta.is_dir() {
                add(Item::Folder { path: path.clone(), mode }, 0);
                dirs.push(path);
            } else if meta.is_symlink() {
                let to = fs::read_link(&full).map_err(Error::local("read", &full))?;
                if escapes_root(&to) {
                    let reason = "links outside the data directory, so its target would not be in the backup";
                    return Err(Error::Invalid(format!("{} {reason}: move it into the directory", full.display())));
                }
                add(Item::Link { path, to }, 0);
            } else if meta.is_file() {
                let size = meta.len();
                let mut offset = 0;
                loop {
                    let bytes = (size - offset).min(PART_SIZE);
                    add(Item::File { path: path.clone(), mode, size, offset, bytes }, bytes);
                    offset += bytes;
                    if offset == size {
                        break;
                    }
                }
            }
        }
    }
    Ok(parts)
}

/// Whether a symbolic link points outside the data directory.
fn escapes_root(to: &Path) -> bool {
    to.components().any(|part| !matches!(part, Component::Normal(_) | Component::CurDir))
}

/// The bytes of one part.
pub(crate) fn read(root: &Path, items: &[Item]) -> Result<Vec<u8>, Error> {
    let list = serde_json::to_vec(items).map_err(|error| Error::damaged("a list of files", error))?;
    let length = u32::try_from(list.len()).map_err(|error| Error::damaged("a list of files", error))?;
    let mut part = Vec::with_capacity(list.len() + usize::try_from(size(items)).unwrap_or(0) + 4);
    part.extend_from_slice(&length.to_le_bytes());
    part.extend_from_slice(&list);
    for item in items {
        let Item::File { path, offset, bytes, .. } = item else { continue };
        let (full, start) = (root.join(path), part.len());
        part.resize(start + usize::try_from(*bytes).unwrap_or(0), 0);
        let read = fs::open(&full).and_then(|file| file.read_exact_at(&mut part[start..], *offset));
        read.map_err(Error::local("read all of", &full))?;
    }
    Ok(part)
}

/// The total file bytes of the items.
pub(crate) fn size(items: &[Item]) -> u64 {
    items.iter().map(|item| if let Item::File { bytes, .. } = item { *bytes } else { 0 }).sum()
}

/// Restores one part, and returns its items. Parts can be restored in any order, so everything stays writable until
/// [`set_modes`].
pub(crate) fn write(root: &Path, name: &str, part: &[u8]) -> Result<Vec<Item>, Error> {
    let mut rest = part;
    let mut length = [0; 4];
    rest.read_exact(&mut length).map_err(|error| Error::damaged(name, error))?;
    let list = usize::try_from(u32::from_le_bytes(length)).ok().filter(|length| *length <= rest.len());
    let (list, rest) = rest.split_at(list.ok_or_else(|| Error::damaged(name, "it is truncated"))?);
    let items: Vec<Item> = serde_json::from_slice(list).map_err(|error| Error::damaged(name, error))?;
    create(root, name, &items, rest).map(|()| items)
}

/// Gives the items that their owner cannot write their own mode, once all contents are written.
pub(crate) fn set_modes(root: &Path, items: &[Item]) -> Result<(), Error> {
    let mut modes: Vec<(&Path, u32)> = items.iter().filter_map(|item| Some((item.path(), item.restricted_mode()?))).collect();
    // A directory comes after its contents, which its mode may hide.
    modes.sort_unstable_by(|a, b| b.cmp(a));
    modes.into_iter().try_for_each(|(path, mode)| {
        let path = root.join(path);
        fs::set_permissions(&path, PermissionsExt::from_mode(mode)).map_err(Error::local("set the mode of", &path))
    })
}

/// Creates the items of the object `name`. `rest` has the bytes of their files.
pub(crate) fn create(root: &Path, name: &str, items: &[Item], mut rest: &[u8]) -> Result<(), Error> {
    for item in items {
        item.check().map_err(|reason| Error::damaged(name, reason))?;
        let full = root.join(item.path());
        if let Some(dir) = full.parent() {
            fs::create_dir_all(dir).map_err(Error::local("create", dir))?;
        }
        match item {
            Item::Folder { mode, .. } => {
                let created = fs::create_dir_all_with_mode(&full, 0o700);
                created
                    .and_then(|()| {
                        fs::set_permissions(&full, PermissionsExt::from_mode(mode & DIRECTORY_MODE_MASK | OWNER_DIRECTORY))
                    })
                    .map_err(Error::local("create", &full))?;
            }
            Item::Link { to, .. } => fs::symlink(to, &full).map_err(Error::local("create", &full))?,
            Item::File { mode, size, offset, bytes, .. } => {
                let len = usize::try_from(*bytes).ok().filter(|bytes| *bytes <= rest.len());
                let (data, others) = rest.split_at(len.ok_or_else(|| Error::damaged(name, "it is truncated"))?);
                rest = others;
                write_file(&full, *mode, *size, *offset, data).map_err(Error::local("write", &full))?;
            }
        }
    }
    Ok(())
}

fn write_file(path: &Path, mode: u32, size: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let file = options
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .custom_flags(rustix::fs::OFlags::NOFOLLOW.bits().cast_signed());
    let file = file.open(path)?;
    file.set_permissions(PermissionsExt::from_mode(mode & FILE_MODE_MASK | OWNER_FILE))?;
    file.set_len(size)?;
    write_sparse(&file, offset, bytes)
}

/// Writes into a range that was never written, and leaves long runs of zeros as holes.
pub(crate) fn write_sparse(file: &File, mut offset: u64, bytes: &[u8]) -> io::Result<()> {
    for chunk in bytes.chunks(HOLE_SIZE) {
        if *chunk != ZEROS[..chunk.len()] {
            file.write_all_at(chunk, offset)?;
        }
        offset += chunk.len() as u64;
    }
    if let Some(length) = NonZeroU64::new(bytes.len() as u64).filter(|_| bytes.len() > HOLE_SIZE) {
        // Starts writeback while the next parts are unpacked, instead of at the final sync. It is only a hint.
        let _ignored = rustix::fs::fadvise(file, offset - length.get(), Some(length), rustix::fs::Advice::DontNeed);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_round_trips_with_parts_in_any_order() {
        let (from, to) = (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
        let large: Vec<u8> = (0..PART_SIZE + 70_000).map(|number| u8::try_from(number % 251).expect("in range")).collect();
        std::fs::create_dir_all(from.path().join("a/empty")).expect("create the directory");
        std::fs::write(from.path().join("a/large"), &large).expect("written");
        std::fs::write(from.path().join("nothing"), "").expect("written");
        std::fs::write(from.path().join("holes"), vec![0; 200_000]).expect("written");
        std::os::unix::fs::symlink("large", from.path().join("a/link")).expect("linked");
        std::fs::set_permissions(from.path().join("a"), PermissionsExt::from_mode(0o750)).expect("set the mode");
        let parts = plan(from.path()).expect("planned");
        assert!(parts.len() > 1 && parts.iter().all(|part| size(part) <= PART_SIZE));
        for part in parts.iter().rev() {
            write(to.path(), "part", &read(from.path(), part).expect("read")).expect("written");
        }
        assert_eq!(std::fs::read(to.path().join("a/link")).expect("read"), large);
        assert_eq!(std::fs::read(to.path().join("holes")).expect("read"), vec![0; 200_000]);
        assert!(to.path().join("a/empty").is_dir() && to.path().join("nothing").metadata().expect("the file exists").len() == 0);
        assert_eq!(to.path().join("a").metadata().expect("the file exists").permissions().mode() & 0o777, 0o750);
    }

    #[test]
    fn paths_and_links_outside_the_directory_are_rejected() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = |path: &str| Item::File { path: path.into(), mode: 0o600, size: 0, offset: 0, bytes: 0 };
        let link = |to: &str| Item::Link { path: "pg_wal".into(), to: to.into() };
        for items in [vec![file("../out")], vec![link("../.."), file("pg_wal/out")], vec![link("/tmp"), file("pg_wal/out")]] {
            let list = serde_json::to_vec(&items).expect("serialize the items");
            let mut part = u32::try_from(list.len()).expect("fits in u32").to_le_bytes().to_vec();
            part.extend(list);
            assert!(write(dir.path(), "part", &part).is_err(), "{items:?}");
            assert_eq!(std::fs::read_dir(dir.path()).expect("a directory").count(), 0, "{items:?}");
        }
        std::os::unix::fs::symlink("/elsewhere", dir.path().join("16400")).expect("linked");
        assert!(plan(dir.path()).expect_err("refused").to_string().contains("16400 links outside"));
    }

    #[test]
    fn read_only_file_of_several_parts_gets_its_mode_last() {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::fs::File::create(from.path().join("large")).unwrap().set_len(PART_SIZE + 1).unwrap();
        std::fs::set_permissions(from.path().join("large"), PermissionsExt::from_mode(0o440)).unwrap();
        let mode = || to.path().join("large").metadata().unwrap().permissions().mode() & 0o777;
        let mut written = Vec::new();
        for part in plan(from.path()).unwrap() {
            written.extend(write(to.path(), "part", &read(from.path(), &part).unwrap()).unwrap());
            assert_eq!(mode(), 0o640, "the next part must be able to open it");
        }
        set_modes(to.path(), &written).unwrap();
        assert_eq!(mode(), 0o440);
    }
}
