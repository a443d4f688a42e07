//! PostgreSQL tablespaces. Each has the same path on every machine, and a symbolic link in the data directory.
//!
//! ```text
//!   data/pg_tblspc/16400 ─► <dir>                  <dir>/PG_17_…                the old server's
//!   data.new/pg_tblspc/16400 ─► <dir>/.regent-new  <dir>/.regent-new/PG_17_…    the copy's: the swap relinks it and moves it up
//! ```
//!
//! A replica on the same machine as its donor would share the donor's tablespace directory. So before a tablespace is copied, the
//! agent checks whether the donor sees the replica's `.regent-new` directory.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use regent_sys::fs;

use super::{MOVING_DIR, NEW, REPLACED_DIR, Server, account, check, create_dir, dirs_outside_data, remove_any, write_list};
use crate::account::Account;
use crate::error::Error;
use crate::files::sync_dir;
use crate::protocol::ExternalDir;

const LINKS_DIR: &str = "pg_tblspc";
/// The pattern of a server's subdirectory in a tablespace.
const VERSION_DIR_PATTERN: &str = "PG_*";

/// In a restored data directory: a JSON object with the original location of each relocated tablespace, by OID.
pub const ORIGINAL_LOCATIONS: &str = "regent_tablespaces.json";

/// Reads [`ORIGINAL_LOCATIONS`].
pub fn original_locations(data: &Path) -> Result<BTreeMap<u32, PathBuf>, Error> {
    let file = data.join(ORIGINAL_LOCATIONS);
    match fs::read(&file) {
        Ok(text) => {
            serde_json::from_slice(&text).map_err(|error| Error::Refused(format!("cannot read {}: {error}", file.display())))
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(BTreeMap::new()),
        Err(error) => Err(Error::path("read", &file)(error)),
    }
}

/// Creates an empty `<dir>/.regent-new` in each directory, for a tool to copy a tablespace into. The next [`super::install`] puts
/// them in place.
///
/// # Errors
/// A directory is missing, is not the server's, or holds another server's tablespace.
pub fn prepare_tablespaces(server: Server<'_>, dirs: &[PathBuf]) -> Result<(), Error> {
    let mut own = link_targets(server.data)?;
    // The original locations are this server's too: after a restore is undone, they hold a replica's pre-restore files.
    own.extend(original_locations(server.data)?.into_values());
    let mut list = Vec::new();
    for dir in dirs {
        // Only the directories that the old data refer to are known to be this server's.
        let server = Server { known: own.contains(dir), ..server };
        for external in
            dirs_outside_data(server, &[ExternalDir { dir: dir.clone(), files: vec![VERSION_DIR_PATTERN.to_owned()] }])
        {
            check(server, &external)?;
            list.push(external);
        }
    }
    write_list(server.data, &list)?;
    for external in &list {
        remove_any(&external.dir.join(NEW))?;
        remove_any(&external.dir.join(MOVING_DIR))?;
        create_dir(&external.dir.join(NEW), &account(server.owner))?;
    }
    Ok(())
}

/// Points a copy's links at the final locations of its tablespaces. Idempotent.
pub fn relink(new: &Path) -> Result<(), Error> {
    let links_dir = new.join(LINKS_DIR);
    let mut changed = false;
    for (link, to) in read_links(&links_dir)? {
        let Some(dir) = to.parent().filter(|_| to.ends_with(NEW)) else { continue };
        // The server only reads links that are named by OID, so it ignores the temporary link.
        let temporary = links_dir.join(NEW);
        remove_any(&temporary)?;
        fs::symlink(dir, &temporary).map_err(Error::path("link", &temporary))?;
        fs::rename(&temporary, &link).map_err(Error::path("replace", &link))?;
        changed = true;
    }
    if changed { sync_dir(&links_dir) } else { Ok(()) }
}

pub(super) fn is_tablespace(external: &ExternalDir) -> bool {
    external.files == [VERSION_DIR_PATTERN]
}

/// Moves one of the old server's entries to `.regent-old`.
pub(super) fn move_to_old(dir: &Path, name: &str, owner: &Account) -> Result<(), Error> {
    let (from, old) = (dir.join(name), dir.join(REPLACED_DIR));
    create_dir(&old, owner)?;
    remove_any(&old.join(name))?;
    fs::rename(&from, old.join(name)).map_err(Error::path("move", &from))?;
    sync_dir(&old)
}

pub(super) fn link_targets(data: &Path) -> Result<Vec<PathBuf>, Error> {
    Ok(read_links(&data.join(LINKS_DIR))?.into_iter().map(|(_, to)| to).collect())
}

fn read_links(links_dir: &Path) -> Result<Vec<(PathBuf, PathBuf)>, Error> {
    let entries = match fs::read_dir(links_dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(Error::path("read", links_dir)(error)),
    };
    let mut all = Vec::new();
    for entry in entries {
        let path = entry.map_err(Error::path("read", links_dir))?.path();
        // An in-place tablespace is a directory, not a link, and is skipped.
        if let Ok(to) = fs::read_link(&path) {
            all.push((path, to));
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::super::{discard_staged, install, remove_old};
    use super::*;

    /// Returns a temporary directory, a data directory and a tablespace directory.
    fn fixture() -> (tempfile::TempDir, PathBuf, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let (data, space) = (dir.path().join("data"), dir.path().join("space"));
        fs::create_dir_all(data.join(LINKS_DIR)).unwrap();
        fs::create_dir_all(space.join("PG_17_1")).unwrap();
        fs::write(space.join("PG_17_1/rows"), "old").unwrap();
        (dir, data, space)
    }

    fn prepare_in(data: &Path, space: &Path) -> Result<(), Error> {
        let meta = fs::metadata(data).unwrap();
        let server = Server { data, root: None, owner: (meta.uid(), meta.gid()), known: false };
        prepare_tablespaces(server, &[space.to_owned()])
    }

    #[test]
    fn copied_tablespace_replaces_the_old_one_only_at_the_swap() {
        let (dir, data, space) = fixture();
        fs::symlink(&space, data.join(LINKS_DIR).join("16400")).unwrap();
        prepare_in(&data, &space).unwrap();
        // The output of the copy tool.
        let new = dir.path().join("data.new");
        fs::create_dir_all(new.join(LINKS_DIR)).unwrap();
        fs::create_dir_all(space.join(NEW).join("PG_17_1")).unwrap();
        fs::write(space.join(NEW).join("PG_17_1/rows"), "new").unwrap();
        fs::symlink(space.join(NEW), new.join(LINKS_DIR).join("16400")).unwrap();
        assert_eq!(fs::read_to_string(space.join("PG_17_1/rows")).unwrap(), "old");
        for _again in 0..2 {
            relink(&new).unwrap();
            install(&data).unwrap();
            assert_eq!(fs::read_link(new.join(LINKS_DIR).join("16400")).unwrap(), space);
            assert_eq!(fs::read_to_string(space.join("PG_17_1/rows")).unwrap(), "new");
        }
        assert!(!space.join(NEW).exists() && !space.join(MOVING_DIR).exists());
        assert_eq!(
            fs::read_to_string(space.join(REPLACED_DIR).join("PG_17_1/rows")).unwrap(),
            "old",
            "the old data directory needs it"
        );
        remove_old(&data).unwrap();
        assert!(!space.join(REPLACED_DIR).exists());
        // The marker file in the tablespace identifies its owner even if the data directory is lost.
        fs::remove_dir_all(&data).unwrap();
        fs::create_dir(&data).unwrap();
        prepare_in(&data, &space).unwrap();
    }

    #[test]
    fn another_servers_tablespace_is_not_touched() {
        let (_dir, data, space) = fixture();
        assert!(prepare_in(&data, &space).is_err_and(|error| error.to_string().contains("another server")));
        discard_staged(&data).unwrap();
        assert_eq!(fs::read_to_string(space.join("PG_17_1/rows")).unwrap(), "old");
    }
}
