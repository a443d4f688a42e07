//! Incremental copy of a live data directory. Downtime depends on how much changed during the copy, not on the total size.
//!
//! ```text
//!   server running   copy all files, then the changed ones, in rounds ──► inconsistent copy
//!   server stopped   copy the changed files ──► consistent copy
//! ```
//!
//! Changes are detected by modification time. A copy gets its source's time only if the source has been unchanged for a while, by
//! the volume's clock. Otherwise the next write could leave the same timestamp.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime};

use regent_sys::fs::{self, Metadata};

/// Times of files are not exact, and clocks are set.
const SLACK: Duration = Duration::from_secs(10);

/// Makes `to` hold what `from` holds, with owners, modes and times, and returns how many bytes were copied. `began`: when this round has
/// begun, while somebody writes there. Files that vanish meanwhile are no fault.
///
/// # Errors
/// A file cannot be read or written.
pub(super) fn follow(from: &Path, to: &Path, began: Option<SystemTime>) -> io::Result<u64> {
    let mut copied = 0;
    let mut names = BTreeSet::new();
    let Some(folder) = there(fs::metadata(from))? else { return Ok(0) };
    if !to.is_dir() {
        fs::create_dir(to)?;
    }
    for entry in there(fs::read_dir(from))?.into_iter().flatten() {
        let (path, name) = entry.map(|entry| (entry.path(), entry.file_name()))?;
        // Links are followed: the copy shares nothing with the data.
        let Some(found) = there(fs::metadata(&path))? else { continue };
        let copy = to.join(&name);
        if found.is_dir() {
            copied += follow(&path, &copy, began)?;
        } else if found.is_file() && !is_same(&found, &copy)? {
            // Another directory may share the one that there is.
            there(fs::remove_file(&copy))?;
            let Some(bytes) = there(fs::copy(&path, &copy))? else { continue };
            copied += bytes;
            own(&found, &copy)?;
            let written = found.modified()?;
            let is_quiet = began.is_none_or(|began| written + SLACK < began);
            // Last: a file that was copied in part has another time.
            fs::open(&copy)?.set_modified(if is_quiet { written } else { SystemTime::UNIX_EPOCH })?;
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
    own(&folder, to)?;
    fs::set_permissions(to, folder.permissions())?;
    Ok(copied)
}

fn is_same(found: &Metadata, copy: &Path) -> io::Result<bool> {
    let Some(copied) = there(fs::metadata(copy))? else { return Ok(false) };
    Ok(found.len() == copied.len() && found.modified()? == copied.modified()?)
}

/// Where this process may not, it is the owner.
fn own(found: &Metadata, copy: &Path) -> io::Result<()> {
    let copied = fs::metadata(copy)?;
    if (copied.uid(), copied.gid()) == (found.uid(), found.gid()) {
        return Ok(());
    }
    match fs::chown(copy, Some(found.uid()), Some(found.gid())) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied && copied.uid() == found.uid() => Ok(()),
        done => done,
    }
}

fn there<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_written_since_is_copied_again_whatever_it_looks_like() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("from"), dir.path().join("to"));
        fs::create_dir_all(from.join("base/1")).unwrap();
        let begun = SystemTime::now();
        let write = |name: &str, text: &str, age: u64| {
            fs::write(from.join(name), text).unwrap();
            let time = begun - Duration::from_secs(age);
            fs::File::options().write(true).open(from.join(name)).unwrap().set_modified(time).unwrap();
        };
        for name in ["quiet", "base/1/written", "late", "gone"] {
            write(name, "old", 3600);
        }
        write("late", "old", 1);
        assert_eq!(follow(&from, &to, Some(begun)).unwrap(), 12);
        write("base/1/written", "new", 0);
        // In the same instant as before, as far as its time says.
        write("late", "new", 1);
        fs::remove_file(from.join("gone")).unwrap();
        assert_eq!(follow(&from, &to, None).unwrap(), 6);
        let all = ["quiet", "base/1/written", "late", "gone"].map(|name| fs::read_to_string(to.join(name)).unwrap_or_default());
        assert_eq!(all, ["old", "new", "new", ""]);
        assert_eq!(follow(&from, &to, None).unwrap(), 0, "all of it is there");
    }
}
