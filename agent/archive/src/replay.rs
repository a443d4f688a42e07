//! Puts archived WAL or binlog where the server looks for it during replay. Blocks.
//!
//! ```text
//!   PostgreSQL   pg_wal/000000050000000000000007 …     the server's own place; a history that is missing is written again
//!   MySQL, MariaDB   relay.000001, relay.000002 …      as if a primary had sent it: the applier takes it from there
//! ```

use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use regent_core::position::{Lsn, Position, WalPosition};
use regent_engine::temporary::Handover;
use regent_sys::fs::{self, File, OpenOptions};

use crate::error::Error;
use crate::place::Log;

/// Where a segment says how large segments are (`XLogLongPageHeaderData`).
const SEGMENT_SIZE_AT: u64 = 32;
/// Segments have 1 MiB to 1 GiB.
const SEGMENT_SIZES: std::ops::RangeInclusive<u64> = 1 << 20..=1 << 30;
/// The cluster's identity and its predecessor's, and MySQL's of one server.
const OWNERS: [&str; 3] = [".regent-cluster", ".regent-predecessor", "auto.cnf"];
/// Base name of the relay logs.
const RELAY_LOG: &str = "relay";

/// Moves the files of `log` to where a server on `data` applies them.
///
/// # Errors
///
/// A file cannot be moved or written.
pub fn lay(log: &Log, data: &Path) -> Result<(), Error> {
    prepare(log, data).map(drop)
}

/// As [`lay`]. Returns what the log says about the handover.
///
/// # Errors
///
/// A file cannot be moved or written.
pub fn prepare(log: &Log, data: &Path) -> Result<Handover, Error> {
    match &log.reaches {
        Position::Postgres(reaches) => lay_wal(log, reaches, &data.join("pg_wal")).map(|()| Handover::default()),
        Position::Mysql(_) | Position::Mariadb(_) => lay_relay_logs(log, data),
    }
}

/// Removes by what a server, or its supervisor, knows again whose data these are: they begin a life of their own.
///
/// # Errors
///
/// A file cannot be removed.
pub fn forget_owner(data: &Path) -> Result<(), Error> {
    for name in OWNERS {
        let path = data.join(name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(Error::local("remove", &path)(error)),
            _ => {}
        }
    }
    Ok(())
}

/// Gives everything in `folder` to whom the folder belongs.
///
/// # Errors
///
/// This process may not.
pub fn give(folder: &Path) -> Result<(), Error> {
    let about = fs::metadata(folder).map_err(Error::local("inspect", folder))?;
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).map_err(Error::local("read", &folder))? {
            let entry = entry.map_err(Error::local("read", &folder))?;
            let path = entry.path();
            let meta = entry.metadata().map_err(Error::local("inspect", &path))?;
            if (meta.uid(), meta.gid()) != (about.uid(), about.gid()) {
                fs::lchown(&path, Some(about.uid()), Some(about.gid())).map_err(Error::local("change the owner of", &path))?;
            }
            if meta.is_dir() {
                folders.push(path);
            }
        }
    }
    Ok(())
}

fn lay_wal(log: &Log, reaches: &WalPosition, wal: &Path) -> Result<(), Error> {
    for file in &log.files {
        let Some(name) = file.file_name().and_then(|name| name.to_str()) else { continue };
        if is_segment(name) {
            // The server reads whole segments; what was never written reads as zeros, and ends the log.
            fill_up(file).map_err(Error::local("fill up", file))?;
        } else if !name.ends_with(".history") {
            continue;
        }
        let target = wal.join(name);
        fs::rename(file, &target).map_err(Error::local("move the log to", &target))?;
    }
    let timelines = reaches.ancestors.iter().map(|(timeline, _)| *timeline).chain([reaches.timeline]);
    for (place, timeline) in timelines.enumerate().filter(|(_, timeline)| *timeline > 1) {
        let history = wal.join(format!("{timeline:08X}.history"));
        if !history.exists() {
            fs::write(&history, history_of(&reaches.ancestors[..place])).map_err(Error::local("write", &history))?;
        }
    }
    Ok(())
}

fn history_of(ancestors: &[(u32, Lsn)]) -> String {
    ancestors.iter().map(|(timeline, fork)| format!("{timeline}\t{fork}\tfrom a backup\n")).collect()
}

fn is_segment(name: &str) -> bool {
    name.len() == 24 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn fill_up(segment: &Path) -> io::Result<()> {
    let file: File = OpenOptions::new().read(true).write(true).open(segment)?;
    let mut size = [0; 4];
    file.read_exact_at(&mut size, SEGMENT_SIZE_AT)?;
    let size = u64::from(u32::from_le_bytes(size));
    if !SEGMENT_SIZES.contains(&size) || !size.is_power_of_two() {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "it has no valid WAL segment header"));
    }
    file.set_len(size)
}

fn lay_relay_logs(log: &Log, data: &Path) -> Result<Handover, Error> {
    let (mut index, mut handover) = (String::new(), Handover::default());
    for (number, file) in log.files.iter().enumerate() {
        let name = format!("{RELAY_LOG}.{:06}", number + 1);
        let target = data.join(&name);
        fs::rename(file, &target).map_err(Error::local("move the log to", &target))?;
        crate::binlog::prepare_replay(&target, &mut handover.is_event_disabled).map_err(Error::local("edit", &target))?;
        index.push_str(&format!("./{name}\n"));
    }
    let path = data.join(format!("{RELAY_LOG}.index"));
    fs::write(&path, index).map_err(Error::local("write", &path))?;
    Ok(handover)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_are_whole_again_and_the_timeline_that_the_log_ends_on_has_its_history() {
        let dir = tempfile::tempdir().expect("a directory");
        let (log, wal) = (dir.path().join("log"), dir.path().join("data/pg_wal"));
        fs::create_dir_all(&log).expect("made");
        fs::create_dir_all(&wal).expect("made");
        let mut begins = vec![7; 100];
        begins[32..36].copy_from_slice(&(4_u32 << 20).to_le_bytes());
        let names = ["000000050000000000000007", "00000004.history"];
        names.iter().for_each(|name| fs::write(log.join(name), &begins).expect("written"));
        let reaches =
            WalPosition { timeline: 6, lsn: Lsn(0x1C0_0064), ancestors: vec![(4, Lsn(0x180_0010)), (5, Lsn(0x1C0_0010))] };
        let files = names.map(|name| log.join(name)).to_vec();
        lay(&Log { is_coarse: false, files, reaches: Position::Postgres(reaches) }, &dir.path().join("data")).expect("laid");
        assert_eq!(fs::metadata(wal.join(names[0])).expect("there").len(), 4 << 20);
        assert_eq!(fs::metadata(wal.join(names[1])).expect("there").len(), 100);
        let history = |name: &str| fs::read_to_string(wal.join(name)).expect("written");
        assert_eq!(history("00000006.history"), "4\t0/1800010\tfrom a backup\n5\t0/1C00010\tfrom a backup\n");
        assert_eq!(history("00000005.history"), "4\t0/1800010\tfrom a backup\n");
    }
}
