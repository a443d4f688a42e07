//! Incremental copy of a live data directory. Downtime depends on how much changed during the copy, not on the total size.
//!
//! ```text
//!   server running   copy all files, then the changed ones, in rounds ──► inconsistent copy
//!   server stopped   copy the changed files ──► consistent copy
//! ```
//!
//! A file counts as unchanged if its copy has the same size and mtime. Two writes in quick succession can produce the same mtime,
//! so a recent mtime is unreliable. A copy therefore gets its source's mtime only if that mtime is old enough by the volume's
//! clock. Otherwise it gets the Unix epoch, so that the next round copies the file again.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime};

use regent_sys::fs::{self, Metadata};

/// Allows for coarse file timestamps and clock adjustments.
const MTIME_SLACK: Duration = Duration::from_secs(10);

/// Makes `to` a copy of `from`, with owners, modes and times, and returns the bytes copied. `started` is the start of this round,
/// if `from` is still being written. Files that vanish meanwhile are skipped.
pub(super) fn sync_dir(from: &Path, to: &Path, started: Option<SystemTime>) -> io::Result<u64> {
    let mut copied = 0;
    let mut names = BTreeSet::new();
    let Some(dir_meta) = fs::if_exists(fs::metadata(from))? else { return Ok(0) };
    if !to.is_dir() {
        fs::create_dir(to)?;
    }
    for entry in fs::if_exists(fs::read_dir(from))?.into_iter().flatten() {
        let (path, name) = entry.map(|entry| (entry.path(), entry.file_name()))?;
        // Follow symlinks, so that the copy shares no files with the live data.
        let Some(meta) = fs::if_exists(fs::metadata(&path))? else { continue };
        let copy = to.join(&name);
        if meta.is_dir() {
            copied += sync_dir(&path, &copy, started)?;
        } else if meta.is_file() && !is_copy_current(&meta, &copy)? {
            // Unlink instead of overwriting, because the existing file may be hard-linked from another directory.
            fs::if_exists(fs::remove_file(&copy))?;
            let Some(bytes) = fs::if_exists(fs::copy(&path, &copy))? else { continue };
            copied += bytes;
            copy_owner(&meta, &copy)?;
            let written = meta.modified()?;
            let is_mtime_reliable = started.is_none_or(|started| written + MTIME_SLACK < started);
            // Set the time last, so that a partial copy never matches.
            fs::open(&copy)?.set_modified(if is_mtime_reliable { written } else { SystemTime::UNIX_EPOCH })?;
        }
        names.insert(name);
    }
    for entry in fs::read_dir(to)? {
        let entry = entry?;
        if names.contains(&entry.file_name()) {
            continue;
        }
        if entry.file_type()?.is_dir() { fs::remove_dir_all(entry.path())? } else { fs::remove_file(entry.path())? }
    }
    copy_owner(&dir_meta, to)?;
    fs::set_permissions(to, dir_meta.permissions())?;
    Ok(copied)
}

fn is_copy_current(meta: &Metadata, copy: &Path) -> io::Result<bool> {
    let Some(copied) = fs::if_exists(fs::metadata(copy))? else { return Ok(false) };
    Ok(meta.len() == copied.len() && meta.modified()? == copied.modified()?)
}

/// Gives `copy` the user and group in `meta`. Ignores a permission error if only the group differs.
fn copy_owner(meta: &Metadata, copy: &Path) -> io::Result<()> {
    let copied = fs::metadata(copy)?;
    if (copied.uid(), copied.gid()) == (meta.uid(), meta.gid()) {
        return Ok(());
    }
    match fs::chown(copy, Some(meta.uid()), Some(meta.gid())) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied && copied.uid() == meta.uid() => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_file_is_copied_again_even_with_the_same_size_and_mtime() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("from"), dir.path().join("to"));
        fs::create_dir_all(from.join("base/1")).unwrap();
        let started = SystemTime::now();
        let write = |name: &str, text: &str, age: u64| {
            fs::write(from.join(name), text).unwrap();
            let time = started - Duration::from_secs(age);
            fs::File::options().write(true).open(from.join(name)).unwrap().set_modified(time).unwrap();
        };
        for name in ["quiet", "base/1/written", "late", "gone"] {
            write(name, "old", 3600);
        }
        write("late", "old", 1);
        assert_eq!(sync_dir(&from, &to, Some(started)).unwrap(), 12);
        write("base/1/written", "new", 0);
        // Same modification time as before.
        write("late", "new", 1);
        fs::remove_file(from.join("gone")).unwrap();
        assert_eq!(sync_dir(&from, &to, None).unwrap(), 6);
        let all = ["quiet", "base/1/written", "late", "gone"].map(|name| fs::read_to_string(to.join(name)).unwrap_or_default());
        assert_eq!(all, ["old", "new", "new", ""]);
        assert_eq!(sync_dir(&from, &to, None).unwrap(), 0, "unchanged files are not copied again");
    }
}
