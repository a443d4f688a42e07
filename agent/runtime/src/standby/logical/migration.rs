//! One migration round: acts on the stored stage and the observed state of both servers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use regent_core::logical::{MigrationRecord, PrimaryStamp, Stage, Step, describe_lag, next_step, pending_tables};
use regent_engine::postgres::{CompareProgress, LogicalMigration, Survey};
use regent_engine::traits::DatabaseEngine;
use regent_engine::{EngineError, Fault, Finding, SourceEndpoint};
use tokio::time::Instant;

use super::backoff::CopyBackoff;
use crate::shared::Shared;

/// Time between rounds while a user waits for progress.
const BUSY_INTERVAL: Duration = Duration::from_secs(2);
/// Time between rounds when idle. It is long, because each round reads the whole schema of the source server.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// A round starts no further table comparison after this time, because the source can release its WAL only when the round ends.
const COMPARE_BUDGET: Duration = Duration::from_secs(30);

pub(super) struct Migration {
    engine: Arc<dyn DatabaseEngine>,
    source: SourceEndpoint,
    /// A copy job may be running in the supervisor.
    pub(super) is_copying: bool,
    copy_backoff: CopyBackoff,
    /// The backoff for restarting subscriptions. It is separate from `copy_backoff`, which also delays the data comparison.
    /// Otherwise a cutover attempt that stopped the subscriptions would delay that comparison.
    resume_backoff: CopyBackoff,
    /// The progress of comparing each copied database with the source, since this member's promotion.
    compare_progress: BTreeMap<String, CompareProgress>,
    /// The last round left nothing to do.
    is_ready: bool,
}

/// The state of the copied databases before the cutover.
pub(super) enum CopyState {
    NeedsStep(Step),
    /// The databases whose subscriptions have stopped, and a status message.
    Stopped(Vec<String>, String),
    /// A database is not yet known to equal the source. Holds a status message.
    Unverified(String),
    /// What blocks a cutover.
    Blocked(String),
    /// Ready for a cutover. Describes the replication lag.
    Streaming(String),
}

fn refusal_reasons(survey: &Survey) -> Option<String> {
    let reasons: Vec<String> = survey.findings.iter().filter(|finding| finding.refuses).map(Finding::to_string).collect();
    (!reasons.is_empty()).then(|| reasons.join(". "))
}

/// Why a copied database is not yet known to equal its source.
fn unverified_reason(database: &str, progress: Option<&CompareProgress>) -> Option<String> {
    match progress {
        Some(CompareProgress { is_complete: true, .. }) => None,
        Some(CompareProgress { difference: Some(difference), .. }) => {
            Some(format!("the copy of {database} differs from the source server in {difference}"))
        }
        _ => Some(format!("the copy of {database} is being compared with the source server")),
    }
}

impl Migration {
    pub(super) fn new(engine: &Arc<dyn DatabaseEngine>, source: SourceEndpoint) -> Self {
        Self {
            engine: Arc::clone(engine),
            source,
            is_copying: false,
            copy_backoff: CopyBackoff::default(),
            resume_backoff: CopyBackoff::default(),
            compare_progress: BTreeMap::new(),
            is_ready: false,
        }
    }

    /// Resets the comparison progress and the backoffs, because another primary may have copied the databases again.
    pub(super) fn reset_after_promotion(&mut self) {
        self.compare_progress.clear();
        (self.copy_backoff, self.resume_backoff) = Default::default();
    }

    pub(super) fn source_address(&self) -> String {
        format!("{}:{}", self.source.host, self.source.port)
    }

    /// Does the next work that the stored migration stage requires. Returns the delay until the next round.
    pub(super) async fn run_round(&mut self, shared: &Shared) -> Result<Duration, EngineError> {
        let (logical, record) = self.claim_record(shared).await?;
        let Some(record) = record else { return self.begin(shared, &logical).await };
        match record.stage {
            Stage::Following => return self.copy_and_replicate(shared, &logical, &record).await,
            Stage::Closing | Stage::Opening => {
                logical.abort_cutover(&record).await?;
                tracing::warn!(address = self.source_address(), "Cutover rolled back: the source server accepts writes again");
            }
            Stage::Taken => drop(logical.end_old_sessions(&record).await?),
            Stage::Tidying => {
                let source_result = logical.clean_up_source(&record).await;
                logical.clean_up_local(shared.host(), &record).await?;
                source_result?;
                logical.swap(&record, record.with_stage(Stage::Done)).await?;
            }
            Stage::Done => {
                let writable = logical.open_databases(&record).await.unwrap_or_default();
                let message = || {
                    format!(
                        "the former source server {} accepts writes again, which this cluster never receives: stop it \
                         permanently",
                        self.source_address()
                    )
                };
                shared.migration.set_message((!writable.is_empty()).then(message));
                return Ok(IDLE_INTERVAL * 3);
            }
        }
        Ok(Duration::ZERO)
    }

    /// Loads the migration record and claims it for this primary.
    pub(super) async fn claim_record(&self, shared: &Shared) -> Result<(LogicalMigration, Option<MigrationRecord>), EngineError> {
        let state = shared.state();
        let unsupported = || EngineError::new("migrate", Fault::Refused, "logical replication is supported only for PostgreSQL");
        let logical =
            self.engine.logical_migration(&self.source, &PrimaryStamp::of(&state).cluster_id).ok_or_else(unsupported)?;
        let Some(stored) = logical.state().await? else { return Ok((logical, None)) };
        let record = stored.resumed(&state);
        let record = if record == stored { record } else { logical.swap(&stored, record).await? };
        Ok((logical, Some(record)))
    }

    /// Inspects both servers, and returns the state of the copied databases. Changes no user data.
    pub(super) async fn copy_state(
        &self,
        shared: &Shared,
        logical: &LogicalMigration,
        record: &MigrationRecord,
    ) -> Result<CopyState, EngineError> {
        logical.connect(shared.host(), record).await?;
        let survey = logical.survey(Some(record)).await?;
        let refused = refusal_reasons(&survey);
        match (next_step(record, &survey.seen, refused.is_some()), refused) {
            (Some(step), _) => return Ok(CopyState::NeedsStep(step)),
            (None, Some(reason)) => return Ok(CopyState::Blocked(reason)),
            (None, None) => {}
        }
        let stopped = survey.seen.iter().filter(|(_, observed)| observed.here.as_ref().is_some_and(|local| local.has_stopped));
        let stopped: Vec<String> = stopped.map(|(database, _)| database.clone()).collect();
        if let Some(database) = stopped.first() {
            let reason = logical.last_error(shared.host()).await.map(|reason| format!(": {reason}")).unwrap_or_default();
            let message = format!("the subscription of {database} has stopped and is retrying{reason}");
            return Ok(CopyState::Stopped(stopped, message));
        }
        logical.follow(record).await?;
        if let Some(obstacle) = pending_tables(survey.seen.values().filter_map(|observed| observed.here.as_ref())) {
            return Ok(CopyState::Blocked(obstacle));
        }
        for database in record.copies.keys() {
            logical.refresh_views(database).await?;
        }
        let reason = record.copies.keys().find_map(|database| unverified_reason(database, self.compare_progress.get(database)));
        Ok(reason.map_or_else(|| CopyState::Streaming(describe_lag(&survey.seen)), CopyState::Unverified))
    }

    /// Starts the migration. Creates nothing on either server until all checks have passed.
    async fn begin(&self, shared: &Shared, logical: &LogicalMigration) -> Result<Duration, EngineError> {
        let survey = logical.survey(None).await?;
        if let Some(reason) = refusal_reasons(&survey) {
            shared.migration.set_message(Some(format!("cannot migrate from {}: {reason}", self.source_address())));
            return Ok(IDLE_INTERVAL);
        }
        let stamp = PrimaryStamp::of(&shared.consensus().state().borrow().state);
        let copies = survey.seen.into_keys().map(|database| (database, None)).collect();
        logical
            .begin(MigrationRecord { system_id: survey.system_id, voucher: stamp, copies, ..MigrationRecord::default() })
            .await?;
        Ok(Duration::ZERO)
    }

    async fn copy_and_replicate(
        &mut self,
        shared: &Shared,
        logical: &LogicalMigration,
        record: &MigrationRecord,
    ) -> Result<Duration, EngineError> {
        let address = self.source_address();
        let report = |detail: &str| shared.migration.set_message(Some(format!("migrating from {address}, read-only: {detail}")));
        // A cutover request inspects both servers itself, so it may interrupt this inspection. It may do so only if the previous
        // round left nothing to do, so that repeated requests cannot starve the migration.
        let (may_yield, mut cutover) = (std::mem::take(&mut self.is_ready), shared.migration.cutover_pending.subscribe());
        let state = tokio::select! {
            state = self.copy_state(shared, logical, record) => state?,
            _ = cutover.wait_for(|pending| *pending), if may_yield => return Ok(BUSY_INTERVAL),
        };
        let (message, pause) = match state {
            // Return early, so that the status keeps the last failure's message.
            CopyState::NeedsStep(Step::Copy(_)) if self.copy_backoff.is_active() => return Ok(BUSY_INTERVAL),
            CopyState::Stopped(databases, reason) => {
                if !self.resume_backoff.is_active() {
                    self.resume_backoff.start_next_delay();
                    for database in &databases {
                        logical.resume(database).await?;
                    }
                }
                (reason, BUSY_INTERVAL)
            }
            CopyState::NeedsStep(step) => {
                report(&step.to_string());
                tracing::info!(%step, "Migrating");
                return self.run_step(shared, logical, record, step).await.map(|()| Duration::ZERO);
            }
            CopyState::Unverified(..) if self.copy_backoff.is_active() => return logical.confirm().await.map(|()| BUSY_INTERVAL),
            CopyState::Unverified(reason) => {
                report(&reason);
                (self.compare(logical, record).await?.unwrap_or(reason), Duration::ZERO)
            }
            CopyState::Blocked(detail) => (detail, BUSY_INTERVAL),
            CopyState::Streaming(lag) => {
                (self.copy_backoff, self.resume_backoff) = Default::default();
                self.is_ready = true;
                (lag, IDLE_INTERVAL)
            }
        };
        report(&message);
        logical.confirm().await?;
        Ok(pause)
    }

    /// Compares as many databases as fit into one round. Returns why the first remaining one is unverified.
    async fn compare(&mut self, logical: &LogicalMigration, record: &MigrationRecord) -> Result<Option<String>, EngineError> {
        let deadline = Instant::now() + COMPARE_BUDGET;
        for database in record.copies.keys() {
            let progress = self.compare_progress.entry(database.clone()).or_default();
            if !progress.is_complete {
                let result = logical.compare(database, progress, deadline).await;
                // Back off, because each comparison may block the writers of a table.
                if result.is_err() || progress.difference.is_some() {
                    self.copy_backoff.start_next_delay();
                }
                result?;
            }
            if let Some(reason) = unverified_reason(database, Some(progress)) {
                return Ok(Some(reason));
            }
        }
        self.is_ready = true;
        Ok(None)
    }

    /// Copies a database, drops its copy, or stops replicating it. The database is added to the migration record before anything
    /// is changed, and stays there until it is fully removed.
    async fn run_step(
        &mut self,
        shared: &Shared,
        logical: &LogicalMigration,
        record: &MigrationRecord,
        step: Step,
    ) -> Result<(), EngineError> {
        let (Step::GiveUp(database, _) | Step::Remove(database) | Step::Copy(database)) = &step;
        self.compare_progress.remove(database);
        let mut next = record.clone();
        next.copies.insert(database.clone(), None);
        let claimed = logical.swap(record, next.clone()).await?;
        logical.abandon(database).await?;
        match &step {
            Step::GiveUp(..) => return Ok(()),
            Step::Remove(_) => {
                logical.remove(database).await?;
                next.copies.remove(database);
            }
            Step::Copy(_) => {
                self.is_copying = true;
                let fingerprint = logical.copy(shared.host(), &claimed, database).await;
                self.is_copying = false;
                if fingerprint.is_err() {
                    self.copy_backoff.start_next_delay();
                    // Abandon the failed copy, because its replication slot would retain WAL on the source server.
                    let _retried_later = logical.abandon(database).await;
                }
                next.copies.insert(database.clone(), Some(fingerprint?));
            }
        }
        logical.swap(&claimed, next).await.map(|_| ())
    }
}
