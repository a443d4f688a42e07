//! The directory for files exchanged between the agent and the archiver. In a pod, it is the only part of the agent's directory
//! that the archiver's container sees. That container runs as the database user and may execute code stored in the data.

use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use regent_sys::file::write_shared;
use regent_sys::fs::{self, OpenOptions, Permissions};
use rustix::fs::OFlags;
use serde_json::Value;

/// Its name there.
pub const FOLDER: &str = "exchange";
/// Older agents have it in their directory itself.
const SAID: [&str; 3] = ["backup.json", "restore-wish.json", "restore-told.json"];
/// How far a restore is that the agent was asked for; in its own directory.
pub const STEP: &str = "restore-step.json";
/// No word is longer, in bytes.
const WORD: u64 = 16 << 20;

/// Makes the folder in `home`, the agent's directory, with what was said before.
///
/// # Errors
/// It is not there, and cannot be made.
pub fn make(home: &Path) -> io::Result<()> {
    let (folder, part) = (home.join(FOLDER), home.join("exchange.part"));
    match fs::symlink_metadata(&folder) {
        Ok(_) => return forget_wish(home, &folder),
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        Err(_) => {}
    }
    match fs::remove_dir_all(&part) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    fs::create_dir(&part)?;
    // Two users may write there, who have a group in common.
    fs::set_permissions(&part, Permissions::from_mode(0o2770))?;
    for name in SAID {
        if let Ok(word) = read(&home.join(name)) {
            write_shared(&part.join(name), &word)?;
        }
    }
    fs::rename(part, folder)
}

/// An older agent was here meanwhile, which leaves word in `home`: what was wanted in the folder is over, and would begin anew. Only what the
/// agent still waits for goes on.
fn forget_wish(home: &Path, folder: &Path) -> io::Result<()> {
    let (wanted, of_older) = (folder.join(SAID[1]), home.join(SAID[0]));
    // It has put a file of its own in the place of the link.
    let was_here = fs::symlink_metadata(of_older).is_ok_and(|about| about.is_file());
    let (true, Ok(wish)) = (was_here, read(&wanted)) else { return Ok(()) };
    let step = match read(&home.join(STEP)) {
        // The agent has a user of its own, who knows.
        Err(error) if error.kind() != ErrorKind::NotFound => return Ok(()),
        step => step.unwrap_or_default(),
    };
    let [wish, step] = [wish, step].map(|text| serde_json::from_slice::<Value>(&text).unwrap_or_default());
    let is_awaited = step["over"] == false && step["id"] == wish["id"];
    if is_awaited { Ok(()) } else { fs::remove_file(wanted) }
}

/// The same in a folder that is there and lies elsewhere: the server goes on keeping what the backups lack.
pub fn bring(home: &Path, folder: &Path) {
    let (from, to) = (home.join(SAID[0]), folder.join(SAID[0]));
    let brought = match fs::symlink_metadata(&to) {
        Err(error) if error.kind() == ErrorKind::NotFound => read(&from).and_then(|word| write_shared(&to, &word)),
        _ => Ok(()),
    };
    if let Err(error) = brought {
        tracing::debug!(%error, "The backup status is not known yet");
    }
}

/// An older agent that comes back finds in `home` how the backups are: its server keeps what they lack.
pub(crate) fn lead_older(home: &Path) {
    let part = home.join("backup.link");
    let _left = fs::remove_file(&part);
    let made = fs::symlink(Path::new(FOLDER).join(SAID[0]), &part).and_then(|()| fs::rename(&part, home.join(SAID[0])));
    if let Err(error) = made {
        tracing::debug!(%error, "Cannot publish the backup status for older agents");
    }
}

/// A word that was left.
///
/// # Errors
/// There is none.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    read_end(path, WORD)
}

/// The last `most` bytes of a file that another user may have put there: no link leads elsewhere, and no pipe holds anybody up.
///
/// # Errors
/// It is no file, or cannot be read.
pub(crate) fn read_end(path: &Path, most: u64) -> io::Result<Vec<u8>> {
    let flags = i32::try_from((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits()).map_err(io::Error::other)?;
    let mut file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    let about = file.metadata()?;
    if !about.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    file.seek(SeekFrom::Start(about.len().saturating_sub(most)))?;
    let mut text = Vec::new();
    file.take(most).read_to_end(&mut text)?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_said_before_comes_along_once() {
        let home = tempfile::tempdir().unwrap();
        fs::write(home.path().join("backup.json"), "stored").unwrap();
        fs::create_dir(home.path().join("exchange.part")).unwrap();
        make(home.path()).unwrap();
        let said = home.path().join("exchange/backup.json");
        assert_eq!(read(&said).unwrap(), b"stored");
        fs::remove_file(&said).unwrap();
        make(home.path()).unwrap();
        assert!(read(&said).is_err(), "it is over and done with");
        fs::write(&said, "more").unwrap();
        lead_older(home.path());
        assert_eq!(fs::read(home.path().join("backup.json")).unwrap(), b"more");
    }

    #[test]
    fn after_an_older_agent_only_what_is_still_waited_for_is_done() {
        let home = tempfile::tempdir().unwrap();
        let write = |name: &str, word: &str| fs::write(home.path().join(name), word).unwrap();
        let wanted = || {
            make(home.path()).unwrap();
            home.path().join("exchange/restore-wish.json").exists()
        };
        make(home.path()).unwrap();
        write("exchange/restore-wish.json", r#"{"id":7}"#);
        assert!(wanted(), "no older one was there");
        write("backup.json", "an older agent's");
        write(STEP, r#"{"id":7,"over":false}"#);
        assert!(wanted(), "it goes on");
        write(STEP, r#"{"id":8,"over":false}"#);
        assert!(!wanted(), "it was asked for another one");
    }

    #[test]
    fn nobody_is_led_to_a_file_that_the_other_user_may_not_read() {
        let folder = tempfile::tempdir().unwrap();
        let (token, word) = (folder.path().join("token"), folder.path().join("restore.log"));
        fs::write(&token, "0123456789").unwrap();
        fs::symlink(&token, &word).unwrap();
        assert!(read(&word).is_err());
        assert_eq!(read_end(&token, 3).unwrap(), b"789");
        assert!(read(folder.path()).is_err(), "it is a folder");
    }
}
