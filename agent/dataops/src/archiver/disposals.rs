//! Enforces the disposal deadline on the primary, and forwards all disposal records to the agent, including those of `regent
//! dispose`.

use std::path::PathBuf;
use std::time::Duration;

use jiff::Timestamp;
use regent_archive::DisposalLog;
use regent_node::config::Config;
use regent_node::config::source::ConfigSource;
use regent_node::state::disposals;
use tokio::time::Instant;

use super::scan::Scope;
use crate::dispose::DisposalRun;

const INTERVAL: Duration = Duration::from_secs(3600);
const RETRY: Duration = Duration::from_secs(900);
/// Limits the records in the agent's file.
const MAX_RECORDS: usize = 200;

pub(super) struct Disposals {
    source: ConfigSource,
    member: String,
    exchange: PathBuf,
    after_days: Option<u32>,
    due: Instant,
    /// Why the last run failed.
    pub(super) error: Option<String>,
}

impl Disposals {
    pub(super) fn new(source: &ConfigSource, config: &Config) -> Self {
        // A local directory has no clock to compare with, so a host that boots with a wrong time gets a while to correct it.
        let is_directory = config.backup.as_ref().is_some_and(|backup| backup.store.starts_with("file://"));
        Self {
            source: source.clone(),
            member: config.member.name.clone(),
            exchange: config.exchange().to_owned(),
            after_days: deadline(config),
            due: Instant::now() + if is_directory { INTERVAL } else { Duration::ZERO },
            error: None,
        }
    }

    /// Returns whether there is a new record. `has_scanned` says that retention has just read the repository.
    pub(super) async fn step(&mut self, scope: &Scope, owned: &[String], now: Timestamp, has_scanned: bool) -> bool {
        let is_due = self.due <= Instant::now();
        if is_due {
            let applied = self.apply(scope, owned, now).await;
            self.due = Instant::now() + if applied.is_ok() { INTERVAL } else { RETRY };
            self.error = applied.err().map(|error| format!("cannot apply the disposal deadline: {error:#}"));
        }
        let forwarded = self.forward_records(scope, is_due || has_scanned).await;
        forwarded.inspect_err(|error| tracing::warn!("Cannot read the disposal records: {error:#}")).unwrap_or(false)
    }

    async fn apply(&self, scope: &Scope, owned: &[String], now: Timestamp) -> anyhow::Result<()> {
        let Some(at_start) = self.after_days else { return Ok(()) };
        // A raised or removed deadline must not wait for a restart. A pod's environment cannot change.
        let current = if self.source.is_pod() { self.after_days } else { deadline(&self.source.load_unmerged()?) };
        let Some(current) = current else { return Ok(()) };
        let run = DisposalRun {
            store: &scope.store,
            cluster: &scope.cluster,
            histories: owned,
            archiving: Some(&scope.history_id),
            author: &self.member,
            after_days: current.max(at_start),
            dry_run: false,
            with_dependents: true,
            trusts_clock: true,
        };
        for disposal in run.apply(now).await?.0 {
            tracing::info!("Deleted {}", disposal.scope());
        }
        Ok(())
    }

    async fn forward_records(&self, scope: &Scope, may_be_first: bool) -> anyhow::Result<bool> {
        let mut entries = disposals::read(&self.exchange);
        // Requests cost money, and most repositories never get a record.
        if entries.is_empty() && !may_be_first {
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
        disposals::write(&self.exchange, &entries[entries.len().saturating_sub(MAX_RECORDS)..])?;
        Ok(true)
    }
}

fn deadline(config: &Config) -> Option<u32> {
    config.backup.as_ref()?.dispose_after_days
}
