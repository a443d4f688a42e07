//! MariaDB: repairs the relay log index after an interrupted purge.
//!
//! A purge removes the relay logs from first to last, then their index, and only then resets the applier's position. CHANGE
//! MASTER, START SLAVE and RESET SLAVE each cause a purge, and Regent issues them only when everything is applied. A server that
//! is killed during a purge finds references to missing files. It then opens no relay log, and can neither replicate nor report
//! its position.
//!
//! ```text
//!   relay.index      relay.000002 ✗  relay.000003        leading entries for missing files are removed
//!   relay-log.info   relay.000002 ✗                      this file is removed: the applier starts at the first remaining log,
//!                                                        and skips applied transactions by GTID
//! ```
//!
//! A log without its magic bytes is dropped from the index too, because the server was killed while creating it. No log file is
//! deleted. A gap in the middle cannot come from a purge, so nothing is changed in that case.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use regent_sys::fs::{self, OpenOptions};

use crate::account::Account;
pub use crate::compat::relay::*;
use crate::error::Error;
use crate::files::{no_follow, remove, sync_dir, write_durably};

/// Base name of the relay logs: `--relay-log`.
pub const RELAY_LOG: &str = "relay";

/// The file that stores the applier's position. Its first line is a line count, and its second names the current relay log.
const INFO_FILE: &str = "relay-log.info";

/// The size of a log's magic bytes. A newly created log may lack them, and the server then opens neither it nor any later log.
const MAGIC_LEN: u64 = 4;

/// The size limit of a valid index, which has one line per 128 MiB log.
const INDEX_MAX: u64 = 1 << 20;

/// Repairs the relay log metadata so that the server can open the logs. Returns the number of stale references.
pub fn repair(data_dir: &Path) -> Result<usize, Error> {
    let (index, info) = (data_dir.join(format!("{RELAY_LOG}.index")), data_dir.join(INFO_FILE));
    let listed = read_lines(&index)?;
    let mut known = listed.clone();
    if known.is_empty() {
        known = list_logs(data_dir)?;
    }
    let mut sizes = BTreeMap::new();
    for name in &known {
        let path = data_dir.join(name);
        sizes.insert(name, fs::if_exists(fs::metadata(&path)).map_err(Error::path("inspect", &path))?.map(|file| file.len()));
    }
    let size = |name: &String| sizes[name];
    let missing = known.iter().take_while(|name| size(name).is_none()).count();
    if known[missing..].iter().any(|name| size(name).is_none()) {
        return Ok(0);
    }
    let kept: Vec<String> = known[missing..].iter().filter(|name| size(name) >= Some(MAGIC_LEN)).cloned().collect();
    let mut removed = known.len() - kept.len();
    if kept != listed {
        let meta = fs::metadata(data_dir).map_err(Error::path("inspect", data_dir))?;
        let owner = Account::owner_of(&meta);
        write_durably(&index, &kept.iter().map(|name| format!("{name}\n")).collect::<String>(), Some(&owner))?;
    }
    // Remove the info file unless it names a remaining log. It is empty if the power failed before it was written.
    if info.exists() && read_lines(&info)?.get(1).is_none_or(|current| !kept.contains(current)) {
        remove(&info)?;
        sync_dir(data_dir)?;
        removed += 1;
    }
    Ok(removed)
}

/// Links the relay logs of MySQL or MariaDB into `<data>.unapplied-N`, so that they outlast a purge. Nothing removes that directory.
pub(crate) fn save(data_dir: &Path) -> Result<PathBuf, Error> {
    let owner = fs::metadata(data_dir).map_err(Error::path("inspect", data_dir))?;
    let name = |number: u32| PathBuf::from(format!("{}.unapplied-{number}", data_dir.display()));
    let saved = (1..u32::MAX).map(name).find(|path| !path.exists()).unwrap_or_default();
    fs::create_dir_with_mode(&saved, 0o700).map_err(Error::path("create", &saved))?;
    for log in list_logs(data_dir)? {
        fs::hard_link(data_dir.join(&log), saved.join(&log)).map_err(Error::path("link a relay log into", &saved))?;
    }
    fs::lchown(&saved, Some(owner.uid()), Some(owner.gid())).map_err(Error::path("change the owner of", &saved))?;
    sync_dir(&saved)?;
    saved.parent().map_or(Ok(()), sync_dir).map(|()| saved)
}

/// Empty if the file does not exist.
fn read_lines(path: &Path) -> Result<Vec<String>, Error> {
    let mut text = String::new();
    let file = OpenOptions::new().read(true).custom_flags(no_follow()).open(path);
    match file.and_then(|file| file.take(INDEX_MAX).read_to_string(&mut text)) {
        Ok(_) => Ok(text.lines().map(str::to_owned).collect()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(Error::path("read", path)(error)),
    }
}

/// The existing relay logs, oldest first, named as in the index.
fn list_logs(data_dir: &Path) -> Result<Vec<String>, Error> {
    let entries = match fs::read_dir(data_dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(Error::path("read", data_dir)(error)),
    };
    let mut numbers = Vec::new();
    for entry in entries {
        let name = entry.map_err(Error::path("read", data_dir))?.file_name();
        let digits = name.to_str().and_then(|name| name.strip_prefix(RELAY_LOG)?.strip_prefix('.'));
        numbers.extend(digits.filter(|digits| digits.len() >= 6).and_then(|digits| digits.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers.iter().map(|number| format!("./{RELAY_LOG}.{number:06}")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the repair. Returns the number of stale references, the index, and whether the applier's position was kept.
    fn run_repair(files: &[&str], index: Option<&str>, current: &str) -> (usize, String, bool) {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        files.iter().for_each(|name| fs::write(at(name), "events").unwrap());
        if let Some(index) = index {
            fs::write(at("relay.index"), index).unwrap();
        }
        fs::write(at(INFO_FILE), format!("5\n./{current}\n4\n\n4\n0\n")).unwrap();
        let count = repair(dir.path()).unwrap();
        assert_eq!(repair(dir.path()).unwrap(), 0, "a second repair changes nothing");
        assert!(files.iter().all(|name| at(name).exists()), "no relay log is removed");
        (count, fs::read_to_string(at("relay.index")).unwrap_or_default(), at(INFO_FILE).exists())
    }

    #[test]
    fn intact_logs_are_unchanged() {
        let index = "./relay.000002\n./relay.000003\n";
        assert_eq!(run_repair(&["relay.000002", "relay.000003"], Some(index), "relay.000002"), (0, index.to_owned(), true));
    }

    #[test]
    fn interrupted_purge_is_completed_from_any_step() {
        let index = "./relay.000002\n./relay.000003\n";
        let last = ("./relay.000003\n".to_owned(), false);
        assert_eq!(run_repair(&["relay.000003"], Some(index), "relay.000002"), (2, last.0, last.1));
        assert_eq!(run_repair(&[], Some(index), "relay.000002"), (3, String::new(), false));
        assert_eq!(run_repair(&[], None, "relay.000002"), (1, String::new(), false));
        let first = ("./relay.000001\n".to_owned(), false);
        assert_eq!(run_repair(&["relay.000001"], Some("./relay.000001\n"), "relay.000002"), (1, first.0, first.1));
    }

    #[test]
    fn missing_index_is_rebuilt_because_logs_may_hold_acknowledged_writes() {
        let found = run_repair(&["relay.000009", "relay.000010"], None, "relay.000009");
        assert_eq!(found, (0, "./relay.000009\n./relay.000010\n".to_owned(), true));
    }

    #[test]
    fn log_without_magic_bytes_is_dropped_from_the_index() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::write(at("relay.000001"), "").unwrap();
        assert_eq!(repair(dir.path()).unwrap(), 1);
        assert_eq!(fs::read_to_string(at("relay.index")).unwrap_or_default(), "");
        fs::write(at("relay.000002"), "events").unwrap();
        fs::write(at("relay.index"), "./relay.000001\n./relay.000002\n").unwrap();
        assert_eq!(repair(dir.path()).unwrap(), 1);
        assert_eq!(fs::read_to_string(at("relay.index")).unwrap(), "./relay.000002\n");
    }

    #[test]
    fn logs_with_a_gap_are_left_for_the_server_to_reject() {
        let index = "./relay.000002\n./relay.000003\n./relay.000004\n";
        assert_eq!(run_repair(&["relay.000002", "relay.000004"], Some(index), "relay.000002"), (0, index.to_owned(), true));
    }
}
