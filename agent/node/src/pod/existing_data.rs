//! Detects an existing user database on the volume, so that Regent does not silently create an empty one next to it.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

pub use crate::compat::pod_existing_data::*;
use regent_core::Reason;
use regent_sys::fs;

/// Files that identify a data directory: of PostgreSQL, and of MySQL or MariaDB.
const DATA_DIR_MARKERS: [&str; 2] = ["PG_VERSION", "ibdata1"];
/// Search depth below the volume's root. The deepest path of a known image is `18/docker`.
const SEARCH_DEPTH: u32 = 2;
/// Part of the name of each directory that was set aside when Regent adopted an existing database.
pub const SET_ASIDE_NAME: &str = "before-regent";
/// The supervisor creates this directory at its first start. If it exists, the volume has already passed the check.
const REGENT_DIR: &str = "regent";

/// Fails if `volume` holds a database and Regent has never used the volume.
pub fn check_absent(volume: &Path) -> anyhow::Result<()> {
    if volume.join(REGENT_DIR).exists() {
        return Ok(());
    }
    let Some(marker) = find_marker(volume, SEARCH_DEPTH) else { return Ok(()) };
    anyhow::bail!(Reason::DataDirectoryNotEmpty.tag(format!(
        "this volume holds a database that Regent did not create ({}). To adopt it, set the annotation \
         regent.dev/existing-data: adopt on the pod template and delete this pod. To keep it as it is, remove the label \
         regent.dev/inject from the pod template and delete this pod: its server starts again. To start with an empty database \
         next to it, dump it, set the annotation regent.dev/existing-data: leave on the pod template and delete this pod",
        marker.strip_prefix(volume).unwrap_or(&marker).display()
    )))
}

/// The data directory on `volume` that Regent did not create.
pub fn find_data_dir(volume: &Path) -> Option<PathBuf> {
    find_marker(volume, SEARCH_DEPTH)?.parent().map(Path::to_owned)
}

/// Finds the first marker file. Skips unreadable directories such as `lost+found`, which cannot hold this user's database.
fn find_marker(dir: &Path, depth: u32) -> Option<PathBuf> {
    let marker = DATA_DIR_MARKERS.iter().map(|marker| dir.join(marker)).find(|path| path.is_file());
    if marker.is_some() || depth == 0 {
        return marker;
    }
    let is_ours = |name: &OsStr| name == REGENT_DIR || name.to_string_lossy().contains(SET_ASIDE_NAME);
    let is_other = |entry: &fs::DirEntry| entry.file_type().is_ok_and(|kind| kind.is_dir()) && !is_ours(&entry.file_name());
    let mut subdirs = fs::read_dir(dir).ok()?.flatten().filter(is_other);
    subdirs.find_map(|entry| find_marker(&entry.path(), depth - 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume_with(file: &str) -> tempfile::TempDir {
        let volume = tempfile::tempdir().unwrap();
        let path = volume.path().join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "").unwrap();
        volume
    }

    #[test]
    fn existing_database_in_image_locations_is_reported_with_remedies() {
        for file in ["ibdata1", "data/ibdata1", "PG_VERSION", "pgdata/PG_VERSION", "18/docker/PG_VERSION"] {
            let error = check_absent(volume_with(file).path()).unwrap_err().to_string();
            assert!(error.contains(&format!("({file})")), "{error}");
            assert!(error.contains("regent.dev/inject") && error.contains("regent.dev/existing-data: leave"), "{error}");
        }
    }

    #[test]
    fn regents_own_directories_are_not_adoptable() {
        for ours in ["before-regent/ibdata1", "pgdata.before-regent-2/PG_VERSION"] {
            assert_eq!(find_data_dir(volume_with(ours).path()), None, "{ours}");
        }
        let volume = volume_with("regent/data/ibdata1");
        assert_eq!(find_data_dir(volume.path()), None);
        fs::create_dir(volume.path().join("data")).unwrap();
        fs::write(volume.path().join("data/ibdata1"), "").unwrap();
        assert_eq!(find_data_dir(volume.path()), Some(volume.path().join("data")));
    }

    #[test]
    fn empty_or_previously_used_volume_is_accepted() {
        check_absent(volume_with("lost+found/x").path()).unwrap();
        let used = volume_with("PG_VERSION");
        fs::create_dir(used.path().join(REGENT_DIR)).unwrap();
        check_absent(used.path()).unwrap();
    }
}
