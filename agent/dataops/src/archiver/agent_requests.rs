//! The archiver's part in routine operations: it tries a new backup configuration, uploads ahead of schedule, and restarts after
//! an upgrade.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use regent_archive::Repository;
use regent_core::configuration::{Values, section};
use regent_node::config::source::ConfigSource;
use regent_node::state::backup_status::UPLOAD_FILE;
use regent_node::state::configuration::{self, CHECK_REPLY_FILE, CHECK_REQUEST_FILE, RESTART_ARCHIVER_FILE};
use regent_sys::fs;
use tokio::time::{sleep, timeout};

use super::directory_watch::DirectoryWatch;

pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
const REPOSITORY_TIMEOUT: Duration = Duration::from_secs(10);

/// The `backup` section of the cluster configuration.
pub(super) fn cluster_values(exchange: &Path) -> Values {
    let mut values = configuration::read(exchange).unwrap_or_default().values;
    values.retain(|key, _| section(key) == "backup");
    values
}

pub(super) async fn await_upload_request(watch: &DirectoryWatch, exchange: &Path) {
    while fs::remove_file(exchange.join(UPLOAD_FILE)).is_err() {
        watch.changed().await;
    }
}

pub(super) fn is_restart_requested(exchange: &Path) -> bool {
    exchange.join(RESTART_ARCHIVER_FILE).exists()
}

/// Replaces this process with the installed binary, if a rolling restart has asked for that.
pub(super) fn restart_if_requested(exchange: &Path, binary: &Path) -> anyhow::Result<()> {
    if fs::remove_file(exchange.join(RESTART_ARCHIVER_FILE)).is_err() {
        return Ok(());
    }
    Err(Command::new(binary).args(std::env::args_os().skip(1)).exec()).with_context(|| format!("cannot run {}", binary.display()))
}

/// Never returns.
pub(super) async fn answer_checks(source: ConfigSource, exchange: PathBuf) {
    let request = exchange.join(CHECK_REQUEST_FILE);
    loop {
        if let Ok(Some((id, values))) = configuration::read_json::<(u64, Values)>(&request)
            && fs::remove_file(&request).is_ok()
        {
            let error = Box::pin(check(&source, &values, &exchange)).await.err().map(|error| format!("{error:#}"));
            if let Err(error) = configuration::write_json(&exchange.join(CHECK_REPLY_FILE), &(id, error)) {
                tracing::warn!(%error, "Cannot answer the agent");
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn check(source: &ConfigSource, values: &Values, exchange: &Path) -> anyhow::Result<()> {
    let config = source.load_host_files()?.with_cluster_values(values, exchange).map_err(anyhow::Error::msg)?;
    let repository = Repository::open(&config.backup.context("backup.store is required")?.settings())?;
    let probe = async {
        repository.check().await?;
        // Reading the repository's clock writes, reads and deletes an object.
        repository.clock(&config.cluster).await
    };
    timeout(REPOSITORY_TIMEOUT, probe).await.context("the repository does not answer")??;
    Ok(())
}
