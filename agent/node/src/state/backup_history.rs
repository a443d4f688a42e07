//! The backup history that this member writes to. Its ID derives from the cluster ID, unless the history has forked because a
//! copy of the cluster wrote to it too.

use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use regent_archive::{fork, history_id};
use regent_sys::file::replace;
use regent_sys::fs::Permissions;

use super::exchange;

/// The file that lists the forks, one ID per line, the newest last. It is in the directory shared with the archiver. Older IDs
/// are kept, because the member needs them again if a restore is rolled back.
const FILE: &str = "backup-forks";

/// The current history ID. `incarnation` identifies the cluster's data, and changes with each in-place restore. Blocking I/O.
pub fn current(directory: &Path, cluster_id: &str, incarnation: u64) -> String {
    let root = history_id(cluster_id, incarnation);
    read(directory).lines().rfind(|id| fork::is_fork_of(id, &root)).map_or_else(|| root.clone(), str::to_owned)
}

/// Makes a fork the current history. Blocking I/O.
pub fn switch_to_fork(directory: &Path, fork: &str) -> io::Result<()> {
    let all = format!("{}{fork}\n", read(directory));
    replace(&directory.join(FILE), 0o640, |file| {
        file.set_permissions(Permissions::from_mode(0o644))?;
        file.write_all(all.as_bytes())
    })
}

fn read(directory: &Path) -> String {
    String::from_utf8_lossy(&exchange::read(&directory.join(FILE)).unwrap_or_default()).into_owned()
}
