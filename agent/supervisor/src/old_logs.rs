//! Deletes old binlogs or WAL segments without the server's help. On a full volume, the server cannot start, or hangs in a purge.
//!
//! This module keeps what the server itself needs for its crash recovery and for users' replication slots. The agent decides what the
//! other members, the archive and CDC consumers need.

use std::io::{self, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Component, Path, PathBuf};

use regent_logformat::binlog::{FORMAT, HEADER, Header, MAGIC, number};
use regent_sys::fs::{self, OpenOptions};

use crate::account::Account;
use crate::binlog::INDEX_FILE;
use crate::error::Error;
use crate::files::{no_follow, remove, sync_dir, write_durably};
use crate::protocol::{DataRead, LogPoint, OldLog, OldLogs};
use crate::wal;

/// These bound the reply.
const BINLOGS_MAX: usize = 8;
const SEGMENTS_MAX: usize = 256;
/// The newest files always stay, because a crash may have interrupted a rotation.
const FILES_KEPT: usize = 2;

/// It ends a cycle of includes.
const CONFIG_FILES_MAX: usize = 200;
/// What surrounds a value in `postgresql.conf`.
const QUOTING: [char; 4] = [' ', '\t', '=', '\''];

const PREVIOUS_GTIDS: u8 = 35;
/// MariaDB: names the oldest binlog that a crash recovery needs, after four bytes of length.
const BINLOG_CHECKPOINT: u8 = 161;
const GTID_LIST: u8 = 163;

/// The offset of `checkPointCopy.redo` in `pg_control`.
const REDO_OFFSET: usize = 40;
/// The offset of `restart_lsn` in a slot's `state` file.
const RESTART_LSN_OFFSET: usize = 96;

pub(crate) fn list(data_dir: &Path) -> Result<OldLogs, Error> {
    if data_dir.join("PG_VERSION").exists() { old_segments(data_dir) } else { old_binlogs(data_dir) }
}

/// Deletes the listed files up to and including `last`, oldest first.
pub(crate) fn remove_through(data_dir: &Path, last: &str) -> Result<(), Error> {
    let files = list(data_dir)?.files;
    let end = files.iter().position(|file| file.name == last).ok_or_else(|| Error::Refused(format!("{last} is needed")))?;
    for file in &files[..=end] {
        remove(&data_dir.join(&file.name))?;
        // A segment has an archive status, and MariaDB's binlog has an index of GTIDs.
        let segment = file.name.strip_prefix("pg_wal/");
        remove(
            &segment.map_or_else(|| data_dir.join(format!("{}.idx", file.name)), |name| archive_status(data_dir, name, "done")),
        )?;
    }
    Ok(())
}

/// Drops deleted binlogs from the start of the index. The server must be stopped, because it keeps the index open.
pub(crate) fn repair_binlog_index(data_dir: &Path) -> Result<(), Error> {
    let (listed, present) = (binlog_index(data_dir)?, present_binlogs(data_dir)?);
    if present.is_empty() || present == listed {
        return Ok(());
    }
    let owner = Account::owner_of(&fs::metadata(data_dir).map_err(Error::path("inspect", data_dir))?);
    write_durably(&data_dir.join(INDEX_FILE), &(present.join("\n") + "\n"), Some(&owner))?;
    sync_dir(data_dir)
}

fn binlog_index(data_dir: &Path) -> Result<Vec<String>, Error> {
    Ok(crate::binlog::read(&data_dir.join(INDEX_FILE))?.unwrap_or_default().lines().map(str::to_owned).collect())
}

fn present_binlogs(data_dir: &Path) -> Result<Vec<String>, Error> {
    Ok(binlog_index(data_dir)?.into_iter().skip_while(|name| !data_dir.join(name).exists()).collect())
}

fn old_binlogs(data_dir: &Path) -> Result<OldLogs, Error> {
    // The server can write to the index, so only names of binlogs in the data directory count.
    let is_binlog = |name: &&str| name.strip_prefix("binlog.").is_some_and(|digits| digits.parse::<u64>().is_ok());
    let present = present_binlogs(data_dir)?;
    let names: Vec<&str> = present.iter().filter_map(|name| name.rsplit('/').next()).filter(is_binlog).collect();
    let head = |name: &&str| BinlogHead::read(&data_dir.join(name));
    // The newest file is empty if the volume was full at the rotation.
    let Some((newest, held)) = names.iter().enumerate().rev().take(FILES_KEPT).find_map(|(at, name)| Some((at, head(name)?)))
    else {
        return Ok(OldLogs::default());
    };
    let first_needed =
        held.checkpoint.as_ref().map_or(newest, |needed| names.iter().position(|name| name == needed).unwrap_or(0));
    let old = names.windows(2).take(first_needed.min(names.len().saturating_sub(FILES_KEPT)).min(BINLOGS_MAX));
    let size = |name: &str| size(&data_dir.join(name));
    let files =
        old.map_while(|pair| Some(OldLog { name: pair[0].to_owned(), bytes: size(pair[0]), end: head(&pair[1])?.point() }));
    Ok(OldLogs { files: files.collect(), held: Some(held.point()), total_bytes: names.iter().map(|name| size(name)).sum() })
}

/// The events at the start of a binlog, which describe the earlier ones.
struct BinlogHead {
    events: Vec<u8>,
    checkpoint: Option<String>,
}

impl BinlogHead {
    /// `None` if the file is encrypted, or ends before its list of GTIDs does.
    fn read(path: &Path) -> Option<Self> {
        let mut events = read_start(path).ok().filter(|bytes| bytes.starts_with(MAGIC))?;
        let (mut end, mut checkpoint, mut is_complete) = (MAGIC.len(), None, false);
        while let Some(header) = events[end..].first_chunk().map(Header::parse) {
            let Some(body) = usize::try_from(header.length).ok().and_then(|length| events[end..].get(HEADER..length)) else {
                break;
            };
            match header.kind {
                FORMAT | GTID_LIST => {}
                PREVIOUS_GTIDS => is_complete = true,
                BINLOG_CHECKPOINT => {
                    let name = body.get(4..)?.get(..usize::try_from(number(&body[..4])).ok()?)?;
                    (checkpoint, is_complete) = (Some(str::from_utf8(name).ok()?.to_owned()), true);
                }
                _ => break,
            }
            end += HEADER + body.len();
        }
        events.truncate(end);
        is_complete.then_some(Self { events, checkpoint })
    }

    fn point(&self) -> LogPoint {
        LogPoint::BinlogHead(hex::encode(&self.events))
    }
}

fn old_segments(data_dir: &Path) -> Result<OldLogs, Error> {
    // A copy that has not started yet recovers from the checkpoint in this file.
    if data_dir.join("backup_label").exists() {
        return Ok(OldLogs::default());
    }
    let redo = read_lsn(&data_dir.join("global/pg_control"), REDO_OFFSET)?;
    let needed_from = slot_positions(data_dir)?.into_iter().fold(redo, u64::min);
    let mut segments = wal::segments_by_position(&data_dir.join("pg_wal"))?;
    let bytes = segments.iter().map(|(name, _)| size(&data_dir.join("pg_wal").join(name))).max().unwrap_or(0);
    let total_bytes = bytes * segments.len() as u64;
    // With `archive_mode`, a segment without a status is due too: its `.ready` file may not have fitted on the volume.
    let (has, archives) = (|name: &str, status| archive_status(data_dir, name, status).exists(), may_archive(data_dir)?);
    let unarchived = segments.iter().position(|(name, _)| has(name, "ready") || (archives && !has(name, "done")));
    segments.truncate(unarchived.unwrap_or(usize::MAX).min(SEGMENTS_MAX));
    let files = segments.into_iter().map_while(|(name, [high, low])| {
        let end = (u64::from(high) << 32) + (u64::from(low) + 1) * bytes;
        // The record before the checkpoint may begin in the previous segment.
        (end + bytes <= needed_from).then(|| OldLog { name: format!("pg_wal/{name}"), bytes, end: LogPoint::Lsn(end) })
    });
    Ok(OldLogs { files: files.collect(), held: Some(LogPoint::Lsn(redo)), total_bytes })
}

/// Whether the last command line, a configuration file or one that it includes turns `archive_mode` on.
fn may_archive(data_dir: &Path) -> Result<bool, Error> {
    let mut files = config_files(data_dir).map_err(Error::path("read", data_dir))?;
    files.push(data_dir.join("postmaster.opts"));
    let mut next = 0;
    while let Some(path) = files.get(next).cloned() {
        next += 1;
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Ok(text) if next <= CONFIG_FILES_MAX => text,
            // Assume the worst of what cannot be read.
            _ => return Ok(true),
        };
        for setting in text.lines().filter_map(|line| line.split('#').next()).map(str::trim) {
            let lower = setting.to_ascii_lowercase();
            if lower.split_once("archive_mode").is_some_and(|(_, value)| !value.trim_start_matches(QUOTING).starts_with("off")) {
                return Ok(true);
            }
            if let Some((_, name)) = setting.split_once(QUOTING).filter(|_| lower.starts_with("include")) {
                let included = path.with_file_name(name.trim_matches(QUOTING));
                // The server's user writes these names, so root follows none that leaves the data directory.
                if !included.starts_with(data_dir) || included.components().any(|part| part == Component::ParentDir) {
                    return Ok(true);
                }
                let found = if included.is_dir() { config_files(&included) } else { Ok(vec![included]) };
                let Ok(found) = found else { return Ok(true) };
                files.extend(found);
            }
        }
    }
    Ok(false)
}

fn config_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(dir)?.filter_map(|entry| Some(entry.ok()?.path()));
    Ok(paths.filter(|path| path.extension().is_some_and(|end| end == "conf")).collect())
}

/// The `restart_lsn` of each slot that has one. The server's own values are never behind those in its files.
fn slot_positions(data_dir: &Path) -> Result<Vec<u64>, Error> {
    let slots = data_dir.join("pg_replslot");
    let mut positions = Vec::new();
    for slot in fs::read_dir(&slots).map_err(Error::path("read", &slots))? {
        let slot = slot.map_err(Error::path("read", &slots))?.path();
        // The server discards `NAME.tmp`, which is a slot that it has not finished creating or dropping.
        if slot.extension().is_none() && !slot.file_name().and_then(|name| name.to_str()).is_some_and(is_regents_slot) {
            positions.extend(Some(read_lsn(&slot.join("state"), RESTART_LSN_OFFSET)?).filter(|lsn| *lsn != 0));
        }
    }
    Ok(positions)
}

/// The agent knows what the archive and the members need. On a replica, the files of their slots can be minutes behind.
fn is_regents_slot(name: &str) -> bool {
    name == "regent_archive" || name.strip_prefix("regent_m").is_some_and(|id| id.parse::<u64>().is_ok())
}

fn archive_status(data_dir: &Path, segment: &str, status: &str) -> PathBuf {
    data_dir.join(format!("pg_wal/archive_status/{segment}.{status}"))
}

fn read_lsn(path: &Path, offset: usize) -> Result<u64, Error> {
    let lsn = |bytes: Vec<u8>| Some(u64::from_ne_bytes(*bytes.get(offset..)?.first_chunk()?));
    read_start(path)
        .and_then(|bytes| lsn(bytes).ok_or_else(|| io::ErrorKind::UnexpectedEof.into()))
        .map_err(Error::path("read", path))
}

fn read_start(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    OpenOptions::new().read(true).custom_flags(no_follow()).open(path)?.take(DataRead::LENGTH_MAX / 8).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn size(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |file| file.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(data_dir: &Path) -> Vec<String> {
        list(data_dir).unwrap().files.into_iter().map(|file| file.name).collect()
    }

    fn event(kind: u8, body: &[u8]) -> Vec<u8> {
        let length = u32::try_from(HEADER + body.len()).unwrap();
        [&[0, 0, 0, 0, kind, 0, 0, 0, 0][..], &length.to_le_bytes(), &[0; 6], body].concat()
    }

    #[test]
    fn binlogs_from_the_checkpoint_on_stay_and_the_index_follows_a_removal() {
        let dir = tempfile::tempdir().unwrap();
        let checkpoint = event(BINLOG_CHECKPOINT, b"\x0d\0\0\0binlog.000003");
        let head = [&MAGIC[..], &event(FORMAT, b""), &event(GTID_LIST, b""), &checkpoint].concat();
        for number in 1..=6 {
            let content = if number == 6 { Vec::new() } else { [&head[..], &event(2, b"a user's statement")].concat() };
            fs::write(dir.path().join(format!("binlog.00000{number}")), content).unwrap();
        }
        let index = |first| (first..=6).map(|number| format!("./binlog.00000{number}\n")).collect::<String>();
        fs::write(dir.path().join(INDEX_FILE), index(1)).unwrap();
        assert_eq!(names(dir.path()), ["binlog.000001", "binlog.000002"]);
        assert_eq!(list(dir.path()).unwrap().held, Some(LogPoint::BinlogHead(hex::encode(head))));
        assert!(remove_through(dir.path(), "binlog.000003").is_err());
        remove_through(dir.path(), "binlog.000001").unwrap();
        assert_eq!(names(dir.path()), ["binlog.000002"]);
        repair_binlog_index(dir.path()).unwrap();
        assert_eq!(fs::read_to_string(dir.path().join(INDEX_FILE)).unwrap(), index(2));
    }

    #[test]
    fn wal_stays_for_crash_recovery_for_slots_and_for_archive_command() {
        let dir = tempfile::tempdir().unwrap();
        let put = |name: &str, bytes: &[u8]| {
            fs::create_dir_all(dir.path().join(name).parent().unwrap()).unwrap();
            fs::write(dir.path().join(name), bytes).unwrap();
        };
        let lsn = |offset, lsn: u64| [vec![0; offset], lsn.to_ne_bytes().to_vec()].concat();
        let segment = |number: u32| format!("0000000100000000{number:08X}");
        let old = |count| (0..count).map(|number| format!("pg_wal/{}", segment(number))).collect::<Vec<_>>();
        (0..8).for_each(|number| put(&format!("pg_wal/{}", segment(number)), &[0; 100]));
        put("PG_VERSION", b"17");
        put("global/pg_control", &lsn(REDO_OFFSET, 550));
        put("pg_replslot/regent_archive/state", &lsn(RESTART_LSN_OFFSET, 1));
        put("pg_replslot/unused/state", &lsn(RESTART_LSN_OFFSET, 0));
        assert_eq!(names(dir.path()), old(4));
        put("pg_replslot/orders/state", &lsn(RESTART_LSN_OFFSET, 420));
        assert_eq!(names(dir.path()), old(3));
        put(&format!("pg_wal/archive_status/{}.done", segment(0)), b"");
        put(&format!("pg_wal/archive_status/{}.ready", segment(2)), b"");
        put("postgresql.conf", b"#archive_mode = on\narchive_mode = 'off'");
        assert_eq!(names(dir.path()), old(2));
        put("postgresql.auto.conf", b"include_dir 'conf.d' # more\ninclude_if_exists 'absent'");
        put("conf.d/backup.conf", b"include = 'pgbackrest'");
        assert_eq!(names(dir.path()), old(2));
        for outside in ["include '/absent'", "include '../../absent'"] {
            put("conf.d/pgbackrest", outside.as_bytes());
            assert_eq!(names(dir.path()), old(1), "{outside}");
        }
        put("conf.d/pgbackrest", b"archive_mode = 'on'");
        assert_eq!(names(dir.path()), old(1));
        put("backup_label", b"");
        assert_eq!(names(dir.path()), old(0));
    }
}
