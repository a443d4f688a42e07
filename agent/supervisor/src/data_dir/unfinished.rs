//! Marks a data directory as unusable while it is initialized or a tool changes it in place.

use regent_sys::fs;

use super::owner::disown;
use super::{UNFINISHED, exists, give, is_empty, remove_tree};
use crate::account::Account;
use crate::error::Error;
use crate::files::{remove, sync_dir, sync_volume, write_durably};
use crate::options::Options;
use crate::protocol::Done;
use crate::timelines;

/// An empty data directory, for the server's user, that counts as empty until [`end_data`].
pub(crate) fn begin_data(options: &Options, account: Option<&Account>) -> Result<Done, Error> {
    let (data, mark) = (&options.data_dir, options.beside(UNFINISHED));
    if !is_empty(data)? && !exists(&mark)? {
        return Err(Error::Refused(format!("the data directory {} is not empty: nothing was changed", data.display())));
    }
    write_durably(&mark, "the first database is in the making\n", None)?;
    if exists(data)? {
        // Not the directory itself: it may be a volume.
        for entry in fs::read_dir(data).map_err(Error::path("read", data))? {
            let path = entry.map_err(Error::path("read", data))?.path();
            match fs::symlink_metadata(&path).map_err(Error::path("look at", &path))?.is_dir() {
                true => remove_tree(&path)?,
                false => remove(&path)?,
            }
        }
    } else {
        fs::create_dir_with_mode(data, 0o700).map_err(Error::path("make", data))?;
        give(data, account)?;
    }
    sync_dir(data)?;
    Ok(Done::Ok)
}

/// What is there counts for nothing until [`end_data`], or until a copy takes its place.
pub(crate) fn doubt_data(options: &Options) -> Result<Done, Error> {
    write_durably(&options.beside(UNFINISHED), "the data are being rewound\n", None)?;
    sync_dir(options.parent())?;
    timelines::unlink_placeholders(&options.data_dir.join("pg_wal"))?;
    Ok(Done::Ok)
}

/// The data directory is complete.
pub(crate) fn end_data(options: &Options) -> Result<Done, Error> {
    disown(&options.data_dir)?;
    sync_volume(options.parent())?;
    remove(&options.beside(UNFINISHED))?;
    sync_dir(options.parent())?;
    Ok(Done::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::world::{holds, world};
    use crate::data_dir::{inspect, swap_in};

    #[test]
    fn a_first_database_that_was_not_finished_counts_as_none_and_other_data_are_not_touched() {
        let (_dir, options) = world(&[("", "precious")], false);
        assert!(begin_data(&options, None).unwrap_err().to_string().contains("is not empty"));
        assert_eq!(holds(&options.data_dir), "precious");
        let (_dir, options) = world(&[("", "")], false);
        fs::remove_file(options.data_dir.join("file")).unwrap();
        begin_data(&options, None).unwrap();
        fs::create_dir(options.data_dir.join("base")).unwrap();
        fs::write(options.data_dir.join("file"), "half").unwrap();
        assert!(matches!(inspect(&options).unwrap(), Done::Inspected { empty: true, .. }));
        begin_data(&options, None).unwrap();
        assert_eq!(fs::read_dir(&options.data_dir).unwrap().count(), 0);
        fs::write(options.data_dir.join("file"), "whole").unwrap();
        end_data(&options).unwrap();
        assert!(matches!(inspect(&options).unwrap(), Done::Inspected { empty: false, .. }));
        assert!(begin_data(&options, None).is_err());
        assert_eq!(holds(&options.data_dir), "whole");
    }

    #[test]
    fn what_a_tool_changes_in_place_counts_as_none_until_it_is_done_or_copied() {
        for copied in [false, true] {
            let (_dir, options) = world(&[("", "half"), (".new", "copy")], false);
            doubt_data(&options).unwrap();
            assert!(matches!(inspect(&options).unwrap(), Done::Inspected { empty: true, .. }));
            if copied { swap_in(&options) } else { end_data(&options) }.unwrap();
            assert!(matches!(inspect(&options).unwrap(), Done::Inspected { empty: false, .. }));
            assert_eq!(holds(&options.data_dir), if copied { "copy" } else { "half" });
        }
    }

    #[test]
    fn a_history_that_a_rewind_brings_is_not_mixed_with_the_place_holder_beside_it() {
        let (_dir, options) = world(&[("", "")], false);
        let folder = options.data_dir.join("pg_wal");
        let path = |timeline: u32| folder.join(format!("{timeline:08X}.history"));
        let (ours, theirs) = ("1\t0/3000060\tours\n", "1\t0/3000000\ttheirs\n");
        fs::create_dir(&folder).unwrap();
        timelines::pass(&folder, 4, false).unwrap();
        fs::write(path(4), ours).unwrap();
        doubt_data(&options).unwrap();
        // In place, as pg_rewind writes.
        fs::write(path(2), theirs).unwrap();
        assert_eq!(fs::read_to_string(path(3)).unwrap(), timelines::placeholder());
        assert_eq!(fs::read_to_string(path(4)).unwrap(), ours, "pg_rewind finds the fork by it");
    }
}
