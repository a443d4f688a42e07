//! PostgreSQL: placeholder history files that make a promotion skip timeline IDs.
//!
//! A promoted server takes the first timeline ID that has no history file. Servers that are promoted independently would take the
//! same ID, and not even PostgreSQL could tell their histories apart. So each epoch (one primary's term) has its own ID, and a
//! placeholder fills in for an epoch that created no timeline:
//!
//! ```text
//!   epoch      5           6  (its primary died at once)        7
//!   timeline   8           9  a comment, "1 <tab> 0/1 …"        10  "8 <tab> 0/3000000 …"
//! ```
//!
//! To the server, a placeholder is a timeline that forked from timeline 1 before any record. The server never switches to a
//! placeholder, and must not find one as the newest timeline at startup. So placeholders above the newest real timeline are
//! removed before a start. A placeholder has one entry, because archive tools treat a history without entries as corrupt.
//!
//! The history file of a timeline without any received WAL is removed too. A WAL receiver fetches that file before the timeline's
//! WAL. At the next start the server would target that timeline, even if its own history has diverged from it. It would then fail
//! to start, or replay too far. The file is fetched again later.

use std::io::Read as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use regent_sys::fs::{self, File, OpenOptions};

use crate::account::Account;
pub use crate::compat::timelines::*;
use crate::error::Error;
use crate::files::{no_follow, remove, sync_dir, write_durably};
use crate::wal;

/// A placeholder's first line. It identifies the file, because PostgreSQL writes no comments.
const MARKER_LINE: &str = "# no timeline: Regent gives each epoch a number of its own\n";

const DUMMY_ENTRY: &str = "1\t0/1\tno timeline\n";

/// The limit on consecutive placeholders. Writing this many takes a second, and so many epochs without a primary are unrealistic.
const MAX_SKIPPED: u32 = 100_000;

/// Writes placeholders between the newest timeline and `next`, so that a promotion takes `next`. Returns their number. With
/// `archive`, they are marked as ready for archiving.
///
/// # Errors
/// Too many placeholders are needed, or a file cannot be written or synced.
pub fn skip_to(pg_wal: &Path, next: u32, archive: bool) -> Result<usize, Error> {
    let owner = fs::metadata(pg_wal).map_err(Error::path("inspect", pg_wal))?;
    let owner = Account::owner_of(&owner);
    // Count history files, not segments: an interrupted promotion may have created a segment but no history file.
    let newest = wal::timelines_with_history(pg_wal)?.last().copied().unwrap_or(1);
    if next.saturating_sub(newest) > MAX_SKIPPED {
        return Err(Error::Refused(format!(
            "timeline {next} is too far beyond the newest one here, {newest}: reclone this member"
        )));
    }
    let missing = newest.saturating_add(1)..next;
    let histories: Vec<PathBuf> = missing.clone().map(|timeline| path_of(pg_wal, timeline)).collect();
    write_linked(&histories, &placeholder(), &owner)?;
    if archive {
        let ready = missing.map(|timeline| pg_wal.join(format!("archive_status/{timeline:08X}.history.ready")));
        write_linked(&ready.collect::<Vec<_>>(), "", &owner)?;
    }
    Ok(histories.len())
}

/// The content of a placeholder.
#[must_use]
pub fn placeholder() -> String {
    format!("{MARKER_LINE}{DUMMY_ENTRY}")
}

/// Makes the archiver skip these files. Segments then count as archived. History files only lose their `.ready` file, so they are
/// queued for archiving again after a crash.
///
/// # Errors
/// A name is not that of a WAL file, or a file cannot be renamed or removed.
pub fn skip_archiving(pg_wal: &Path, names: &[String]) -> Result<(), Error> {
    for name in names {
        if !name.bytes().all(|byte| byte == b'.' || byte.is_ascii_alphanumeric()) {
            return Err(Error::Refused(format!("{name} is not a WAL file")));
        }
        let status = |status: &str| pg_wal.join(format!("archive_status/{name}.{status}"));
        let ready = status("ready");
        if name.ends_with(".history") {
            remove(&ready)?;
        } else if ready.exists() {
            fs::rename(&ready, status("done")).map_err(Error::path("rename", &ready))?;
        }
    }
    Ok(())
}

/// Durably creates identical files in one directory. All but one are hard links, because syncing each file on a slow disk would
/// delay the promotion. The files must not be modified in place: see [`unshare_placeholders`].
fn write_linked(paths: &[PathBuf], text: &str, owner: &Account) -> Result<(), Error> {
    let Some((mut written, others)) = paths.split_first() else { return Ok(()) };
    write_durably(written, text, Some(owner))?;
    for path in others {
        // Some file systems have no hard links, or limit their number, so fall back to writing a new file.
        if fs::hard_link(written, path).is_err() {
            write_durably(path, text, Some(owner))?;
            written = path;
        }
    }
    sync_dir(written.parent().unwrap_or_else(|| Path::new("/")))
}

/// Removes trailing placeholders and history files without received WAL, and returns their number. The server must be stopped.
pub fn remove_unused(pg_wal: &Path) -> Result<usize, Error> {
    let mut removed = 0;
    let received = wal::timelines_with_wal(pg_wal)?;
    for timeline in wal::timelines_with_history(pg_wal)?.into_iter().rev() {
        let path = path_of(pg_wal, timeline);
        if received.contains(&timeline) && !is_placeholder(&path)? {
            break;
        }
        remove(&path)?;
        removed += 1;
    }
    if removed > 0 {
        sync_dir(pg_wal)?;
    }
    Ok(removed)
}

/// Breaks the hard links between placeholders before a rewind. `pg_rewind` overwrites files in place, and the source may have a
/// real history file for one of these IDs, which would change all linked files.
pub(crate) fn unshare_placeholders(pg_wal: &Path) -> Result<(), Error> {
    for timeline in wal::timelines_with_history(pg_wal)? {
        let path = path_of(pg_wal, timeline);
        let file = fs::symlink_metadata(&path).map_err(Error::path("inspect", &path))?;
        if file.nlink() > 1 && is_placeholder(&path)? {
            write_durably(&path, &placeholder(), Some(&Account::owner_of(&file)))?;
        }
    }
    Ok(())
}

fn path_of(pg_wal: &Path, timeline: u32) -> PathBuf {
    pg_wal.join(format!("{timeline:08X}.history"))
}

fn is_placeholder(path: &Path) -> Result<bool, Error> {
    let file: File = OpenOptions::new().read(true).custom_flags(no_follow()).open(path).map_err(Error::path("open", path))?;
    let mut prefix = Vec::new();
    file.take(MARKER_LINE.len() as u64).read_to_end(&mut prefix).map_err(Error::path("read", path))?;
    Ok(prefix == MARKER_LINE.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(pg_wal: &Path) -> Vec<String> {
        let mut names: Vec<String> =
            fs::read_dir(pg_wal).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
        names.sort_unstable();
        names
    }

    #[test]
    fn skipped_timelines_get_placeholders_and_trailing_ones_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let pg_wal = dir.path();
        fs::write(pg_wal.join("00000005.history"), "4\t0/3000000\tx\n").unwrap();
        // Left by a promotion that was interrupted before it wrote its history file.
        fs::write(pg_wal.join("000000060000000000000003"), "").unwrap();
        assert_eq!(skip_to(pg_wal, 6, false).unwrap(), 0, "the next timeline needs no placeholder");
        assert_eq!(skip_to(pg_wal, 8, false).unwrap(), 2);
        assert_eq!(skip_to(pg_wal, 8, false).unwrap(), 0, "a second call changes nothing");
        assert_eq!(crate::wal::parse_history(&fs::read_to_string(path_of(pg_wal, 7)).unwrap()), Ok(vec![(1, 1)]));

        fs::write(path_of(pg_wal, 8), "5\t0/3000060\tx\n").unwrap();
        fs::write(pg_wal.join("000000080000000000000003"), "").unwrap();
        assert_eq!(remove_unused(pg_wal).unwrap(), 0, "placeholders needed to find timeline 8 are kept");
        assert_eq!(skip_to(pg_wal, 11, false).unwrap(), 2);
        assert_eq!(remove_unused(pg_wal).unwrap(), 2);
        assert_eq!(names(pg_wal).len(), 6);

        fs::write(path_of(pg_wal, 9), "8\t0/3000090\tx\n").unwrap();
        assert_eq!(remove_unused(pg_wal).unwrap(), 1, "a history file without WAL is removed");
        skip_to(pg_wal, u32::MAX, false).unwrap_err();
        assert_eq!(names(pg_wal).len(), 6);
    }

    #[test]
    fn placeholders_are_queued_for_archiving_and_can_be_withdrawn() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("archive_status")).unwrap();
        assert_eq!(skip_to(dir.path(), 3, true).unwrap(), 1);
        assert_eq!(names(&dir.path().join("archive_status")), ["00000002.history.ready"]);
        let partial = "000000010000000000000003.partial";
        fs::write(dir.path().join(format!("archive_status/{partial}.ready")), "").unwrap();
        skip_archiving(dir.path(), &["00000002.history".to_owned(), partial.to_owned(), "00000003.history".to_owned()]).unwrap();
        assert_eq!(names(&dir.path().join("archive_status")), [format!("{partial}.done")]);
        skip_archiving(dir.path(), &["../x".to_owned()]).unwrap_err();
    }

    #[test]
    fn unused_placeholder_history_file_with_only_the_marker_line_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(path_of(dir.path(), 2), MARKER_LINE).unwrap();
        assert_eq!(remove_unused(dir.path()).unwrap(), 1);
    }
}
