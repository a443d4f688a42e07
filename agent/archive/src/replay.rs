//! Puts archived WAL or binlog where the server looks for it during replay. Uses blocking I/O.
//!
//! ```text
//!   PostgreSQL       pg_wal/000000050000000000000007 …   missing timeline history files are recreated
//!   MySQL, MariaDB   relay.000001, relay.000002 …        relay logs for the applier, as if a primary had sent them
//! ```

use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use regent_core::position::{Lsn, Position, WalPosition};
use regent_engine::temporary::Handover;
use regent_sys::fs::{self, File, OpenOptions};

use crate::binlog::{self, ScheduledEvents};
pub use crate::compat::replay::*;
use crate::error::Error;
use crate::history::Log;

/// Offset of the segment size in `XLogLongPageHeaderData`.
const SEGMENT_SIZE_OFFSET: u64 = 32;
/// Segments have 1 MiB to 1 GiB.
const SEGMENT_SIZES: std::ops::RangeInclusive<u64> = 1 << 20..=1 << 30;
/// The files with the cluster ID, its predecessor's ID, and MySQL's server UUID.
const IDENTITY_FILES: [&str; 3] = [".regent-cluster", ".regent-predecessor", "auto.cnf"];
/// Base name of the relay logs.
const RELAY_LOG: &str = "relay";

/// Moves the files of `log` to where a server on `data` applies them.
pub fn install(log: &Log, data: &Path) -> Result<(), Error> {
    prepare(log, data).map(drop)
}

/// Like [`install`]. The result also tells, for each scheduled event (`CREATE EVENT`) that the binlog changes, whether the event
/// ends up disabled.
pub fn prepare(log: &Log, data: &Path) -> Result<Handover, Error> {
    match &log.reaches {
        Position::Postgres(end) => install_wal(log, end, &data.join("pg_wal")).map(|()| Handover::default()),
        Position::Mysql(_) | Position::Mariadb(_) => install_relay_logs(log, data),
    }
}

/// Removes the files that tie the data to a cluster or server, so that the restored data get a new identity.
pub fn remove_identity(data: &Path) -> Result<(), Error> {
    for name in IDENTITY_FILES {
        let path = data.join(name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(Error::local("remove", &path)(error)),
            _ => {}
        }
    }
    Ok(())
}

/// Recursively sets the owner of everything in `dir` to the owner of `dir`.
pub fn inherit_owner(dir: &Path) -> Result<(), Error> {
    let owner = fs::metadata(dir).map_err(Error::local("inspect", dir))?;
    let mut dirs = vec![dir.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(&dir).map_err(Error::local("read", &dir))? {
            let entry = entry.map_err(Error::local("read", &dir))?;
            let path = entry.path();
            let meta = entry.metadata().map_err(Error::local("inspect", &path))?;
            if (meta.uid(), meta.gid()) != (owner.uid(), owner.gid()) {
                fs::lchown(&path, Some(owner.uid()), Some(owner.gid())).map_err(Error::local("change the owner of", &path))?;
            }
            if meta.is_dir() {
                dirs.push(path);
            }
        }
    }
    Ok(())
}

fn install_wal(log: &Log, end: &WalPosition, wal: &Path) -> Result<(), Error> {
    for file in &log.files {
        let Some(name) = file.file_name().and_then(|name| name.to_str()) else { continue };
        if is_segment(name) {
            // The server reads whole segments. The padding reads as zeros, which end the WAL.
            pad_segment(file).map_err(Error::local("pad", file))?;
        } else if !name.ends_with(".history") {
            continue;
        }
        let target = wal.join(name);
        fs::rename(file, &target).map_err(Error::local("move the WAL or binlog to", &target))?;
    }
    let timelines = end.ancestors.iter().map(|(timeline, _)| *timeline).chain([end.timeline]);
    for (depth, timeline) in timelines.enumerate().filter(|(_, timeline)| *timeline > 1) {
        let history = wal.join(format!("{timeline:08X}.history"));
        if !history.exists() {
            fs::write(&history, history_file_text(&end.ancestors[..depth])).map_err(Error::local("write", &history))?;
        }
    }
    Ok(())
}

fn history_file_text(ancestors: &[(u32, Lsn)]) -> String {
    ancestors.iter().map(|(timeline, fork)| format!("{timeline}\t{fork}\tfrom a backup\n")).collect()
}

fn is_segment(name: &str) -> bool {
    name.len() == 24 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn pad_segment(segment: &Path) -> io::Result<()> {
    let file: File = OpenOptions::new().read(true).write(true).open(segment)?;
    let mut size = [0; 4];
    file.read_exact_at(&mut size, SEGMENT_SIZE_OFFSET)?;
    let size = u64::from(u32::from_le_bytes(size));
    if !SEGMENT_SIZES.contains(&size) || !size.is_power_of_two() {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "it has no valid WAL segment header"));
    }
    file.set_len(size)
}

fn install_relay_logs(log: &Log, data: &Path) -> Result<Handover, Error> {
    let (mut index, mut events) = (String::new(), ScheduledEvents::default());
    let name = |index: usize| format!("{RELAY_LOG}.{:06}", index + 1);
    for (number, file) in log.files.iter().enumerate() {
        let target = data.join(name(number));
        fs::rename(file, &target).map_err(Error::local("move the WAL or binlog to", &target))?;
        binlog::prepare_replay(&target, &mut events).map_err(Error::local("edit", &target))?;
        // MariaDB replays with one thread, and so needs no boundary.
        if matches!(log.reaches, Position::Mysql(_)) && number + 1 < log.files.len() {
            binlog::append_rotate(&target, &name(number + 1)).map_err(Error::local("edit", &target))?;
        }
        index.push_str(&format!("./{}\n", name(number)));
    }
    let path = data.join(format!("{RELAY_LOG}.index"));
    fs::write(&path, index).map_err(Error::local("write", &path))?;
    Ok(Handover { is_event_disabled: events.is_disabled, ..Handover::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_are_padded_and_missing_timeline_histories_are_written() {
        let dir = tempfile::tempdir().expect("a directory");
        let (log, wal) = (dir.path().join("log"), dir.path().join("data/pg_wal"));
        fs::create_dir_all(&log).expect("create the directory");
        fs::create_dir_all(&wal).expect("create the directory");
        let mut header = vec![7; 100];
        header[32..36].copy_from_slice(&(4_u32 << 20).to_le_bytes());
        let names = ["000000050000000000000007", "00000004.history"];
        names.iter().for_each(|name| fs::write(log.join(name), &header).expect("written"));
        let reaches =
            WalPosition { timeline: 6, lsn: Lsn(0x1C0_0064), ancestors: vec![(4, Lsn(0x180_0010)), (5, Lsn(0x1C0_0010))] };
        let files = names.map(|name| log.join(name)).to_vec();
        install(&Log { is_coarse: false, files, reaches: Position::Postgres(reaches) }, &dir.path().join("data"))
            .expect("install the WAL");
        assert_eq!(fs::metadata(wal.join(names[0])).expect("the file exists").len(), 4 << 20);
        assert_eq!(fs::metadata(wal.join(names[1])).expect("the file exists").len(), 100);
        let history = |name: &str| fs::read_to_string(wal.join(name)).expect("written");
        assert_eq!(history("00000006.history"), "4\t0/1800010\tfrom a backup\n5\t0/1C00010\tfrom a backup\n");
        assert_eq!(history("00000005.history"), "4\t0/1800010\tfrom a backup\n");
    }
}
