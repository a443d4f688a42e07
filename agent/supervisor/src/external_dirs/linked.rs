//! Removes the files that a replaced PostgreSQL data directory has behind its links.

use std::path::Path;

use regent_sys::fs;

use super::tablespaces::link_targets;
use super::{Server, host_path, list_matching, remove_any, wal};
use crate::error::Error;
use crate::protocol::ExternalDir;

/// Removes the WAL and the tablespaces of `old`, which an offline restore or a major upgrade has replaced with `data`. Whatever
/// `data` may use too stays. `root` is the server's root directory.
pub fn remove_linked_files(old: &Path, data: &Path, root: Option<&Path>) -> Result<(), Error> {
    let wal_link = |dir: &Path| fs::read_link(dir.join(wal::WAL_DIR)).ok();
    let wal = wal_link(old).filter(|_| wal_link(data).is_none());
    let mut linked = Vec::from_iter(wal.map(|dir| ExternalDir { dir, files: wal::FILES.map(str::to_owned).into() }));
    // Servers of different major versions use different directories in a tablespace.
    if let Some((major, _)) = major_version(old).zip(major_version(data)).filter(|(old, new)| old != new) {
        linked.extend(link_targets(old)?.into_iter().map(|dir| ExternalDir { dir, files: vec![format!("PG_{major}_*")] }));
    }
    for external in linked {
        let path = host_path(Server { data: old, root, owner: (0, 0), known: true }, &external);
        let dir = fs::resolve_untrusted(old, &path).map_err(Error::path("follow a link in", old))?;
        if dir.exists() && !fs::normalize(&dir).starts_with(data) {
            list_matching(&dir, &external.files)?.iter().try_for_each(|name| remove_any(&dir.join(name)))?;
        }
    }
    Ok(())
}

fn major_version(data: &Path) -> Option<u32> {
    fs::read_to_string(data.join("PG_VERSION")).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is left behind the links of PostgreSQL 17's data, once data of `new_version` have replaced them.
    fn remaining(new_version: &str, is_wal_linked_again: bool) -> Vec<&'static str> {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let files = ["space/PG_17_1/rows", "space/PG_18_1/rows", "wal/0001", "wal/lost+found/theirs"];
        for (file, text) in
            files.map(|file| (file, "")).into_iter().chain([("old/PG_VERSION", "17"), ("data/PG_VERSION", new_version)])
        {
            fs::create_dir_all(path(file).with_file_name("")).unwrap();
            fs::write(path(file), text).unwrap();
        }
        fs::create_dir(path("old/pg_tblspc")).unwrap();
        fs::symlink(path("space"), path("old/pg_tblspc/16400")).unwrap();
        fs::symlink("../wal", path("old/pg_wal")).unwrap();
        if is_wal_linked_again {
            fs::symlink(path("wal"), path("data/pg_wal")).unwrap();
        }
        remove_linked_files(&path("old"), &path("data"), None).unwrap();
        files.into_iter().filter(|file| path(file).exists()).collect()
    }

    #[test]
    fn only_files_that_the_new_data_cannot_use_are_removed() {
        assert_eq!(remaining("18", false), ["space/PG_18_1/rows", "wal/lost+found/theirs"]);
        assert_eq!(remaining("17", true), ["space/PG_17_1/rows", "space/PG_18_1/rows", "wal/0001", "wal/lost+found/theirs"]);
    }
}
