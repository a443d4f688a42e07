//! MariaDB: relay logs whose removal was interrupted.
//!
//! A server removes them file by file, first to last, then the index that lists them, and only then forgets the name that its
//! applier read last (CHANGE MASTER, START SLAVE and RESET SLAVE do so; Regent gives these orders only when all was applied). One that
//! is killed meanwhile finds names that lead nowhere, opens no relay log at all, and can neither follow nor tell what it holds.
//!
//! ```text
//!   relay.index      relay.000002 ✗  relay.000003        the first names lead nowhere: they go
//!   relay-log.info   relay.000002 ✗                      so does this file: the applier begins with the first log there is, and
//!                                                        leaves out what it knows by its GTID
//! ```
//!
//! A log without its first bytes goes from the index too: its server was killed as it made it. No log that is there is removed.
//! Logs that miss one in their middle were not removed by a server: they stay as they are.

use std::io::{self, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use regent_sys::fs::{self, OpenOptions};

use crate::account::Account;
use crate::error::Error;
use crate::files::{no_follow, remove, sync_dir, write_durably};

/// Base name of the relay logs: `--relay-log`.
pub const RELAY_LOG: &str = "relay";

/// The applier's place: a number of lines, the log's name, …
const PLACE: &str = "relay-log.info";

/// Bytes by which a log begins. One that was just made may lack them: no server opens it, nor any log after it.
const HEADER: u64 = 4;

/// An index has a line for each log of 128 MiB: what is longer than this is none.
const INDEX_MAX: u64 = 1 << 20;

/// Puts the relay logs in order, so that a server can open them: how many names led nowhere.
///
/// # Errors
/// A file cannot be read, written or removed.
pub fn mend(data_dir: &Path) -> Result<usize, Error> {
    let (index, place) = (data_dir.join(format!("{RELAY_LOG}.index")), data_dir.join(PLACE));
    let listed = lines(&index)?;
    let mut known = listed.clone();
    if known.is_empty() {
        known = logs(data_dir)?;
    }
    let size = |name: &String| fs::metadata(data_dir.join(name)).ok().map(|file| file.len());
    let lost = known.iter().take_while(|name| size(name).is_none()).count();
    if known[lost..].iter().any(|name| size(name).is_none()) {
        return Ok(0);
    }
    let kept: Vec<String> = known[lost..].iter().filter(|name| size(name) >= Some(HEADER)).cloned().collect();
    let mut mended = known.len() - kept.len();
    if kept != listed {
        let folder = fs::metadata(data_dir).map_err(Error::path("look at", data_dir))?;
        let owner = Account::owning(&folder);
        write_durably(&index, &kept.iter().map(|name| format!("{name}\n")).collect::<String>(), Some(&owner))?;
    }
    // Empty: the power failed before it was written.
    if place.exists() && lines(&place)?.get(1).is_none_or(|reads| !kept.contains(reads)) {
        remove(&place)?;
        sync_dir(data_dir)?;
        mended += 1;
    }
    Ok(mended)
}

/// None when there is no such file.
fn lines(path: &Path) -> Result<Vec<String>, Error> {
    let mut text = String::new();
    let file = OpenOptions::new().read(true).custom_flags(no_follow()).open(path);
    match file.and_then(|file| file.take(INDEX_MAX).read_to_string(&mut text)) {
        Ok(_) => Ok(text.lines().map(str::to_owned).collect()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(Error::path("read", path)(error)),
    }
}

/// The relay logs that lie there, oldest first, as an index names them.
fn logs(data_dir: &Path) -> Result<Vec<String>, Error> {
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

    /// What is left after `mend`: the index, and whether the applier's place is still known.
    fn mended(files: &[&str], index: Option<&str>, reads: &str) -> (usize, String, bool) {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        files.iter().for_each(|name| fs::write(at(name), "events").unwrap());
        if let Some(index) = index {
            fs::write(at("relay.index"), index).unwrap();
        }
        fs::write(at(PLACE), format!("5\n./{reads}\n4\n\n4\n0\n")).unwrap();
        let mended = mend(dir.path()).unwrap();
        assert_eq!(mend(dir.path()).unwrap(), 0, "once is enough");
        assert!(files.iter().all(|name| at(name).exists()), "no log is removed");
        (mended, fs::read_to_string(at("relay.index")).unwrap_or_default(), at(PLACE).exists())
    }

    #[test]
    fn logs_that_are_all_there_stay_as_they_are() {
        let index = "./relay.000002\n./relay.000003\n";
        assert_eq!(mended(&["relay.000002", "relay.000003"], Some(index), "relay.000002"), (0, index.to_owned(), true));
    }

    #[test]
    fn a_removal_is_carried_on_from_wherever_it_was_interrupted() {
        let index = "./relay.000002\n./relay.000003\n";
        let last = ("./relay.000003\n".to_owned(), false);
        assert_eq!(mended(&["relay.000003"], Some(index), "relay.000002"), (2, last.0, last.1));
        assert_eq!(mended(&[], Some(index), "relay.000002"), (3, String::new(), false));
        assert_eq!(mended(&[], None, "relay.000002"), (1, String::new(), false));
        let first = ("./relay.000001\n".to_owned(), false);
        assert_eq!(mended(&["relay.000001"], Some("./relay.000001\n"), "relay.000002"), (1, first.0, first.1));
    }

    #[test]
    fn logs_without_an_index_are_listed_again_for_they_may_hold_what_was_acknowledged() {
        let found = mended(&["relay.000009", "relay.000010"], None, "relay.000009");
        assert_eq!(found, (0, "./relay.000009\n./relay.000010\n".to_owned(), true));
    }

    #[test]
    fn a_log_that_was_only_just_made_is_not_listed() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::write(at("relay.000001"), "").unwrap();
        assert_eq!(mend(dir.path()).unwrap(), 1);
        assert_eq!(fs::read_to_string(at("relay.index")).unwrap_or_default(), "");
        fs::write(at("relay.000002"), "events").unwrap();
        fs::write(at("relay.index"), "./relay.000001\n./relay.000002\n").unwrap();
        assert_eq!(mend(dir.path()).unwrap(), 1);
        assert_eq!(fs::read_to_string(at("relay.index")).unwrap(), "./relay.000002\n");
    }

    #[test]
    fn logs_with_a_hole_are_left_to_the_server_which_refuses_them() {
        let index = "./relay.000002\n./relay.000003\n./relay.000004\n";
        assert_eq!(mended(&["relay.000002", "relay.000004"], Some(index), "relay.000002"), (0, index.to_owned(), true));
    }
}
