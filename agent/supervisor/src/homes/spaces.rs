//! PostgreSQL's tablespaces: at the same place on each machine, and reached by links in the data directory.
//!
//! ```text
//!   data/pg_tblspc/16400 ─► <dir>                  <dir>/PG_17_…                the old server's
//!   data.new/pg_tblspc/16400 ─► <dir>/.regent-new  <dir>/.regent-new/PG_17_…    the copy's; the swap mends the link, and moves it up
//! ```
//!
//! A standby would share a directory in which another server on its machine already has a tablespace. So before a tablespace is
//! copied, the caller checks whether the donor sees the new directory.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use regent_sys::fs;

use super::{GO, NEW, OLD, Server, account, check, elsewhere, make_dir, remove_any, write_list};
use crate::account::Account;
use crate::error::Error;
use crate::files::sync_dir;
use crate::protocol::Home;

/// In the data directory.
const LINKS: &str = "pg_tblspc";
/// What a server keeps in a tablespace.
const FILES: &str = "PG_*";

/// In a restored data directory: a JSON object with the original location of each relocated tablespace, by OID.
pub const ORIGINAL_LOCATIONS: &str = "regent_tablespaces.json";

/// Reads [`ORIGINAL_LOCATIONS`].
///
/// # Errors
/// The file exists and cannot be read.
pub fn original_locations(data: &Path) -> Result<BTreeMap<u32, PathBuf>, Error> {
    let file = data.join(ORIGINAL_LOCATIONS);
    match fs::read(&file) {
        Ok(text) => serde_json::from_slice(&text).map_err(|error| Error::Refused(format!("read {}: {error}", file.display()))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(BTreeMap::new()),
        Err(error) => Err(Error::path("read", &file)(error)),
    }
}

/// Makes an empty `<dir>/.regent-new` in each directory, into which a tool is about to copy a tablespace: the next [`super::settle`] puts them
/// in place.
///
/// # Errors
/// A directory is missing, is not the server's, or holds another server's tablespace.
pub fn expect(server: Server<'_>, dirs: &[PathBuf]) -> Result<(), Error> {
    let mut own = links(server.data)?;
    // After a restore is undone, a replica finds its own files from before that restore there.
    own.extend(original_locations(server.data)?.into_values());
    let mut list = Vec::new();
    for dir in dirs {
        // Only what the old data lead to is theirs.
        let server = Server { known: own.contains(dir), ..server };
        for home in elsewhere(server, &[Home { dir: dir.clone(), files: vec![FILES.to_owned()] }]) {
            check(server, &home)?;
            list.push(home);
        }
    }
    write_list(server.data, &list)?;
    for home in &list {
        remove_any(&home.dir.join(NEW))?;
        remove_any(&home.dir.join(GO))?;
        make_dir(&home.dir.join(NEW), &account(server.owner))?;
    }
    Ok(())
}

/// Has the links of a copy lead to where its tablespaces will be. May be repeated.
///
/// # Errors
/// A link cannot be replaced.
pub fn relink(new: &Path) -> Result<(), Error> {
    let folder = new.join(LINKS);
    let mut changed = false;
    for (link, to) in read_links(&folder)? {
        let Some(dir) = to.parent().filter(|_| to.ends_with(NEW)) else { continue };
        // The server knows its links by their numbers, and leaves this one alone.
        let part = folder.join(NEW);
        remove_any(&part)?;
        fs::symlink(dir, &part).map_err(Error::path("link", &part))?;
        fs::rename(&part, &link).map_err(Error::path("replace", &link))?;
        changed = true;
    }
    if changed { sync_dir(&folder) } else { Ok(()) }
}

/// Whether these are the files of a tablespace.
pub(super) fn is_one(home: &Home) -> bool {
    home.files == [FILES]
}

/// Keeps a part of the old server's beside the copy's.
pub(super) fn put_aside(dir: &Path, name: &str, owner: &Account) -> Result<(), Error> {
    let (from, old) = (dir.join(name), dir.join(OLD));
    make_dir(&old, owner)?;
    remove_any(&old.join(name))?;
    fs::rename(&from, old.join(name)).map_err(Error::path("put aside", &from))?;
    sync_dir(&old)
}

fn links(data: &Path) -> Result<Vec<PathBuf>, Error> {
    Ok(read_links(&data.join(LINKS))?.into_iter().map(|(_, to)| to).collect())
}

fn read_links(folder: &Path) -> Result<Vec<(PathBuf, PathBuf)>, Error> {
    let entries = match fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(Error::path("read", folder)(error)),
    };
    let mut all = Vec::new();
    for entry in entries {
        let path = entry.map_err(Error::path("read", folder))?.path();
        // A tablespace within the data directory is a directory here.
        if let Ok(to) = fs::read_link(&path) {
            all.push((path, to));
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::super::{forget, remove_old, settle};
    use super::*;

    /// A data directory with a tablespace, and the directory in which all lies.
    fn world() -> (tempfile::TempDir, PathBuf, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let (data, space) = (dir.path().join("data"), dir.path().join("space"));
        fs::create_dir_all(data.join(LINKS)).unwrap();
        fs::create_dir_all(space.join("PG_17_1")).unwrap();
        fs::write(space.join("PG_17_1/rows"), "old").unwrap();
        (dir, data, space)
    }

    fn expect_in(data: &Path, space: &Path) -> Result<(), Error> {
        let meta = fs::metadata(data).unwrap();
        let server = Server { data, root: None, owner: (meta.uid(), meta.gid()), known: false };
        expect(server, &[space.to_owned()])
    }

    #[test]
    fn a_copys_tablespace_takes_the_place_of_the_old_one_with_the_swap_and_not_before() {
        let (dir, data, space) = world();
        fs::symlink(&space, data.join(LINKS).join("16400")).unwrap();
        expect_in(&data, &space).unwrap();
        // What the tool makes.
        let new = dir.path().join("data.new");
        fs::create_dir_all(new.join(LINKS)).unwrap();
        fs::create_dir_all(space.join(NEW).join("PG_17_1")).unwrap();
        fs::write(space.join(NEW).join("PG_17_1/rows"), "new").unwrap();
        fs::symlink(space.join(NEW), new.join(LINKS).join("16400")).unwrap();
        assert_eq!(fs::read_to_string(space.join("PG_17_1/rows")).unwrap(), "old");
        for _again in 0..2 {
            relink(&new).unwrap();
            settle(&data).unwrap();
            assert_eq!(fs::read_link(new.join(LINKS).join("16400")).unwrap(), space);
            assert_eq!(fs::read_to_string(space.join("PG_17_1/rows")).unwrap(), "new");
        }
        assert!(!space.join(NEW).exists() && !space.join(GO).exists());
        assert_eq!(fs::read_to_string(space.join(OLD).join("PG_17_1/rows")).unwrap(), "old", "the old data directory needs it");
        remove_old(&data).unwrap();
        assert!(!space.join(OLD).exists());
        // Known by what was written there, although the data directory may be lost.
        fs::remove_dir_all(&data).unwrap();
        fs::create_dir(&data).unwrap();
        expect_in(&data, &space).unwrap();
    }

    #[test]
    fn another_servers_tablespace_is_not_touched() {
        let (_dir, data, space) = world();
        assert!(expect_in(&data, &space).is_err_and(|error| error.to_string().contains("another server")));
        forget(&data).unwrap();
        assert_eq!(fs::read_to_string(space.join("PG_17_1/rows")).unwrap(), "old");
    }
}
