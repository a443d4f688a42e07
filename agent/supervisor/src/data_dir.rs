//! The data directory and its copies: made beside it, swapped in when complete.

mod access;
mod disk_usage;
mod owner;
mod swap;
mod unfinished;
#[cfg(test)]
pub(crate) mod world;

use std::io;
use std::path::Path;

use regent_sys::fs;

use crate::account::Account;
use crate::error::Error;
use crate::files::sync_dir;
use crate::options::Options;
use crate::protocol::Done;

pub(crate) use access::{share_run_dir, shut_out_group};
pub use disk_usage::used_bytes;
pub(crate) use disk_usage::{inspect, probe_file};
pub(crate) use owner::{check_owner, claim};
pub(crate) use swap::{expect_spaces, place, prepare_new, remove_new, remove_old, swap_in};
pub(crate) use unfinished::{begin_data, doubt_data, end_data};

/// `<data>.new`: a copy in the making, or complete.
const NEW: &str = ".new";
/// `<data>.old`: what a swap put aside.
const OLD: &str = ".old";
/// `<data>.scratch`: a server that only copies.
const SCRATCH: &str = ".scratch";
/// `<data>.tmp`: what the server spills.
const TMP: &str = ".tmp";
/// `<data>.swap`: a swap has begun.
const SWAP: &str = ".swap";
/// `<data>.unfinished`: the first database is in the making, or a tool changes the data in place.
pub(crate) const UNFINISHED: &str = ".unfinished";

/// Makes the data directory's parent and the run directory where they are missing.
pub(crate) fn make_homes(options: &Options, account: Option<&Account>) -> Result<(), Error> {
    for dir in [options.parent(), &options.run_dir] {
        if !exists(dir)? {
            fs::create_dir_all(dir).map_err(Error::path("make", dir))?;
            give(dir, account)?;
        }
    }
    Ok(())
}

/// An empty `<data>.tmp`, for the server's user: on the volume of the data, where there is room.
pub(crate) fn empty_tmp(options: &Options, account: Option<&Account>) -> Result<(), Error> {
    let tmp = options.beside(TMP);
    remove_tree(&tmp)?;
    fs::create_dir_with_mode(&tmp, 0o700).map_err(Error::path("make", &tmp))?;
    give(&tmp, account)
}

/// No `<data>.scratch`.
pub(crate) fn remove_scratch(options: &Options) -> Result<Done, Error> {
    remove_tree(&options.beside(SCRATCH))?;
    sync_dir(options.parent())?;
    Ok(Done::Ok)
}

fn is_empty(dir: &Path) -> Result<bool, Error> {
    match fs::read_dir(dir) {
        Ok(mut entries) => Ok(entries.next().is_none()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(Error::path("read", dir)(error)),
    }
}

fn give(path: &Path, account: Option<&Account>) -> Result<(), Error> {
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
        Err(error) => Err(Error::path("look at", path)(error)),
    }
}

/// Never follows a symbolic link out of the tree (`remove_dir_all` promises that).
pub(crate) fn remove_tree(path: &Path) -> Result<(), Error> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::path("remove", path)(error)),
        _ => Ok(()),
    }
}
