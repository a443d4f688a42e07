//! Data directory inspection, disk usage and the location of the disk probe.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use regent_sys::fs;

use super::{NEW, OLD, SWAP, UNFINISHED, exists, is_empty};
use crate::error::Error;
use crate::options::Options;
use crate::protocol::Done;

/// What is there, and how much room.
pub(crate) fn inspect(options: &Options) -> Result<Done, Error> {
    let data = &options.data_dir;
    let empty = is_empty(data)? || exists(&options.beside(UNFINISHED))?;
    let half_done = !exists(data)? && exists(&options.beside(OLD))?;
    let has_new = exists(&options.beside(NEW))? && (half_done || exists(&options.beside(SWAP))?);
    let volume = if exists(data)? { data } else { options.parent() };
    let stat = rustix::fs::statvfs(volume).map_err(Error::path("read the free space of", volume))?;
    let free_bytes = stat.f_bavail.saturating_mul(stat.f_frsize);
    Ok(Done::Inspected { empty, has_new, free_bytes, used_bytes: used_bytes(data)? })
}

/// Where disk probes are written: on the data directory's volume, in it only if it is a volume of its own.
pub(crate) fn probe_file(options: &Options) -> PathBuf {
    let dev = |path: &Path| fs::metadata(path).ok().map(|meta| meta.dev());
    let own_volume = dev(&options.data_dir).is_some_and(|data| dev(options.parent()) != Some(data));
    let dir = if own_volume { &options.data_dir } else { options.parent() };
    dir.join(format!(".{}.regent-probe", options.data_dir.file_name().unwrap_or_default().to_string_lossy()))
}

/// What the files below a directory take, bytes. Those that vanish meanwhile are not counted: the server may run.
///
/// # Errors
/// A directory cannot be read.
pub fn used_bytes(dir: &Path) -> Result<u64, Error> {
    let mut bytes = 0;
    let mut dirs = vec![dir.to_path_buf()];
    while let Some(dir) = dirs.pop() {
        let entries = match fs::read_dir(&dir) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(Error::path("read", &dir)(error)),
        };
        for entry in entries.filter_map(Result::ok) {
            let Ok(meta) = entry.metadata() else { continue };
            bytes += meta.blocks() * 512;
            if meta.is_dir() {
                dirs.push(entry.path());
            }
        }
    }
    Ok(bytes)
}
