//! A copy beside the data directory, and how it takes its place.
//!
//! ```text
//!   SwapIn   1. write data.swap       the copy is complete: from here on the swap only goes forward
//!            2. remove data.old       only while data exists; with it what was put aside elsewhere
//!            3. data -> data.old
//!            4. data.new -> data
//!            5. remove data.swap
//! ```
//!
//! Each step is durable before the next, and the whole may be repeated after a crash between any two: `data.new` absent and
//! `data` present means done.

use std::path::PathBuf;

use regent_sys::fs;

use super::owner::disown;
use super::{NEW, OLD, SWAP, UNFINISHED, exists, give, is_empty, remove_tree, rename};
use crate::account::Account;
use crate::error::Error;
use crate::files::{remove, sync_dir, sync_volume, write_durably};
use crate::homes;
use crate::options::Options;
use crate::protocol::{Done, Home};

/// An empty `<data>.new`, for the server's user.
pub(crate) fn prepare_new(options: &Options, account: Option<&Account>) -> Result<Done, Error> {
    remove_new(options)?;
    let new = options.beside(NEW);
    fs::create_dir_with_mode(&new, 0o700).map_err(Error::path("make", &new))?;
    give(&new, account)?;
    sync_dir(options.parent())?;
    Ok(Done::Ok)
}

/// No `<data>.new`. Refused while a swap is half done: the copy is the only good one then.
pub(crate) fn remove_new(options: &Options) -> Result<Done, Error> {
    if !exists(&options.data_dir)? && exists(&options.beside(NEW))? && exists(&options.beside(OLD))? {
        return Err(Error::Refused("a swap was interrupted half-way: finish it first (swap in again)".to_owned()));
    }
    remove(&options.beside(SWAP))?;
    homes::forget(&options.data_dir)?;
    remove_tree(&options.beside(NEW))?;
    sync_dir(options.parent())?;
    Ok(Done::Ok)
}

/// Files of the new data directory that the server's settings want elsewhere ([`homes`]).
pub(crate) fn place(options: &Options, account: Option<&Account>, homes: &[Home], only_look: bool) -> Result<Done, Error> {
    let (data, new) = (&options.data_dir, options.beside(NEW));
    let is_first = exists(&options.beside(UNFINISHED))?;
    let known = !is_first && !is_empty(data)?;
    let server = homes::Server { data, root: options.root.as_deref(), owner: owner(account), known };
    if only_look {
        homes::look(server, homes)?;
    } else if exists(&new)? {
        homes::place(server, &new, homes)?;
    } else if is_first {
        // Nothing to go back to: an interruption begins anew.
        homes::place(server, data, homes)?;
        homes::settle(data)?;
    } else {
        return Err(Error::Refused("no clone or initialization is in progress".to_owned()));
    }
    Ok(Done::Ok)
}

/// Tablespaces that a tool is about to copy beside those of the old data directory.
pub(crate) fn expect_spaces(options: &Options, account: Option<&Account>, dirs: &[PathBuf]) -> Result<Done, Error> {
    let server = homes::Server { data: &options.data_dir, root: options.root.as_deref(), owner: owner(account), known: false };
    homes::expect(server, dirs)?;
    Ok(Done::Ok)
}

fn owner(account: Option<&Account>) -> (u32, u32) {
    let ours = || (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    account.map_or_else(ours, |account| (account.uid, account.gid))
}

/// `<data>.new` in place of `<data>`.
pub(crate) fn swap_in(options: &Options) -> Result<Done, Error> {
    let (data, new, old) = (&options.data_dir, options.beside(NEW), options.beside(OLD));
    if !exists(&new)? {
        if !exists(data)? {
            return Err(Error::Refused(format!("there is nothing to swap in: {} does not exist", new.display())));
        }
        sync_dir(options.parent())?;
        if exists(&options.beside(SWAP))? {
            remove(&options.beside(UNFINISHED))?;
            remove(&options.beside(SWAP))?;
        }
        return Ok(Done::Ok);
    }
    disown(&new)?;
    homes::relink(&new)?;
    sync_volume(&new)?;
    write_durably(&options.beside(SWAP), "the copy in .new is complete\n", None)?;
    if exists(data)? {
        homes::carry(data, &new)?;
        homes::remove_old(data)?;
        remove_tree(&old)?;
        rename(data, &old)?;
        sync_dir(options.parent())?;
    }
    homes::settle(data)?;
    rename(&new, data)?;
    sync_dir(options.parent())?;
    remove(&options.beside(UNFINISHED))?;
    remove(&options.beside(SWAP))?;
    sync_dir(options.parent())?;
    Ok(Done::Ok)
}

/// No `<data>.old`. Refused while there is no data directory.
pub(crate) fn remove_old(options: &Options) -> Result<Done, Error> {
    if !exists(&options.data_dir)? && exists(&options.beside(OLD))? {
        return Err(Error::Refused("there is no data directory: the old one is not removed".to_owned()));
    }
    homes::remove_old(&options.data_dir)?;
    remove_tree(&options.beside(OLD))?;
    sync_dir(options.parent())?;
    Ok(Done::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::inspect;
    use crate::data_dir::world::{holds, world};

    #[test]
    fn a_swap_may_be_repeated_after_a_crash_between_any_two_steps() {
        let states: [(&[(&str, &str)], bool); 7] = [
            (&[("", "old"), (".new", "new"), (".old", "older")], false),
            (&[("", "old"), (".new", "new"), (".old", "older")], true),
            (&[("", "old"), (".new", "new")], true),
            (&[(".new", "new"), (".old", "old")], true),
            (&[("", "new"), (".old", "old")], true),
            (&[("", "new"), (".old", "old")], false),
            (&[(".new", "new")], false),
        ];
        for (dirs, swap) in states {
            let (_dir, options) = world(dirs, swap);
            for _again in 0..2 {
                assert_eq!(swap_in(&options).unwrap(), Done::Ok, "{dirs:?}");
                assert_eq!(holds(&options.data_dir), "new", "{dirs:?}");
                assert!(!options.beside(NEW).exists() && !options.beside(SWAP).exists(), "{dirs:?}");
                if dirs.len() > 1 {
                    assert_eq!(holds(&options.beside(OLD)), "old", "{dirs:?}");
                }
            }
        }
    }

    #[test]
    fn a_half_done_swap_is_seen_and_its_copy_is_not_thrown_away() {
        let (_dir, options) = world(&[(".new", "new"), (".old", "old")], true);
        assert!(matches!(inspect(&options).unwrap(), Done::Inspected { empty: true, has_new: true, .. }));
        assert!(prepare_new(&options, None).is_err());
        assert!(remove_old(&options).is_err());
        assert_eq!(holds(&options.beside(NEW)), "new");
    }

    #[test]
    fn a_copy_in_the_making_is_not_a_finished_one() {
        let (_dir, options) = world(&[("", "old"), (".new", "part")], false);
        assert!(matches!(inspect(&options).unwrap(), Done::Inspected { empty: false, has_new: false, .. }));
        prepare_new(&options, None).unwrap();
        assert_eq!(fs::read_dir(options.beside(NEW)).unwrap().count(), 0);
    }

    #[test]
    fn a_copy_ends_a_first_database_that_was_not_finished() {
        let (_dir, options) = world(&[("", "half"), (".new", "copy")], false);
        fs::write(options.beside(UNFINISHED), "").unwrap();
        swap_in(&options).unwrap();
        assert!(matches!(inspect(&options).unwrap(), Done::Inspected { empty: false, .. }));
        fs::write(options.beside(UNFINISHED), "").unwrap();
        swap_in(&options).unwrap();
        assert!(matches!(inspect(&options).unwrap(), Done::Inspected { empty: true, .. }), "nothing came in");
    }

    #[test]
    fn nothing_to_swap_in_is_refused() {
        let (_dir, options) = world(&[], false);
        assert!(swap_in(&options).is_err());
    }
}
