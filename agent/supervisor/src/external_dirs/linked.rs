//! Removes the files that a replaced PostgreSQL data directory has behind its links.

use std::path::Path;

use regent_sys::fs;

use super::tablespaces::link_targets;
use super::{Server, host_path, list_matching, marked_owner, remove_any, wal};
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
        // A copy of another server's data directory has that server's links.
        if marked_owner(&dir).is_some_and(|owner| owner != data) {
            return Err(Error::Refused(format!("{} is marked as another server's", dir.display())));
        }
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

    /// Whether the WAL behind a link of user 999's data survives, in a directory of `uid` that is marked for the data `owner`.
    fn keeps_wal(uid: u32, owner: &str) -> bool {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        ["old", "wal"].map(path).iter().for_each(|dir| fs::create_dir(dir).unwrap());
        fs::write(path("wal/0001"), "").unwrap();
        fs::write(path("wal/.regent-home"), path(owner).to_str().unwrap()).unwrap();
        fs::symlink("../wal", path("old/pg_wal")).unwrap();
        for (name, uid) in [("old/pg_wal", 999), ("old", 999), ("wal", uid)].into_iter().filter(|_| fs::is_root()) {
            fs::lchown(path(name), Some(uid), Some(uid)).unwrap();
        }
        let is_refused = remove_linked_files(&path("old"), &path("data"), None).is_err();
        assert_eq!(is_refused, path("wal/0001").exists());
        is_refused
    }

    #[test]
    fn files_of_another_server_or_user_stay() {
        assert_eq!([keeps_wal(999, "data"), keeps_wal(999, "other")], [false, true]);
        assert_eq!([keeps_wal(0, "data"), keeps_wal(998, "data")], [fs::is_root(); 2]);
    }

    #[test]
    fn only_files_that_the_new_data_cannot_use_are_removed() {
        assert_eq!(remaining("18", false), ["space/PG_18_1/rows", "wal/lost+found/theirs"]);
        assert_eq!(remaining("17", true), ["space/PG_17_1/rows", "space/PG_18_1/rows", "wal/0001", "wal/lost+found/theirs"]);
    }
}
