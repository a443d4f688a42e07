//! Passes a backup process's repository request counts and failure reason to the archiver, which reports them. Nothing waits for
//! this.

use std::path::Path;

use regent_archive::{Place, Store, Task};
use regent_core::backup::Requests;
use regent_node::config::Config;
use regent_sys::file::write_shared;
use regent_sys::fs;

const FILE: &str = "backup-requests.json";
const FAILURE: &str = "backup-failure";
/// So many characters of a failure are told; the log has all.
const TOLD: usize = 400;

/// Leaves them in the folder of both processes ([`regent_node::state::exchange`]).
pub(crate) fn leave(directory: &Path, store: &Store) {
    let left = serde_json::to_vec(&store.requests()).map_err(std::io::Error::from);
    if let Err(error) = left.and_then(|left| write_shared(&directory.join(FILE), &left)) {
        tracing::debug!(%error, "Cannot record the request counts of this backup");
    }
}

/// Takes them, once. `beside`: a file of that directory.
pub(crate) fn take(beside: &Path) -> Requests {
    let path = beside.with_file_name(FILE);
    let left = fs::read(&path).ok().and_then(|left| serde_json::from_slice(&left).ok());
    let _taken = fs::remove_file(path);
    left.unwrap_or_default()
}

/// Leaves why a backup has failed, in the same folder.
pub(crate) fn leave_failure(directory: &Path, error: &anyhow::Error) {
    if let Err(error) = write_shared(&directory.join(FAILURE), one_line(error).as_bytes()) {
        tracing::debug!(%error, "Cannot report the backup failure to the archiver");
    }
}

/// Records the end of a run in the repository, where the primary's status finds it.
pub(crate) async fn record(place: &Place, task: Task, config: &Config, error: Option<&anyhow::Error>) {
    if let Err(error) = place.record_run(task, &config.member.name, error.map(one_line)).await {
        tracing::warn!(%error, "The backup status will not show how this {} ended", task.name());
    }
}

fn one_line(error: &anyhow::Error) -> String {
    format!("{error:#}").split_whitespace().collect::<Vec<_>>().join(" ").chars().take(TOLD).collect()
}

/// Takes that, once.
pub(crate) fn take_failure(directory: &Path) -> Option<String> {
    let path = directory.join(FAILURE);
    let left = fs::read_to_string(&path).ok();
    let _taken = fs::remove_file(path);
    left
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn why_a_backup_has_failed_is_told_once_and_in_one_line() {
        let dir = tempfile::tempdir().expect("a directory");
        leave_failure(dir.path(), &anyhow::anyhow!("12 MiB\nare free").context("no room"));
        assert_eq!([(); 2].map(|()| take_failure(dir.path())), [Some("no room: 12 MiB are free".to_owned()), None]);
    }
}
