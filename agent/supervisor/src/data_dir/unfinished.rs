//! Marks a data directory as unusable while it is initialized or a tool changes it in place.

use regent_sys::fs;

use super::owner::remove_marker;
use super::{UNFINISHED, exists, is_empty, remove_tree, set_owner};
use crate::account::Account;
use crate::error::Error;
use crate::files::{remove, sync_dir, sync_volume, write_durably};
use crate::options::Options;
use crate::protocol::RpcReply;
use crate::timelines;

/// Prepares an empty data directory for the server's user. It counts as empty until [`mark_finished`].
pub(crate) fn begin_init(options: &Options, account: Option<&Account>) -> Result<RpcReply, Error> {
    let (data, marker) = (&options.data_dir, options.sibling(UNFINISHED));
    if !is_empty(data)? && !exists(&marker)? {
        return Err(Error::Refused(format!("the data directory {} is not empty: nothing was changed", data.display())));
    }
    write_durably(&marker, "the first database is in the making\n", None)?;
    if exists(data)? {
        // Keep the directory itself, because it may be a mount point.
        for entry in fs::read_dir(data).map_err(Error::path("read", data))? {
            let path = entry.map_err(Error::path("read", data))?.path();
            match fs::symlink_metadata(&path).map_err(Error::path("inspect", &path))?.is_dir() {
                true => remove_tree(&path)?,
                false => remove(&path)?,
            }
        }
    } else {
        fs::create_dir_with_mode(data, 0o700).map_err(Error::path("create", data))?;
        set_owner(data, account)?;
    }
    sync_dir(data)?;
    Ok(RpcReply::Ok)
}

/// Makes the data count as empty until [`mark_finished`], or until a copy replaces them.
pub(crate) fn mark_unfinished(options: &Options) -> Result<RpcReply, Error> {
    write_durably(&options.sibling(UNFINISHED), "the data are being rewound\n", None)?;
    sync_dir(options.data_parent())?;
    timelines::unshare_placeholders(&options.data_dir.join("pg_wal"))?;
    Ok(RpcReply::Ok)
}

pub(crate) fn mark_finished(options: &Options) -> Result<RpcReply, Error> {
    remove_marker(&options.data_dir)?;
    sync_volume(options.data_parent())?;
    remove(&options.sibling(UNFINISHED))?;
    sync_dir(options.data_parent())?;
    Ok(RpcReply::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::fixtures::{content, data_dirs};
    use crate::data_dir::{inspect, swap_in};

    #[test]
    fn unfinished_initialization_counts_as_empty_and_real_data_are_kept() {
        let (_dir, options) = data_dirs(&[("", "precious")], false);
        assert!(begin_init(&options, None).unwrap_err().to_string().contains("is not empty"));
        assert_eq!(content(&options.data_dir), "precious");
        let (_dir, options) = data_dirs(&[("", "")], false);
        fs::remove_file(options.data_dir.join("file")).unwrap();
        begin_init(&options, None).unwrap();
        fs::create_dir(options.data_dir.join("base")).unwrap();
        fs::write(options.data_dir.join("file"), "half").unwrap();
        assert!(matches!(inspect(&options).unwrap(), RpcReply::Inspected { empty: true, .. }));
        begin_init(&options, None).unwrap();
        assert_eq!(fs::read_dir(&options.data_dir).unwrap().count(), 0);
        fs::write(options.data_dir.join("file"), "whole").unwrap();
        mark_finished(&options).unwrap();
        assert!(matches!(inspect(&options).unwrap(), RpcReply::Inspected { empty: false, .. }));
        assert!(begin_init(&options, None).is_err());
        assert_eq!(content(&options.data_dir), "whole");
    }

    #[test]
    fn data_directory_marked_unfinished_counts_as_empty_until_finished_or_replaced() {
        for copied in [false, true] {
            let (_dir, options) = data_dirs(&[("", "half"), (".new", "copy")], false);
            mark_unfinished(&options).unwrap();
            assert!(matches!(inspect(&options).unwrap(), RpcReply::Inspected { empty: true, .. }));
            if copied { swap_in(&options) } else { mark_finished(&options) }.unwrap();
            assert!(matches!(inspect(&options).unwrap(), RpcReply::Inspected { empty: false, .. }));
            assert_eq!(content(&options.data_dir), if copied { "copy" } else { "half" });
        }
    }

    #[test]
    fn pg_rewind_overwriting_one_history_file_leaves_hard_linked_placeholders_intact() {
        let (_dir, options) = data_dirs(&[("", "")], false);
        let wal_dir = options.data_dir.join("pg_wal");
        let path = |timeline: u32| wal_dir.join(format!("{timeline:08X}.history"));
        let (local, source) = ("1\t0/3000060\tours\n", "1\t0/3000000\ttheirs\n");
        fs::create_dir(&wal_dir).unwrap();
        timelines::skip_to(&wal_dir, 4, false).unwrap();
        fs::write(path(4), local).unwrap();
        mark_unfinished(&options).unwrap();
        // Overwrite the file in place, as pg_rewind does.
        fs::write(path(2), source).unwrap();
        assert_eq!(fs::read_to_string(path(3)).unwrap(), timelines::placeholder());
        assert_eq!(fs::read_to_string(path(4)).unwrap(), local, "pg_rewind needs this file to find the fork");
    }
}
