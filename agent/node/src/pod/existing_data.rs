//! Detects an existing user database on the volume, so that Regent does not silently create an empty one next to it.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use regent_core::Reason;
use regent_sys::fs;

/// What lies at the top of the data directory of PostgreSQL, and of MySQL and MariaDB.
const MARKS: [&str; 2] = ["PG_VERSION", "ibdata1"];
/// Folders below the volume's own: `18/docker` is the deepest of the known images.
const DEPTH: u32 = 2;
/// In the names of directories that an adoption has set aside.
pub const ASIDE: &str = "before-regent";
/// The supervisor makes it at its first start: whoever let it begin here was asked then.
const OURS: &str = "regent";

/// Fails if `volume` holds a database and Regent was never on it.
pub fn refuse(volume: &Path) -> anyhow::Result<()> {
    if volume.join(OURS).exists() {
        return Ok(());
    }
    let Some(mark) = find(volume, DEPTH) else { return Ok(()) };
    anyhow::bail!(Reason::DataDirectoryNotEmpty.tag(format!(
        "this volume holds a database that Regent did not create ({}). To adopt it, set the annotation \
         regent.dev/existing-data: adopt on the pod template and delete this pod. To keep it as it is, remove the label \
         regent.dev/inject from the pod template and delete this pod: its server starts again. To start with an empty database \
         next to it, dump it, set the annotation regent.dev/existing-data: leave on the pod template and delete this pod",
        mark.strip_prefix(volume).unwrap_or(&mark).display()
    )))
}

/// The data directory on `volume` that Regent did not make.
pub fn place(volume: &Path) -> Option<PathBuf> {
    find(volume, DEPTH)?.parent().map(Path::to_owned)
}

/// The first mark. What cannot be read (`lost+found`) is no database of this user's.
fn find(folder: &Path, depth: u32) -> Option<PathBuf> {
    let mark = MARKS.iter().map(|mark| folder.join(mark)).find(|path| path.is_file());
    if mark.is_some() || depth == 0 {
        return mark;
    }
    let is_ours = |name: &OsStr| name == OURS || name.to_string_lossy().contains(ASIDE);
    let is_other = |entry: &fs::DirEntry| entry.file_type().is_ok_and(|kind| kind.is_dir()) && !is_ours(&entry.file_name());
    let mut folders = fs::read_dir(folder).ok()?.flatten().filter(is_other);
    folders.find_map(|entry| find(&entry.path(), depth - 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(file: &str) -> tempfile::TempDir {
        let volume = tempfile::tempdir().unwrap();
        let path = volume.path().join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "").unwrap();
        volume
    }

    #[test]
    fn a_database_of_the_users_is_found_where_the_images_keep_it_and_named_with_both_ways_on() {
        for file in ["ibdata1", "data/ibdata1", "PG_VERSION", "pgdata/PG_VERSION", "18/docker/PG_VERSION"] {
            let said = refuse(volume(file).path()).unwrap_err().to_string();
            assert!(said.contains(&format!("({file})")), "{said}");
            assert!(said.contains("regent.dev/inject") && said.contains("regent.dev/existing-data: leave"), "{said}");
        }
    }

    #[test]
    fn what_regent_has_made_is_no_database_to_adopt() {
        for ours in ["before-regent/ibdata1", "pgdata.before-regent-2/PG_VERSION"] {
            assert_eq!(place(volume(ours).path()), None, "{ours}");
        }
        let volume = volume("regent/data/ibdata1");
        assert_eq!(place(volume.path()), None);
        fs::create_dir(volume.path().join("data")).unwrap();
        fs::write(volume.path().join("data/ibdata1"), "").unwrap();
        assert_eq!(place(volume.path()), Some(volume.path().join("data")));
    }

    #[test]
    fn an_empty_volume_and_one_that_regent_was_on_are_good() {
        refuse(volume("lost+found/x").path()).unwrap();
        let used = volume("PG_VERSION");
        fs::create_dir(used.path().join(OURS)).unwrap();
        refuse(used.path()).unwrap();
    }
}
