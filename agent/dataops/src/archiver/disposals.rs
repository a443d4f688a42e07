//! Runs disposals (deletions of backups past the maximum age) on the primary, and forwards all disposal records to the agent,
//! including those of `regent dispose`.

use std::path::PathBuf;
use std::time::Duration;

use jiff::Timestamp;
use regent_archive::DisposalLog;
use regent_node::config::Config;
use regent_node::config::source::ConfigSource;
use regent_node::state::disposals;
use tokio::time::Instant;

use super::scan::BackupScope;
use crate::dispose::DisposalRun;

const INTERVAL: Duration = Duration::from_secs(3600);
const RETRY_DELAY: Duration = Duration::from_secs(900);
/// The maximum number of disposal records in the file that the agent reads.
const MAX_RECORDS: usize = 200;

pub(super) struct Disposals {
    config_source: ConfigSource,
    member: String,
    shared_dir: PathBuf,
    max_age_days: Option<u32>,
    next_run_at: Instant,
    /// Why the last run failed.
    pub(super) error: Option<String>,
}

impl Disposals {
    pub(super) fn new(source: &ConfigSource, config: &Config) -> Self {
        // Delay the first run on a `file://` repository: such a repository has no clock to check ours against, so a host that
        // boots with a wrong time needs a chance to correct its clock.
        let is_directory = config.backup.as_ref().is_some_and(|backup| backup.store.starts_with("file://"));
        Self {
            config_source: source.clone(),
            member: config.member.name.clone(),
            shared_dir: config.exchange().to_owned(),
            max_age_days: max_age_days(config),
            next_run_at: Instant::now() + if is_directory { INTERVAL } else { Duration::ZERO },
            error: None,
        }
    }

    /// Runs a disposal if due, and returns whether there is a new record. `has_scanned` says that retention has just read the
    /// repository.
    pub(super) async fn step(&mut self, scope: &BackupScope, owned: &[String], now: Timestamp, has_scanned: bool) -> bool {
        let is_due = self.next_run_at <= Instant::now();
        if is_due {
            let applied = self.apply(scope, owned, now).await;
            self.next_run_at = Instant::now() + if applied.is_ok() { INTERVAL } else { RETRY_DELAY };
            self.error = applied.err().map(|error| format!("cannot apply the disposal deadline: {error:#}"));
        }
        let forwarded = self.forward_records(scope, is_due || has_scanned).await;
        forwarded.inspect_err(|error| tracing::warn!("Cannot read the disposal records: {error:#}")).unwrap_or(false)
    }

    async fn apply(&self, scope: &BackupScope, owned: &[String], now: Timestamp) -> anyhow::Result<()> {
        let Some(at_start) = self.max_age_days else { return Ok(()) };
        // Reload the setting, so that a raised or removed maximum age applies without a restart. A pod's environment cannot change.
        let current =
            if self.config_source.is_pod() { self.max_age_days } else { max_age_days(&self.config_source.load_unmerged()?) };
        let Some(current) = current else { return Ok(()) };
        let run = DisposalRun {
            store: &scope.store,
            cluster: &scope.cluster,
            histories: owned,
            active_history: Some(&scope.history_id),
            author: &self.member,
            max_age_days: current.max(at_start),
            dry_run: false,
            with_dependents: true,
            trusts_clock: true,
        };
        for disposal in run.apply(now).await?.0 {
            tracing::info!("Deleted {}", disposal.scope());
        }
        Ok(())
    }

    async fn forward_records(&self, scope: &BackupScope, list_if_none_known: bool) -> anyhow::Result<bool> {
        let mut entries = disposals::read(&self.shared_dir);
        // While no disposal record is known, list the repository only after a disposal run or a scan. Requests
        // cost money, and most repositories never get a record.
        if entries.is_empty() && !list_if_none_known {
            return Ok(false);
        }
        let log = DisposalLog::open(&scope.store, &scope.cluster);
        let new = log.list(entries.last().map_or(0, |entry| entry.seq)).await?;
        if new.is_empty() {
            return Ok(false);
        }
        for seq in new.into_iter().take(MAX_RECORDS) {
            entries.push(log.get(seq).await?);
        }
        disposals::write(&self.shared_dir, &entries[entries.len().saturating_sub(MAX_RECORDS)..])?;
        Ok(true)
    }
}

fn max_age_days(config: &Config) -> Option<u32> {
    config.backup.as_ref()?.dispose_after_days
}
