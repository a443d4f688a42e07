//! Passes a backup process's repository request counts and failure reason to the archiver through files. Best effort.

use std::path::Path;

use regent_archive::{BackupHistory, Repository, Task};
use regent_core::backup::Requests;
use regent_node::config::Config;
use regent_sys::file::write_shared;
use regent_sys::fs;

const REQUESTS_FILE: &str = "backup-requests.json";
const FAILURE_FILE: &str = "backup-failure";
/// Errors are truncated to this length. The process's log has the full message.
const MAX_ERROR_CHARS: usize = 400;

/// Writes the request counts to the directory shared with the archiver ([`regent_node::state::exchange`]).
pub(crate) fn save_requests(directory: &Path, store: &Repository) {
    let json = serde_json::to_vec(&store.requests()).map_err(std::io::Error::from);
    if let Err(error) = json.and_then(|json| write_shared(&directory.join(REQUESTS_FILE), &json)) {
        tracing::debug!(%error, "Cannot record the request counts of this backup");
    }
}

/// Reads and deletes the request counts. `sibling` is any file in the shared directory.
pub(crate) fn take_requests(sibling: &Path) -> Requests {
    let path = sibling.with_file_name(REQUESTS_FILE);
    let saved = fs::read(&path).ok().and_then(|saved| serde_json::from_slice(&saved).ok());
    let _removed = fs::remove_file(path);
    saved.unwrap_or_default()
}

pub(crate) fn save_failure(directory: &Path, error: &anyhow::Error) {
    if let Err(error) = write_shared(&directory.join(FAILURE_FILE), one_line(error).as_bytes()) {
        tracing::debug!(%error, "Cannot report the backup failure to the archiver");
    }
}

/// Records a task's result in the repository, from where the primary reads it for the backup status.
pub(crate) async fn record_outcome(history: &BackupHistory, task: Task, config: &Config, error: Option<&anyhow::Error>) {
    if let Err(error) = history.record_run(task, &config.member.name, error.map(one_line)).await {
        tracing::warn!(%error, "The backup status will not show how this {} ended", task.name());
    }
}

fn one_line(error: &anyhow::Error) -> String {
    format!("{error:#}").split_whitespace().collect::<Vec<_>>().join(" ").chars().take(MAX_ERROR_CHARS).collect()
}

pub(crate) fn take_failure(directory: &Path) -> Option<String> {
    let path = directory.join(FAILURE_FILE);
    let saved = fs::read_to_string(&path).ok();
    let _removed = fs::remove_file(path);
    saved
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_is_reported_once_as_a_single_line() {
        let dir = tempfile::tempdir().expect("a directory");
        save_failure(dir.path(), &anyhow::anyhow!("12 MiB\nare free").context("no room"));
        assert_eq!([(); 2].map(|()| take_failure(dir.path())), [Some("no room: 12 MiB are free".to_owned()), None]);
    }
}
