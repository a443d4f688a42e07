//! The files of a `file://` repository. Other users get no access, and the umask determines group access. Uses blocking I/O.

use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use object_store::PutPayload;
use regent_sys::file::with_suffix;
use regent_sys::fs::{self, File, Metadata, OpenOptions};

/// Stores an object atomically and durably.
pub(super) fn put(root: &Path, path: &Path, payload: &PutPayload, overwrite: bool) -> io::Result<()> {
    let directory = path.parent().unwrap_or(root);
    let owner = non_root_owner(root, directory);
    create_directories(directory, owner.as_ref())?;
    let (mut file, staged) = create_staging_file(path)?;
    let written = set_owner(&file, owner.as_ref())
        .and_then(|()| payload.iter().try_for_each(|bytes| file.write_all(bytes)))
        .and_then(|()| file.sync_all());
    // Close the file before publishing it, because some FUSE file systems upload a file only on close.
    drop(file);
    let stored = written.and_then(|()| if overwrite { fs::rename(&staged, path) } else { fs::hard_link(&staged, path) });
    if !overwrite || stored.is_err() {
        let _never_listed = fs::remove_file(&staged);
    }
    stored.and_then(|()| fs::open(directory)?.sync_all())
}

/// When running as root: the nearest repository directory above `path` that another user owns. New files get that owner, because
/// the archiver runs as that user and must be able to read and expire them.
pub(super) fn non_root_owner(root: &Path, path: &Path) -> Option<Metadata> {
    let ancestors = path.ancestors().take_while(|ancestor| fs::is_root() && ancestor.starts_with(root));
    ancestors.filter_map(|ancestor| fs::pin(ancestor).and_then(fs::metadata).ok()).find(|meta| meta.is_dir() && meta.uid() != 0)
}

fn set_owner(file: &File, owner: Option<&Metadata>) -> io::Result<()> {
    match owner {
        Some(owner) if owner.uid() != file.metadata()?.uid() => fchown(file, Some(owner.uid()), Some(owner.gid())),
        _ => Ok(()),
    }
}

fn create_directories(path: &Path, owner: Option<&Metadata>) -> io::Result<()> {
    let Some(parent) = path.parent().filter(|_| !path.is_dir()) else { return Ok(()) };
    create_directories(parent, owner)?;
    match fs::create_dir_with_mode(path, 0o770) {
        Ok(()) => set_owner(&fs::open(path)?, owner).inspect_err(|_| drop(fs::remove_dir(path)))?,
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
        Err(error) => return Err(error),
    }
    fs::open(parent)?.sync_all()
}

/// Creates the temporary file `<path>#<number>`, a name that the listings of all releases ignore.
fn create_staging_file(path: &Path) -> io::Result<(File, PathBuf)> {
    for number in 1..=u16::MAX {
        let staged = with_suffix(path, &format!("#{number}"));
        match OpenOptions::new().write(true).create_new(true).mode(0o660).open(&staged) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            file => return Ok((file?, staged)),
        }
    }
    Err(io::Error::other("too many unfinished uploads have this name"))
}

fn is_staged(name: &str) -> bool {
    name.split_once('#').is_some_and(|(_, number)| number.parse::<u64>().is_ok())
}

/// The objects and directories in `directory`, which may be missing.
pub(super) fn list(directory: &Path) -> io::Result<Vec<(String, Metadata)>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let entry = entry?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        match fs::metadata(entry.path()) {
            Ok(meta) if meta.is_dir() || (meta.is_file() && !is_staged(&name)) => found.push((name, meta)),
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(found)
}

/// Whether any local user can enter `directory`.
pub(crate) fn is_world_readable(directory: &Path) -> bool {
    let is_open = |ancestor: &Path| fs::metadata(ancestor).is_ok_and(|meta| meta.mode() & 0o001 != 0);
    fs::canonicalize(directory).is_ok_and(|directory| directory.ancestors().all(is_open))
}
