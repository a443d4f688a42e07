//! The data directory and its copies, which are created beside it and swapped in when complete.

mod access;
mod disk_usage;
#[cfg(test)]
pub(crate) mod fixtures;
mod owner;
mod swap;
mod unfinished;

use std::io;
use std::path::Path;

use regent_sys::fs;

use crate::account::Account;
use crate::error::Error;
use crate::files::sync_dir;
use crate::options::Options;
use crate::protocol::RpcReply;

pub(crate) use access::{restrict_mode, share_run_dir};
pub use disk_usage::used_bytes;
pub(crate) use disk_usage::{inspect, probe_file};
pub(crate) use owner::{check_owner, claim_data_dir};
pub(crate) use swap::{prepare_new, prepare_tablespaces, remove_new, remove_old, stage_external_files, swap_in};
pub(crate) use unfinished::{begin_init, mark_finished, mark_unfinished};

/// `<data>.new`: a copy, in progress or complete.
const NEW: &str = ".new";
/// `<data>.old`: the previous data after a swap.
const OLD: &str = ".old";
/// `<data>.scratch`: the data of a temporary server that only performs a clone.
const SCRATCH: &str = ".scratch";
/// `<data>.tmp`: the server's temporary files.
const TMP: &str = ".tmp";
/// `<data>.swap`: marks a swap in progress.
const SWAP: &str = ".swap";
/// `<data>.unfinished`: marks data that are being initialized, or that a tool is changing in place.
pub(crate) const UNFINISHED: &str = ".unfinished";

/// Creates the data directory's parent and the run directory if they are missing.
pub(crate) fn create_dirs(options: &Options, account: Option<&Account>) -> Result<(), Error> {
    for dir in [options.data_parent(), &options.run_dir] {
        if !exists(dir)? {
            fs::create_dir_all(dir).map_err(Error::path("create", dir))?;
            set_owner(dir, account)?;
        }
    }
    Ok(())
}

/// Recreates an empty `<data>.tmp` for the server's user. It is on the data volume, which has the space.
pub(crate) fn reset_tmp(options: &Options, account: Option<&Account>) -> Result<(), Error> {
    let tmp = options.sibling(TMP);
    remove_tree(&tmp)?;
    fs::create_dir_with_mode(&tmp, 0o700).map_err(Error::path("create", &tmp))?;
    set_owner(&tmp, account)
}

pub(crate) fn remove_scratch(options: &Options) -> Result<RpcReply, Error> {
    remove_tree(&options.sibling(SCRATCH))?;
    sync_dir(options.data_parent())?;
    Ok(RpcReply::Ok)
}

fn is_empty(dir: &Path) -> Result<bool, Error> {
    match fs::read_dir(dir) {
        Ok(mut entries) => Ok(entries.next().is_none()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(Error::path("read", dir)(error)),
    }
}

fn set_owner(path: &Path, account: Option<&Account>) -> Result<(), Error> {
    let Some(account) = account else { return Ok(()) };
    fs::lchown(path, Some(account.uid), Some(account.gid)).map_err(Error::path("change the owner of", path))
}

pub(crate) fn rename(from: &Path, to: &Path) -> Result<(), Error> {
    fs::rename(from, to).map_err(|error| match error.kind() {
        io::ErrorKind::ResourceBusy | io::ErrorKind::CrossesDevices => Error::Refused(format!(
            "rename {} to {}: {error}: put the data directory one level below the root of its volume",
            from.display(),
            to.display()
        )),
        _ => Error::path("rename", from)(error),
    })
}

pub(crate) fn exists(path: &Path) -> Result<bool, Error> {
    match fs::symlink_metadata(path) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(Error::path("inspect", path)(error)),
    }
}

/// Removes a directory tree if it exists. Never follows a symbolic link out of the tree (`remove_dir_all` promises that).
pub(crate) fn remove_tree(path: &Path) -> Result<(), Error> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::path("remove", path)(error)),
        _ => Ok(()),
    }
}
