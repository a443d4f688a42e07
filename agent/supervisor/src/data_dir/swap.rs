//! Replaces the data directory with a copy that was prepared beside it.
//!
//! ```text
//!   SwapIn   1. write data.swap       the copy is complete: from here on the swap only goes forward
//!            2. remove data.old       only if data exists; also its files in external directories
//!            3. data -> data.old
//!            4. data.new -> data
//!            5. remove data.swap
//! ```
//!
//! Each step is durable before the next, and the swap can be repeated after a crash at any point. It is complete when `data`
//! exists and `data.new` does not.

use std::path::PathBuf;

use regent_sys::fs;

use super::owner::remove_marker;
use super::{NEW, OLD, SWAP, UNFINISHED, exists, is_empty, remove_tree, rename, set_owner};
use crate::account::Account;
use crate::error::Error;
use crate::external_dirs;
use crate::files::{remove, sync_dir, sync_volume, write_durably};
use crate::options::Options;
use crate::protocol::{ExternalDir, RpcReply};

/// Creates an empty `<data>.new` for the server's user.
pub(crate) fn prepare_new(options: &Options, account: Option<&Account>) -> Result<RpcReply, Error> {
    remove_new(options)?;
    let new = options.sibling(NEW);
    fs::create_dir_with_mode(&new, 0o700).map_err(Error::path("create", &new))?;
    set_owner(&new, account)?;
    sync_dir(options.data_parent())?;
    Ok(RpcReply::Ok)
}

/// Removes `<data>.new`. Refused during an interrupted swap, when it is the only good copy.
pub(crate) fn remove_new(options: &Options) -> Result<RpcReply, Error> {
    if !exists(&options.data_dir)? && exists(&options.sibling(NEW))? && exists(&options.sibling(OLD))? {
        return Err(Error::Refused("a swap was interrupted half-way: finish it first (swap in again)".to_owned()));
    }
    remove(&options.sibling(SWAP))?;
    external_dirs::discard_staged(&options.data_dir)?;
    remove_tree(&options.sibling(NEW))?;
    sync_dir(options.data_parent())?;
    Ok(RpcReply::Ok)
}

/// Stages those files of the new data directory that are configured to be outside it, such as redo logs.
pub(crate) fn stage_external_files(
    options: &Options,
    account: Option<&Account>,
    dirs: &[ExternalDir],
    dry_run: bool,
) -> Result<RpcReply, Error> {
    let (data, new) = (&options.data_dir, options.sibling(NEW));
    let initializing = exists(&options.sibling(UNFINISHED))?;
    let known = !initializing && !is_empty(data)?;
    let server = external_dirs::Server { data, root: options.root.as_deref(), owner: owner(account), known };
    if dry_run {
        external_dirs::check_all(server, dirs)?;
    } else if exists(&new)? {
        external_dirs::stage_all(server, &new, dirs)?;
    } else if initializing {
        // Install at once: there are no old data to preserve, and an interrupted initialization starts over.
        external_dirs::stage_all(server, data, dirs)?;
        external_dirs::install(data)?;
    } else {
        return Err(Error::Refused("no clone or initialization is in progress".to_owned()));
    }
    Ok(RpcReply::Ok)
}

/// Prepares the tablespace directories for a tool that is about to copy into them.
pub(crate) fn prepare_tablespaces(options: &Options, account: Option<&Account>, dirs: &[PathBuf]) -> Result<RpcReply, Error> {
    let server =
        external_dirs::Server { data: &options.data_dir, root: options.root.as_deref(), owner: owner(account), known: false };
    external_dirs::prepare_tablespaces(server, dirs)?;
    Ok(RpcReply::Ok)
}

fn owner(account: Option<&Account>) -> (u32, u32) {
    let current = || (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    account.map_or_else(current, |account| (account.uid, account.gid))
}

/// Replaces `<data>` with `<data>.new`.
pub(crate) fn swap_in(options: &Options) -> Result<RpcReply, Error> {
    let (data, new, old) = (&options.data_dir, options.sibling(NEW), options.sibling(OLD));
    if !exists(&new)? {
        if !exists(data)? {
            return Err(Error::Refused(format!("there is nothing to swap in: {} does not exist", new.display())));
        }
        sync_dir(options.data_parent())?;
        if exists(&options.sibling(SWAP))? {
            remove(&options.sibling(UNFINISHED))?;
            remove(&options.sibling(SWAP))?;
        }
        return Ok(RpcReply::Ok);
    }
    remove_marker(&new)?;
    external_dirs::relink(&new)?;
    // Only before the marker is written, because an interruption leaves the copy without its WAL.
    if !exists(&options.sibling(SWAP))?
        && let Some(reason) = external_dirs::keep_wal_link(data, options.root.as_deref(), &new)?
    {
        eprintln!("regent-supervisor: the WAL is now on the data volume, and the old WAL stays where pg_wal linked to: {reason}");
    }
    sync_volume(&new)?;
    write_durably(&options.sibling(SWAP), "the copy in .new is complete\n", None)?;
    if exists(data)? {
        external_dirs::copy_member_files(data, &new)?;
        external_dirs::remove_old(data)?;
        remove_tree(&old)?;
        rename(data, &old)?;
        sync_dir(options.data_parent())?;
    } else if !exists(&old)? {
        external_dirs::copy_member_files(&options.sibling(external_dirs::BEFORE_SUFFIX), &new)?;
    }
    external_dirs::unlink_old_wal(&old, &new)?;
    external_dirs::install(data)?;
    rename(&new, data)?;
    sync_dir(options.data_parent())?;
    remove(&options.sibling(UNFINISHED))?;
    remove(&options.sibling(SWAP))?;
    sync_dir(options.data_parent())?;
    Ok(RpcReply::Ok)
}

/// Removes `<data>.old`. Refused while there is no data directory.
pub(crate) fn remove_old(options: &Options) -> Result<RpcReply, Error> {
    if !exists(&options.data_dir)? && exists(&options.sibling(OLD))? {
        return Err(Error::Refused("there is no data directory: the old one is not removed".to_owned()));
    }
    external_dirs::remove_old(&options.data_dir)?;
    remove_tree(&options.sibling(OLD))?;
    sync_dir(options.data_parent())?;
    Ok(RpcReply::Ok)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::data_dir::fixtures::{content, data_dirs};
    use crate::data_dir::inspect;

    #[test]
    fn swap_is_idempotent_after_a_crash_between_any_two_steps() {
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
            let (_dir, options) = data_dirs(dirs, swap);
            for _again in 0..2 {
                assert_eq!(swap_in(&options).unwrap(), RpcReply::Ok, "{dirs:?}");
                assert_eq!(content(&options.data_dir), "new", "{dirs:?}");
                assert!(!options.sibling(NEW).exists() && !options.sibling(SWAP).exists(), "{dirs:?}");
                if dirs.len() > 1 {
                    assert_eq!(content(&options.sibling(OLD)), "old", "{dirs:?}");
                }
            }
        }
    }

    #[test]
    fn first_clone_after_an_offline_restore_keeps_the_persisted_parameters() {
        let (_dir, options) = data_dirs(&[(".new", "new"), (".before", "old")], false);
        std::fs::write(options.sibling(".before").join("mysqld-auto.cnf"), "mine").unwrap();
        swap_in(&options).unwrap();
        assert_eq!(std::fs::read_to_string(options.data_dir.join("mysqld-auto.cnf")).unwrap(), "mine");
    }

    #[test]
    fn interrupted_swap_is_detected_and_its_copy_is_kept() {
        let (_dir, options) = data_dirs(&[(".new", "new"), (".old", "old")], true);
        assert!(matches!(inspect(&options).unwrap(), RpcReply::Inspected { empty: true, has_new: true, .. }));
        assert!(prepare_new(&options, None).is_err());
        assert!(remove_old(&options).is_err());
        assert_eq!(content(&options.sibling(NEW)), "new");
    }

    #[test]
    fn partial_copy_is_not_reported_as_finished() {
        let (_dir, options) = data_dirs(&[("", "old"), (".new", "part")], false);
        assert!(matches!(inspect(&options).unwrap(), RpcReply::Inspected { empty: false, has_new: false, .. }));
        prepare_new(&options, None).unwrap();
        assert_eq!(fs::read_dir(options.sibling(NEW)).unwrap().count(), 0);
    }

    #[test]
    fn swapping_in_a_copy_clears_the_unfinished_marker() {
        let (_dir, options) = data_dirs(&[("", "half"), (".new", "copy")], false);
        fs::write(options.sibling(UNFINISHED), "").unwrap();
        swap_in(&options).unwrap();
        assert!(matches!(inspect(&options).unwrap(), RpcReply::Inspected { empty: false, .. }));
        fs::write(options.sibling(UNFINISHED), "").unwrap();
        swap_in(&options).unwrap();
        assert!(
            matches!(inspect(&options).unwrap(), RpcReply::Inspected { empty: true, .. }),
            "the marker stays if no copy was swapped in"
        );
    }

    /// Old data whose `pg_wal` links to `wal` beside them, and a clone.
    fn with_wal_link(target: impl Fn(&Path) -> PathBuf) -> (tempfile::TempDir, Options) {
        let (dir, options) = data_dirs(&[("", "old"), (".new", "new")], false);
        for file in ["wal/0001", "wal/0002", "wal/archive_status/0001.ready", "wal/lost+found/theirs", "data.new/pg_wal/0002"] {
            fs::create_dir_all(dir.path().join(file).with_file_name("")).unwrap();
            fs::write(dir.path().join(file), file).unwrap();
        }
        fs::symlink(target(dir.path()), options.data_dir.join("pg_wal")).unwrap();
        (dir, options)
    }

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<_> =
            fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn clone_takes_over_the_wal_link_and_the_old_wal_lasts_as_long_as_the_old_data() {
        for target in [|dir: &Path| dir.join("wal"), |_: &Path| PathBuf::from("../wal")] {
            let (dir, options) = with_wal_link(target);
            swap_in(&options).unwrap();
            let wal = dir.path().join("wal");
            assert_eq!(fs::read_link(options.data_dir.join("pg_wal")).unwrap(), target(dir.path()));
            assert_eq!(fs::read_to_string(wal.join("0002")).unwrap(), "data.new/pg_wal/0002");
            assert_eq!(names(&wal.join(".regent-old")), ["0001", "0002", "archive_status"]);
            assert_eq!(names(&options.sibling(OLD)), ["file"]);
            remove_old(&options).unwrap();
            assert_eq!(names(&wal), [".regent-home", "0002", "lost+found"]);
        }
    }

    #[test]
    fn abandoned_clone_leaves_the_linked_wal_as_it_was() {
        let (dir, options) = with_wal_link(|dir| dir.join("wal"));
        external_dirs::keep_wal_link(&options.data_dir, None, &options.sibling(NEW)).unwrap();
        remove_new(&options).unwrap();
        assert_eq!(names(&dir.path().join("wal")), ["0001", "0002", "archive_status", "lost+found"]);
        assert_eq!(fs::read_to_string(options.data_dir.join("pg_wal/0002")).unwrap(), "wal/0002");
    }

    #[test]
    fn clone_keeps_its_wal_if_the_linked_volume_is_gone() {
        let (_dir, options) = with_wal_link(|dir| dir.join("gone"));
        swap_in(&options).unwrap();
        assert_eq!(fs::read_to_string(options.data_dir.join("pg_wal/0002")).unwrap(), "data.new/pg_wal/0002");
    }

    #[test]
    fn swap_without_any_data_is_refused() {
        let (_dir, options) = data_dirs(&[], false);
        assert!(swap_in(&options).is_err());
    }
}
