//! Data directory inspection, disk usage and the location of the disk probe.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use regent_sys::fs;

use super::{NEW, OLD, SWAP, UNFINISHED, exists, is_empty};
use crate::error::Error;
use crate::options::Options;
use crate::protocol::RpcReply;

/// Reports the state of the data directory, and its used and free space.
pub(crate) fn inspect(options: &Options) -> Result<RpcReply, Error> {
    let data = &options.data_dir;
    let empty = is_empty(data)? || exists(&options.sibling(UNFINISHED))?;
    let half_done = !exists(data)? && exists(&options.sibling(OLD))?;
    let has_new = exists(&options.sibling(NEW))? && (half_done || exists(&options.sibling(SWAP))?);
    let volume = if exists(data)? { data } else { options.data_parent() };
    let stat = rustix::fs::statvfs(volume).map_err(Error::path("read the free space of", volume))?;
    let free_bytes = stat.f_bavail.saturating_mul(stat.f_frsize);
    Ok(RpcReply::Inspected { empty, has_new, free_bytes, used_bytes: used_bytes(data)? })
}

/// The disk probe's file: beside the data directory, or inside it if the data directory is a separate volume.
pub(crate) fn probe_file(options: &Options) -> PathBuf {
    let dev = |path: &Path| fs::metadata(path).ok().map(|meta| meta.dev());
    let own_volume = dev(&options.data_dir).is_some_and(|data| dev(options.data_parent()) != Some(data));
    let dir = if own_volume { &options.data_dir } else { options.data_parent() };
    dir.join(format!(".{}.regent-probe", options.data_dir.file_name().unwrap_or_default().to_string_lossy()))
}

/// The disk usage of a directory tree. The server may be running, so files that vanish meanwhile are skipped.
pub fn used_bytes(dir: &Path) -> Result<u64, Error> {
    let mut bytes = 0;
    let mut dirs = vec![dir.to_path_buf()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::if_exists(fs::read_dir(&dir)).map_err(Error::path("read", &dir))?.into_iter().flatten() {
            let Some(entry) = fs::if_exists(entry).map_err(Error::path("read", &dir))? else { continue };
            let Some(meta) = fs::if_exists(entry.metadata()).map_err(Error::path("inspect", &entry.path()))? else { continue };
            bytes += meta.blocks() * 512;
            if meta.is_dir() {
                dirs.push(entry.path());
            }
        }
    }
    Ok(bytes)
}
