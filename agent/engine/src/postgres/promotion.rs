//! Promotion, client admission and preparation for shutdown.
//!
//! ```text
//!   rule in the settings ─► pg_promote(false), again every 30 ms, until recovery is over ─► a marker is seen to wait
//!                        ─► the word "all", reload ─► local write ─► done;   later: CHECKPOINT (pg_rewind needs it)
//! ```
//!
//! A single promote that comes between the death of the receiver and the startup process's sleep is missed, and the sleep
//! is served in full; hence the repetition.

use std::time::Duration;

use regent_supervisor::protocol::Ask;
use tokio::time::Instant;

use super::receiver::{END_SLOT_SYNC, ask_to_mend};
use super::session::{Call, Lease, literal};
use super::{Postgres, hba, sync_rule};
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::types::SyncRule;

/// Between two promote requests.
const PROMOTE_AGAIN: Duration = Duration::from_millis(30);

/// Between two looks whether recovery is over.
const LOOK: Duration = Duration::from_micros(500);

/// The checkpoint after a promotion begins so much later: it takes the disk from replicas that attach and from the first writes.
const CHECKPOINT_AFTER: Duration = Duration::from_secs(2);

/// Longest checkpoint after a promotion.
const CHECKPOINT_LIMIT: Duration = Duration::from_secs(600);

/// A durable transaction that no table and no client sees: works on WAL, commit log and flush as a client's write does.
const PROBE: &str =
    "SELECT pg_logical_emit_message(true, 'regent', 'probe')::text, current_setting('synchronous_standby_names') AS names";

// === impl Postgres ===

impl Postgres {
    pub(super) async fn promote_now(&self, rule: &SyncRule, call: Call) -> Result<(), EngineError> {
        sync_rule::check(&call, rule)?;
        let begun = Instant::now();
        let names = sync_rule::names(rule);
        let mut session = self.control.lock(call).await?;
        self.prepare_rule(&mut session, &names).await?;
        leave_recovery(&mut session).await?;
        self.check_timeline(&mut session).await?;
        self.renew_passwords(&mut session).await;
        let left = begun.elapsed();
        if !names.is_empty() {
            unless_exhausted(self.prove(&mut session, &names).await)?;
        }
        let proven = begun.elapsed();
        self.note_major(&mut session);
        self.hold_readers(&mut session, rule).await?;
        self.write_word(&mut session, true).await?;
        unless_exhausted(session.run(PROBE).await)?;
        tracing::info!(?left, ?proven, whole = ?begun.elapsed(), rule = names, "promoted");
        self.checkpoint_later();
        Ok(())
    }

    pub(super) async fn pass_timelines_now(&self, host: &dyn Host, next: u32, call: Call) -> Result<(), EngineError> {
        // The archive gets them when the promotion has succeeded ([`super::archiving`]): a restore must not end on one of them.
        let passed = ask_to_mend(host, &call, Ask::PassTimelines { next, archive: false, withdraw: Vec::new() }).await?;
        tracing::info!(next, passed, "skipping timeline numbers: no timeline of an earlier epoch is known here");
        self.memory().next = Some(next);
        Ok(())
    }

    /// Whoever compares histories goes by the number: nobody is let in on one that an earlier epoch may have used.
    async fn check_timeline(&self, session: &mut Lease<'_>) -> Result<(), EngineError> {
        let Some(next) = self.memory().next.take() else { return Ok(()) };
        let made = session.row("SELECT substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8) AS timeline").await?;
        match u32::from_str_radix(made.text("timeline"), 16) {
            Ok(made) if made >= next => Ok(()),
            _ => {
                Err(session.call().error(Fault::Server, format!("it created timeline {}, not {next:08X}", made.text("timeline"))))
            }
        }
    }

    pub(super) async fn probe_write_now(&self, call: Call) -> Result<(), EngineError> {
        let mut session = self.status.lock(call).await?;
        if !self.misses_rule(session.row(PROBE).await?.text("names")) {
            return Ok(());
        }
        drop(session);
        let restored = async { self.keep_rule(&mut self.control.lock(call).await?).await };
        if let Err(error) = restored.await {
            // No illness of the server: the next probe tries again.
            tracing::warn!(%error, "the synchronous replication settings are not as expected");
        }
        Ok(())
    }

    pub(super) async fn admit_now(&self, open: bool, call: Call) -> Result<(), EngineError> {
        let mut session = self.control.lock(call).await?;
        self.write_word(&mut session, open).await?;
        self.control.target().barrier(&call).await?;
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

    pub(super) async fn checkpoint_now(&self, call: Call) -> Result<(), EngineError> {
        let target = self.control.target().clone().with("statement_timeout", &CHECKPOINT_LIMIT.as_millis().to_string());
        target.connect(call).await?.run("CHECKPOINT").await
    }

    /// Writes the word that admits clients, or nobody, and has the postmaster read it.
    pub(super) async fn write_word(&self, session: &mut Lease<'_>, open: bool) -> Result<(), EngineError> {
        let write = |(word, path): (&str, std::path::PathBuf)| {
            format!("COPY (SELECT {}) TO {}", literal(word), literal(&path.display().to_string()))
        };
        let all: Vec<String> = hba::words(&self.config, open).into_iter().map(write).collect();
        session.run(&all.join("; ")).await?;
        self.reload(session).await
    }

    /// Without it the control file names the old timeline until the next checkpoint, and a rewind against us sees nothing.
    fn checkpoint_later(&self) {
        let target = self.control.target().clone().with("statement_timeout", &CHECKPOINT_LIMIT.as_millis().to_string());
        tokio::spawn(async move {
            tokio::time::sleep(CHECKPOINT_AFTER).await;
            let call = Call::new("checkpoint after the promotion", CHECKPOINT_LIMIT);
            let ended = match target.connect(call).await {
                Ok(mut session) => session.run("CHECKPOINT").await,
                Err(error) => Err(error),
            };
            if let Err(error) = ended {
                tracing::warn!(%error, "no checkpoint after the promotion");
            }
        });
    }
}

/// Without a transaction number nobody can write. It must serve all the same: only there can VACUUM make room.
fn unless_exhausted(written: Result<(), EngineError>) -> Result<(), EngineError> {
    match written {
        Err(error) if error.fault == Fault::Wraparound => {
            tracing::error!(%error, "this server cannot accept writes");
            Ok(())
        }
        other => other,
    }
}

async fn leave_recovery(session: &mut Lease<'_>) -> Result<(), EngineError> {
    let call = session.call();
    let mut again = Instant::now();
    loop {
        if !session.row("SELECT pg_is_in_recovery()::text AS recovery").await?.flag("recovery") {
            return Ok(());
        }
        if Instant::now() >= again {
            again = Instant::now() + PROMOTE_AGAIN;
            match session.run(&format!("{END_SLOT_SYNC}; SELECT pg_promote(false)")).await {
                // Recovery may have ended since the look.
                Err(error) if !matches!(error.fault, Fault::Server | Fault::ReadOnly) => return Err(error),
                _ => {}
            }
        }
        call.pause(LOOK, "recovery to end").await?;
    }
}
