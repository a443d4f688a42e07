//! Rejoins a former primary with `pg_rewind`, which copies only the differences.
//!
//! ```text
//!   log in to the primary ─► mark the data incomplete ─► pg_rewind ─► start, streaming ─► consistent ─► stop ─► mark complete
//! ```
//!
//! Rewound data are consistent only after receiving the WAL that the primary wrote meanwhile. A normal start does not stream
//! until told to, so this module starts the server once with streaming on, without acknowledging commits. After an interruption
//! the data directory counts as empty and is recloned.

use std::time::Duration;

use regent_supervisor::protocol::{FileContent, Job, Rpc, Tool};
use tokio::time::{Instant, sleep};

use super::copy_watch::{CopyTool, run_monitored};
use super::diagnosis::Diagnosis;
use super::directory::{COPY_TIMEOUT, call_supervisor, explain_lockout, run_tool, stop_cleanly};
use super::session::{Call, SessionGuard, Target};
use super::stalled_standby::wait_until_ready;
use super::{Postgres, settings};
use crate::bootstrap::SYNC_TIMEOUT;
use crate::config::replication_account;
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::types::Donor;

const ACTION: &str = "rewind";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a member retries its login while the primary has disabled its role.
const LOCKOUT_WAIT: Duration = Duration::from_secs(2);

/// Whether `pg_rewind` finds the primary's timeline. Before PostgreSQL 16 it reads that of the last checkpoint, which is the old
/// timeline until a new primary has completed a checkpoint.
const HAS_CHECKPOINTED_SQL: &str = "\
    SELECT (current_setting('server_version_num')::int >= 160000 \
            OR lpad(upper(to_hex(timeline_id)), 8, '0') = substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8))::text AS checkpointed \
    FROM pg_control_checkpoint()";

/// Tests for the history file of `timeline`. A cloned primary has history and WAL only from the timeline on which it was cloned.
fn has_history_sql(timeline: u32) -> String {
    format!("SELECT 1 FROM pg_ls_waldir() WHERE name = '{timeline:08X}.history'")
}

const SHORT_TIMEOUT: Duration = Duration::from_secs(30);

/// Retries the login while the primary has disabled this member's role, as it does when it removes a synchronous replica. The
/// role is enabled again within the member's next two status reports. Without the retry, the local server would have to be
/// started once more before the next rewind attempt.
async fn connect_with_retry(primary: &Target) -> Result<SessionGuard<'_>, EngineError> {
    let until = Instant::now() + LOCKOUT_WAIT;
    loop {
        match primary.connect(Call::new(ACTION, CONNECT_TIMEOUT)).await.map_err(explain_lockout) {
            Err(error) if error.fault == Fault::Refused && Instant::now() < until => sleep(LOCKOUT_WAIT / 20).await,
            session => return session,
        }
    }
}

impl Postgres {
    pub(super) async fn rewind_to_donor(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError> {
        let account = replication_account(self.config.member);
        let primary = Target::to_member(&self.config, Some(donor.member), &donor.host, donor.port);
        if let Some(Diagnosis::WalRemoved(reason)) = &self.state().diagnosis {
            return Err(EngineError::new(ACTION, Fault::Diverged, reason.clone()));
        }
        // The data directory is still unchanged, so report errors as `Fault::Refused`, which lets the agent retry the rewind.
        let retryable = |error: EngineError| EngineError::new(ACTION, Fault::Refused, explain_lockout(error).detail);
        let mut session = connect_with_retry(&primary).await.map_err(retryable)?;
        let row = session.row(HAS_CHECKPOINTED_SQL).await.map_err(retryable)?;
        if !row.flag("checkpointed") {
            return Err(EngineError::new(ACTION, Fault::Refused, "the primary has not finished its first checkpoint yet"));
        }
        let local = self.state().latest_timeline.as_ref().map_or(1, |(timeline, _)| *timeline);
        if local > 1 && session.rows(&has_history_sql(local)).await.map_err(retryable)?.is_empty() {
            let reason =
                format!("the primary was itself cloned after timeline {local} had ended, and lacks the WAL that follows it");
            return Err(EngineError::new(ACTION, Fault::Diverged, reason));
        }
        drop(session);
        call_supervisor(host, Rpc::Run(Job::DoubtData), SHORT_TIMEOUT).await?;
        // The data is modified from here on. No error may be a refusal, which would imply that nothing changed.
        self.rewind_data(host, donor, &account).await.map_err(|error| match error.fault.is_refusal() {
            true => EngineError { fault: Fault::Server, ..error },
            false => error,
        })
    }

    async fn rewind_data(&self, host: &dyn Host, donor: &Donor, account: &str) -> Result<(), EngineError> {
        let source = Target::to_member(&self.config, Some(donor.member), &donor.host, donor.port);
        // Watch for stalls instead of using a timeout, because `pg_rewind` reads everything written since the histories diverged.
        run_monitored(host, &source, CopyTool::Rewind, self.run_pg_rewind(host, donor, account)).await?;
        host.report_progress(0.9, "receiving what the primary wrote meanwhile");
        let started = self.stream_until_consistent(host, donor).await;
        let stopped = stop_cleanly(host, ACTION).await;
        started?;
        stopped?;
        call_supervisor(host, Rpc::Run(Job::EndData), SYNC_TIMEOUT).await?;
        host.report_progress(1.0, "rewound");
        Ok(())
    }

    async fn run_pg_rewind(&self, host: &dyn Host, donor: &Donor, account: &str) -> Result<(), EngineError> {
        let secret = self.config.run_dir.join("rewind.pgpass");
        let source = format!("{} dbname=postgres", self.donor_conninfo(donor, account));
        let mut args = vec!["-D".to_owned(), self.config.data_dir.display().to_string(), format!("--source-server={source}")];
        // Skip single-user recovery, which would lack Regent's settings: the server stopped cleanly. Skip syncing too: the
        // following start syncs every file on every volume, and the data count as valid only after that.
        args.extend(["--no-ensure-shutdown", "--no-sync", "--progress"].map(str::to_owned));
        let env = [("PGPASSFILE", secret.display().to_string()), ("LC_ALL", "C".to_owned())];
        let env = env.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        let mut secrets =
            vec![FileContent { path: secret, text: settings::pgpass_line(account, &self.config.replication_password) }];
        secrets.extend(self.donor_ca(donor));
        // "No rewind required" is a success: no writes diverged, and the server only needs a restart to find the primary's
        // timeline.
        run_tool(host, "run pg_rewind", Tool::PgRewind, args, env, secrets, COPY_TIMEOUT).await.map(drop)
    }

    async fn stream_until_consistent(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError> {
        self.config.wire.set_source(donor.member);
        let mut start =
            settings::streaming_start(&self.repair_config(), self.major(), &self.conninfo(&donor.host, donor.port, false));
        settings::apply_minimums(&mut start, &self.state().min_settings);
        self.add_cdc_args(&mut start);
        call_supervisor(host, Rpc::Start(start), SHORT_TIMEOUT).await?;
        let target = self.control.target().clone();
        let source = Target::to_member(&self.config, Some(donor.member), &donor.host, donor.port);
        wait_until_ready(host, &target, Some(&source)).await
    }
}
