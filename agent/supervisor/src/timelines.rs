//! PostgreSQL: placeholder history files for skipped timelines.
//!
//! A server that is promoted takes the first number that has no history file. Servers that are promoted apart would both take the
//! same one, and nothing could tell their histories apart afterwards, PostgreSQL included. So each epoch has a number of its own,
//! and where an earlier epoch left none behind, a place-holder stands for it:
//!
//! ```text
//!   epoch      5           6  (its primary died at once)        7
//!   timeline   8           9  a comment, "1 <tab> 0/1 …"        10  "8 <tab> 0/3000000 …"
//! ```
//!
//! To a server such a file is the history of a timeline that left the first one before any record: it neither changes to it, nor may
//! it find it as the newest when it starts. Those which no real timeline followed are removed before that. Tools that read archives
//! take a history without any entry for a broken one.
//!
//! So is the history of a timeline of which nothing was received. A server that receives fetches it first; were it there at the next
//! start, the server would go for that timeline, though its own history may have left the way there: it would not start, or replay
//! more than it may. It is fetched again.

use std::io::Read as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use regent_sys::fs::{self, File, OpenOptions};

use crate::account::Account;
use crate::error::Error;
use crate::files::{no_follow, remove, sync_dir, write_durably};
use crate::wal;

/// How a place-holder begins. By the first letter it is told from a history: PostgreSQL writes no comments.
const NOTE: &str = "# no timeline: Regent gives each epoch a number of its own\n";

/// What else it says.
const ENTRY: &str = "1\t0/1\tno timeline\n";

/// So many in a row: a second's work, and more epochs without a primary than anybody sits through.
const MOST: u32 = 100_000;

/// Fills up the numbers between the newest timeline in `folder` (`pg_wal`) and `next`, which a promotion will then take: how many.
/// With `archive`, the server's archiver gets them at once.
///
/// # Errors
/// There are too many of them, or a file cannot be written or synced.
pub fn pass(folder: &Path, next: u32, archive: bool) -> Result<usize, Error> {
    let owner = fs::metadata(folder).map_err(Error::path("look at", folder))?;
    let owner = Account::owning(&owner);
    // Not by the segments: a promotion makes the first one before the history file, and may have ended in between.
    let newest = wal::histories(folder)?.last().copied().unwrap_or(1);
    if next.saturating_sub(newest) > MOST {
        return Err(Error::Refused(format!(
            "timeline {next} is too far beyond the newest one here, {newest}: reclone this member"
        )));
    }
    let missing = newest.saturating_add(1)..next;
    let histories: Vec<PathBuf> = missing.clone().map(|timeline| path_of(folder, timeline)).collect();
    write_alike(&histories, &placeholder(), &owner)?;
    if archive {
        let ready = missing.map(|timeline| folder.join(format!("archive_status/{timeline:08X}.history.ready")));
        write_alike(&ready.collect::<Vec<_>>(), "", &owner)?;
    }
    Ok(histories.len())
}

/// The text of a place-holder.
#[must_use]
pub fn placeholder() -> String {
    format!("{NOTE}{ENTRY}")
}

/// The archiver is to leave out these files of `folder` (`pg_wal`) from now on. Segments then count as archived; histories do not,
/// and are offered again after a crash.
///
/// # Errors
/// A name is none of a file of the WAL, or a file cannot be renamed or removed.
pub fn withdraw(folder: &Path, names: &[String]) -> Result<(), Error> {
    for name in names {
        if !name.bytes().all(|byte| byte == b'.' || byte.is_ascii_alphanumeric()) {
            return Err(Error::Refused(format!("{name} is not a WAL file")));
        }
        let status = |status: &str| folder.join(format!("archive_status/{name}.{status}"));
        let ready = status("ready");
        if name.ends_with(".history") {
            remove(&ready)?;
        } else if ready.exists() {
            fs::rename(&ready, status("done")).map_err(Error::path("rename", &ready))?;
        }
    }
    Ok(())
}

/// Files of one text in one folder, durably. One is written, the others are links to it: a promotion waits, and disks may be slow.
/// Nobody may write into one of them: see [`unlink_placeholders`].
fn write_alike(paths: &[PathBuf], text: &str, owner: &Account) -> Result<(), Error> {
    let Some((mut written, others)) = paths.split_first() else { return Ok(()) };
    write_durably(written, text, Some(owner))?;
    for path in others {
        // Not every volume knows links, or as many to one file.
        if fs::hard_link(written, path).is_err() {
            write_durably(path, text, Some(owner))?;
            written = path;
        }
    }
    sync_dir(written.parent().unwrap_or_else(|| Path::new("/")))
}

/// Removes the place-holders that no timeline followed, and histories that nothing was received of: how many. For a server that does
/// not run.
///
/// # Errors
/// A file cannot be read or removed.
pub fn forget_unused(folder: &Path) -> Result<usize, Error> {
    let mut forgotten = 0;
    let received = wal::received(folder)?;
    for timeline in wal::histories(folder)?.into_iter().rev() {
        let path = path_of(folder, timeline);
        if received.contains(&timeline) && !is_placeholder(&path)? {
            break;
        }
        remove(&path)?;
        forgotten += 1;
    }
    if forgotten > 0 {
        sync_dir(folder)?;
    }
    Ok(forgotten)
}

/// Makes each place-holder a file of its own, before a rewind. `pg_rewind` writes its source's files into those that are there: the
/// source may have a real history under one of these numbers, and what is linked would be mixed.
pub(crate) fn unlink_placeholders(folder: &Path) -> Result<(), Error> {
    for timeline in wal::histories(folder)? {
        let path = path_of(folder, timeline);
        let file = fs::symlink_metadata(&path).map_err(Error::path("look at", &path))?;
        if file.nlink() > 1 && is_placeholder(&path)? {
            write_durably(&path, &placeholder(), Some(&Account::owning(&file)))?;
        }
    }
    Ok(())
}

fn path_of(folder: &Path, timeline: u32) -> PathBuf {
    folder.join(format!("{timeline:08X}.history"))
}

fn is_placeholder(path: &Path) -> Result<bool, Error> {
    let file: File = OpenOptions::new().read(true).custom_flags(no_follow()).open(path).map_err(Error::path("open", path))?;
    let mut begins = Vec::new();
    file.take(NOTE.len() as u64).read_to_end(&mut begins).map_err(Error::path("read", path))?;
    Ok(begins == NOTE.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(folder: &Path) -> Vec<String> {
        let mut names: Vec<String> =
            fs::read_dir(folder).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
        names.sort_unstable();
        names
    }

    #[test]
    fn numbers_without_a_timeline_are_filled_up_and_those_that_no_timeline_followed_are_removed_again() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path();
        fs::write(folder.join("00000005.history"), "4\t0/3000000\tx\n").unwrap();
        // Of a promotion that ended before its history file was there.
        fs::write(folder.join("000000060000000000000003"), "").unwrap();
        assert_eq!(pass(folder, 6, false).unwrap(), 0, "it is the next one");
        assert_eq!(pass(folder, 8, false).unwrap(), 2);
        assert_eq!(pass(folder, 8, false).unwrap(), 0, "once is enough");
        assert_eq!(crate::wal::parse_history(&fs::read_to_string(path_of(folder, 7)).unwrap()), Ok(vec![(1, 1)]));

        fs::write(path_of(folder, 8), "5\t0/3000060\tx\n").unwrap();
        fs::write(folder.join("000000080000000000000003"), "").unwrap();
        assert_eq!(forget_unused(folder).unwrap(), 0, "timeline 8 could not be found without them");
        assert_eq!(pass(folder, 11, false).unwrap(), 2);
        assert_eq!(forget_unused(folder).unwrap(), 2);
        assert_eq!(names(folder).len(), 6);

        fs::write(path_of(folder, 9), "8\t0/3000090\tx\n").unwrap();
        assert_eq!(forget_unused(folder).unwrap(), 1, "it was heard of and never received");
        pass(folder, u32::MAX, false).unwrap_err();
        assert_eq!(names(folder).len(), 6);
    }

    #[test]
    fn the_archiver_gets_them_too() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("archive_status")).unwrap();
        assert_eq!(pass(dir.path(), 3, true).unwrap(), 1);
        assert_eq!(names(&dir.path().join("archive_status")), ["00000002.history.ready"]);
        let rest = "000000010000000000000003.partial";
        fs::write(dir.path().join(format!("archive_status/{rest}.ready")), "").unwrap();
        withdraw(dir.path(), &["00000002.history".to_owned(), rest.to_owned(), "00000003.history".to_owned()]).unwrap();
        assert_eq!(names(&dir.path().join("archive_status")), [format!("{rest}.done")]);
        withdraw(dir.path(), &["../x".to_owned()]).unwrap_err();
    }

    #[test]
    fn a_place_holder_without_an_entry_is_one_too() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(path_of(dir.path(), 2), NOTE).unwrap();
        assert_eq!(forget_unused(dir.path()).unwrap(), 1);
    }
}
