//! Atomic file replacement.
//!
//! The temporary file has a fixed name, so a killed process leaves at most one behind, and the next write removes it.

use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use crate::fs::{self, File, OpenOptions, Permissions};

/// The mode of a file that only its owner can read.
pub const PRIVATE: u32 = 0o600;

/// Replaces `path` by a file that only this user can read. The file survives a power cut when this returns.
pub fn write_private(path: &Path, contents: impl AsRef<[u8]>) -> io::Result<()> {
    replace(path, PRIVATE, |file| file.write_all(contents.as_ref()))
}

/// Replaces `path` by a file for another user's process, without `fsync`.
pub fn write_shared(path: &Path, contents: impl AsRef<[u8]>) -> io::Result<()> {
    let partial = with_suffix(path, ".part");
    create_shared(&partial)?.write_all(contents.as_ref())?;
    fs::rename(partial, path)
}

/// Durably replaces `path` by a file with `mode`, less the umask. `fill` writes the contents.
pub fn replace(path: &Path, mode: u32, fill: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    let partial = with_suffix(path, ".part");
    let mut file = create(&partial, mode)?;
    fill(&mut file)?;
    file.sync_all()?;
    // Close before the rename, because a binary that is open for writing cannot be executed.
    drop(file);
    fs::rename(partial, path)?;
    OpenOptions::new().read(true).open(path.with_file_name("."))?.sync_all()
}

/// Creates an empty file for another user's process, whatever the umask is.
pub fn create_shared(path: &Path) -> io::Result<File> {
    let file = create(path, PRIVATE)?;
    // In a group-writable directory, let everyone read the file, since it may not inherit the directory's group. The
    // directory's mode keeps others out.
    let is_group_writable = fs::metadata(path.with_file_name("."))?.permissions().mode() & 0o020 != 0;
    file.set_permissions(Permissions::from_mode(if is_group_writable { 0o664 } else { 0o660 }))?;
    Ok(file)
}

/// Removes any file at `path` and creates a new one. An existing file is never opened, because it may be a link that another user
/// has put there.
fn create(path: &Path, mode: u32) -> io::Result<File> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => OpenOptions::new().write(true).create_new(true).mode(mode).open(path),
    }
}

/// Appends `suffix` to the last component of `path`.
#[must_use]
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_write_keeps_the_old_contents() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        write_private(&path, "old").unwrap();
        replace(&path, PRIVATE, |file| file.write_all(b"ne").and_then(|()| Err(ErrorKind::StorageFull.into()))).unwrap_err();
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_link_in_place_of_the_temporary_file_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let (path, other) = (dir.path().join("status"), dir.path().join("other"));
        std::os::unix::fs::symlink(&other, with_suffix(&path, ".part")).unwrap();
        write_shared(&path, "new").unwrap();
        assert_eq!((fs::read(&path).unwrap(), other.exists()), (b"new".to_vec(), false));
    }
}
