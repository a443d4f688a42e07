//! Promotion, client admission and preparation for shutdown.
//!
//! ```text
//!   set synchronous_standby_names ─► pg_promote(false) every 30 ms until recovery ends ─► a test commit waits for replicas
//!                       ─► admit clients, reload ─► local write ─► done;   later: CHECKPOINT (pg_rewind needs it)
//! ```
//!
//! `pg_promote` is repeated because the startup process misses a request that arrives between the receiver's exit and its own
//! sleep, and then sleeps the full `wal_retrieve_retry_interval`.

use std::time::Duration;

use regent_supervisor::protocol::Rpc;
use tokio::time::Instant;

use super::receiver::{END_SLOT_SYNC, request_repair};
use super::session::{Call, SessionGuard, literal};
use super::{Postgres, hba, sync_rule};
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::types::SyncRule;

const PROMOTE_INTERVAL: Duration = Duration::from_millis(30);

const POLL_INTERVAL: Duration = Duration::from_micros(500);

/// The checkpoint after a promotion is delayed, because it competes for the disk with attaching replicas and the first writes.
const CHECKPOINT_DELAY: Duration = Duration::from_secs(2);

const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(600);

/// A durable transaction that touches no table. It exercises the WAL, the commit log and the flush like a client's write.
const WRITE_PROBE_SQL: &str =
    "SELECT pg_logical_emit_message(true, 'regent', 'probe')::text, current_setting('synchronous_standby_names') AS names";

impl Postgres {
    pub(super) async fn promote_standby(&self, rule: &SyncRule, call: Call) -> Result<(), EngineError> {
        sync_rule::check(&call, rule)?;
        let started = Instant::now();
        let names = sync_rule::standby_names(rule);
        let mut session = self.control.lock(call).await?;
        self.prepare_rule(&mut session, &names).await?;
        leave_recovery(&mut session).await?;
        self.check_timeline(&mut session).await?;
        self.reset_passwords(&mut session).await;
        let recovered = started.elapsed();
        if !names.is_empty() {
            ignore_wraparound(self.prove_commits_wait(&mut session, &names).await)?;
        }
        let proven = started.elapsed();
        self.detect_major(&mut session);
        self.hold_back_consumers(&mut session, rule).await?;
        self.set_client_access(&mut session, true).await?;
        ignore_wraparound(session.run(WRITE_PROBE_SQL).await)?;
        tracing::info!(?recovered, ?proven, whole = ?started.elapsed(), rule = names, "promoted");
        self.checkpoint_later();
        Ok(())
    }

    pub(super) async fn skip_timelines(&self, host: &dyn Host, next: u32, call: Call) -> Result<(), EngineError> {
        // The supervisor writes placeholder history files for unused timeline IDs below `next`, so that the promotion creates
        // timeline `next`. These files are archived only after the promotion ([`super::archiving`]), because a restore must not
        // find a placeholder as the newest timeline.
        let skipped = request_repair(host, &call, Rpc::PassTimelines { next, archive: false, withdraw: Vec::new() }).await?;
        tracing::info!(next, skipped, "skipping timeline numbers: no timeline of an earlier epoch is known here");
        self.state().next_timeline = Some(next);
        Ok(())
    }

    /// Fails if the promotion created a timeline ID that an earlier primary may have used, because histories are compared by that
    /// ID.
    async fn check_timeline(&self, session: &mut SessionGuard<'_>) -> Result<(), EngineError> {
        let Some(next) = self.state().next_timeline.take() else { return Ok(()) };
        let created = session.row("SELECT substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8) AS timeline").await?;
        match u32::from_str_radix(created.text("timeline"), 16) {
            Ok(created) if created >= next => Ok(()),
            _ => Err(session
                .call()
                .error(Fault::Server, format!("it created timeline {}, not {next:08X}", created.text("timeline")))),
        }
    }

    pub(super) async fn run_write_probe(&self, call: Call) -> Result<(), EngineError> {
        let mut session = self.status.lock(call).await?;
        if !self.rule_differs(session.row(WRITE_PROBE_SQL).await?.text("names")) {
            return Ok(());
        }
        drop(session);
        let restored = async { self.enforce_rule(&mut self.control.lock(call).await?).await };
        if let Err(error) = restored.await {
            // Only warn, because the server itself is healthy. The next probe retries.
            tracing::warn!(%error, "the synchronous replication settings are not as expected");
        }
        Ok(())
    }

    pub(super) async fn admit_or_block_clients(&self, open: bool, call: Call) -> Result<(), EngineError> {
        let mut session = self.control.lock(call).await?;
        self.set_client_access(&mut session, open).await?;
        self.control.target().wait_for_postmaster(&call).await?;
        if open {
            return Ok(());
        }
        let sql = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
                   WHERE backend_type = 'client backend' AND usename IS DISTINCT FROM 'regent'";
        while !session.rows(sql).await?.is_empty() {
            call.pause(Duration::from_millis(2), "client sessions to end").await?;
        }
        Ok(())
    }

    pub(super) async fn run_checkpoint(&self, call: Call) -> Result<(), EngineError> {
        let target = self.control.target().clone().with_setting("statement_timeout", &CHECKPOINT_TIMEOUT.as_millis().to_string());
        target.connect(call).await?.run("CHECKPOINT").await
    }

    /// Writes the `pg_hba.conf` keywords that admit or block clients, and requests a reload.
    pub(super) async fn set_client_access(&self, session: &mut SessionGuard<'_>, open: bool) -> Result<(), EngineError> {
        let write = |(keyword, path): (&str, std::path::PathBuf)| {
            format!("COPY (SELECT {}) TO {}", literal(keyword), literal(&path.display().to_string()))
        };
        let statements: Vec<String> = hba::keywords(&self.config, open).into_iter().map(write).collect();
        session.run(&statements.join("; ")).await?;
        self.reload(session).await
    }

    /// Schedules a checkpoint. Until one runs, the control file names the old timeline, and `pg_rewind` against this server sees
    /// no divergence.
    fn checkpoint_later(&self) {
        let target = self.control.target().clone().with_setting("statement_timeout", &CHECKPOINT_TIMEOUT.as_millis().to_string());
        tokio::spawn(async move {
            tokio::time::sleep(CHECKPOINT_DELAY).await;
            let call = Call::new("checkpoint after the promotion", CHECKPOINT_TIMEOUT);
            let result = match target.connect(call).await {
                Ok(mut session) => session.run("CHECKPOINT").await,
                Err(error) => Err(error),
            };
            // A server that has stopped meanwhile, as a drill's does, needs none.
            if let Some(error) = result.err().filter(|error| error.fault != Fault::Unreachable) {
                tracing::warn!(%error, "no checkpoint after the promotion");
            }
        });
    }
}

/// Logs a transaction ID wraparound error and treats it as success. A server that is out of transaction IDs cannot write. It must
/// still be promoted, because only a primary can run VACUUM.
fn ignore_wraparound(result: Result<(), EngineError>) -> Result<(), EngineError> {
    match result {
        Err(error) if error.fault == Fault::Wraparound => {
            tracing::error!(%error, "this server cannot accept writes");
            Ok(())
        }
        other => other,
    }
}

pub(super) async fn leave_recovery(session: &mut SessionGuard<'_>) -> Result<(), EngineError> {
    let call = session.call();
    let mut retry_at = Instant::now();
    loop {
        if !session.row("SELECT pg_is_in_recovery()::text AS recovery").await?.flag("recovery") {
            return Ok(());
        }
        if Instant::now() >= retry_at {
            retry_at = Instant::now() + PROMOTE_INTERVAL;
            match session.run(&format!("{END_SLOT_SYNC}; SELECT pg_promote(false)")).await {
                // Ignore errors from `pg_promote` itself, because recovery may have ended since the check.
                Err(error) if !matches!(error.fault, Fault::Server | Fault::ReadOnly) => return Err(error),
                _ => {}
            }
        }
        call.pause(POLL_INTERVAL, "recovery to end").await?;
    }
}
