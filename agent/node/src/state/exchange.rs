//! The directory for files exchanged between the agent and the archiver. In a pod, it is the only part of the agent's directory
//! that the archiver's container sees. That container runs as the database user and may execute code stored in the data.

use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use super::{backup_status, restore_request};
pub use crate::compat::state_exchange::*;
use regent_sys::file::write_shared;
use regent_sys::fs::{self, OpenOptions, Permissions};
use rustix::fs::OFlags;
use serde_json::Value;

pub const FOLDER: &str = "exchange";
/// Older agents keep these files directly in the agent directory.
const LEGACY_FILES: [&str; 3] = ["backup.json", "restore-wish.json", "restore-told.json"];
/// The progress of a restore. It is in the agent directory, not the exchange directory.
pub const PROGRESS_FILE: &str = "restore-step.json";
const MAX_FILE_BYTES: u64 = 16 << 20;

/// The warning to show if every local user can write to the exchange directory `dir`. Blocking I/O.
#[must_use]
pub fn permission_warning(dir: &Path) -> Option<String> {
    fs::metadata(dir)
        .is_ok_and(|found| found.permissions().mode() & 0o002 != 0)
        .then(|| format!("any user can write to {0}, and so request a restore: run `chmod o-rwx {0}`", dir.display()))
}

/// Creates the exchange directory in `agent_dir`, and copies the legacy files into it.
pub fn create(agent_dir: &Path) -> io::Result<()> {
    let (dir, temp) = (agent_dir.join(FOLDER), agent_dir.join("exchange.part"));
    match fs::symlink_metadata(&dir) {
        Ok(_) => return drop_stale_request(agent_dir, &dir),
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        Err(_) => {}
    }
    match fs::remove_dir_all(&temp) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    fs::create_dir(&temp)?;
    // Group-writable and setgid, because the agent and the archiver may run as two users with a common group.
    fs::set_permissions(&temp, Permissions::from_mode(0o2770))?;
    for name in LEGACY_FILES {
        if let Ok(content) = read(&agent_dir.join(name)) {
            write_shared(&temp.join(name), &content)?;
        }
    }
    fs::rename(temp, dir)
}

/// Removes a restore request that became stale while an older agent, which ignores the exchange directory, was running. The
/// restore would otherwise run again. A request that the agent still waits for is kept.
fn drop_stale_request(agent_dir: &Path, dir: &Path) -> io::Result<()> {
    let (request_file, legacy_status) = (dir.join(restore_request::REQUEST_FILE), agent_dir.join(backup_status::FILE));
    // A regular file shows that an older agent has run, because the current agent keeps a symlink here.
    let older_ran = fs::symlink_metadata(legacy_status).is_ok_and(|metadata| metadata.is_file());
    let (true, Ok(request)) = (older_ran, read(&request_file)) else { return Ok(()) };
    let progress = match read(&agent_dir.join(PROGRESS_FILE)) {
        // Keep the request: this user cannot read the progress file. Leave the check to the agent's dedicated user.
        Err(error) if error.kind() != ErrorKind::NotFound => return Ok(()),
        progress => progress.unwrap_or_default(),
    };
    let [request, progress] = [request, progress].map(|text| serde_json::from_slice::<Value>(&text).unwrap_or_default());
    let is_awaited = progress["over"] == false && progress["id"] == request["id"];
    if is_awaited { Ok(()) } else { fs::remove_file(request_file) }
}

/// Copies the backup status that an older agent left in `agent_dir` to the existing exchange directory `dir`, unless `dir`
/// already has one. With that status, the server keeps retaining unarchived WAL or binlog.
pub fn migrate_status(agent_dir: &Path, dir: &Path) {
    let (from, to) = (agent_dir.join(backup_status::FILE), dir.join(backup_status::FILE));
    let copied = match fs::symlink_metadata(&to) {
        Err(error) if error.kind() == ErrorKind::NotFound => read(&from).and_then(|content| write_shared(&to, &content)),
        _ => Ok(()),
    };
    if let Err(error) = copied {
        tracing::debug!(%error, "The backup status is not known yet");
    }
}

/// Links the backup status into `agent_dir`, so that after a downgrade the server still retains unarchived WAL or binlog.
pub(crate) fn link_legacy_status(agent_dir: &Path) {
    let temp = agent_dir.join("backup.link");
    let _stale = fs::remove_file(&temp);
    let linked = fs::symlink(Path::new(FOLDER).join(backup_status::FILE), &temp)
        .and_then(|()| fs::rename(&temp, agent_dir.join(backup_status::FILE)));
    if let Err(error) = linked {
        tracing::debug!(%error, "Cannot publish the backup status for older agents");
    }
}

/// Reads a file that another user may have written.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    read_tail(path, MAX_FILE_BYTES)
}

/// Reads the last `max` bytes of an untrusted file. It follows no link and does not block on a pipe.
pub(crate) fn read_tail(path: &Path, max: u64) -> io::Result<Vec<u8>> {
    let flags = i32::try_from((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits()).map_err(io::Error::other)?;
    let mut file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    file.seek(SeekFrom::Start(metadata.len().saturating_sub(max)))?;
    let mut text = Vec::new();
    file.take(max).read_to_end(&mut text)?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn legacy_files_are_copied_only_once() {
        let agent_dir = tempfile::tempdir().unwrap();
        fs::write(agent_dir.path().join("backup.json"), "stored").unwrap();
        fs::create_dir(agent_dir.path().join("exchange.part")).unwrap();
        create(agent_dir.path()).unwrap();
        let status = agent_dir.path().join("exchange/backup.json");
        assert_eq!(read(&status).unwrap(), b"stored");
        fs::remove_file(&status).unwrap();
        create(agent_dir.path()).unwrap();
        assert!(read(&status).is_err(), "a removed file is not copied again");
        fs::write(&status, "more").unwrap();
        link_legacy_status(agent_dir.path());
        assert_eq!(fs::read(agent_dir.path().join("backup.json")).unwrap(), b"more");
    }

    #[test]
    fn restore_request_is_removed_after_a_downgrade_unless_the_agent_still_awaits_it() {
        let agent_dir = tempfile::tempdir().unwrap();
        let write = |name: &str, content: &str| fs::write(agent_dir.path().join(name), content).unwrap();
        let has_request = || {
            create(agent_dir.path()).unwrap();
            agent_dir.path().join("exchange/restore-wish.json").exists()
        };
        create(agent_dir.path()).unwrap();
        write("exchange/restore-wish.json", r#"{"id":7}"#);
        assert!(has_request(), "the request is kept without a downgrade");
        write("backup.json", "an older agent's");
        write(PROGRESS_FILE, r#"{"id":7,"over":false}"#);
        assert!(has_request(), "the request is kept while its restore runs");
        write(PROGRESS_FILE, r#"{"id":8,"over":false}"#);
        assert!(!has_request(), "the request is removed if another restore runs");
    }

    #[test]
    fn read_refuses_links_and_directories() {
        let dir = tempfile::tempdir().unwrap();
        let (token, link) = (dir.path().join("token"), dir.path().join("restore.log"));
        fs::write(&token, "0123456789").unwrap();
        fs::symlink(&token, &link).unwrap();
        assert!(read(&link).is_err());
        assert_eq!(read_tail(&token, 3).unwrap(), b"789");
        assert!(read(dir.path()).is_err(), "a directory is refused");
    }
}
