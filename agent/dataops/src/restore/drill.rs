//! The restore drill: a real restore into a scratch directory, whose outcome the backup status shows.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use jiff::Timestamp;
use regent_archive::{BackupHistory, Error, Verified};
use regent_core::backup::Drill;
use regent_core::{MemberId, Reason};
use regent_node::clock;
use regent_node::config::Config;
use serde::Serialize;

use super::app_password;
use super::plan::{RestorePlan, Unrestorable};
use super::temporary;
use crate::command::Cancelled;
use crate::scratch;

const READ_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
const MAX_ERROR_CHARS: usize = 600;

const NO_SPACE_MESSAGE: &str = "not enough disk space for a restore drill: use a larger scratch directory (backup.scratch) or a backup \
    host (backup.member), or set backup.drill_at to \"off\" and run `regent verify-backup` on another machine";

/// Sizes and timings of a drill that passed.
#[derive(Serialize)]
pub(super) struct Report {
    backup: String,
    bytes: u64,
    log_bytes: u64,
    tables: u64,
    download_ms: u128,
    /// Includes recovery, and the server's starts and stops.
    replay_ms: u128,
    read_ms: u128,
    write_ms: u128,
}

/// Restores everything that was archived, reads every table, and removes the copy. Records the outcome.
pub(super) async fn run(config: &Config, me: MemberId, plan: &RestorePlan) -> anyhow::Result<Report> {
    let _task_lock = scratch::TaskLock::acquire(config, scratch::DRILL_SUFFIX)?;
    if !plan.shortfalls.is_empty() {
        let error =
            anyhow::anyhow!("the newest base backup and its WAL or binlog cannot be restored: {}", plan.shortfalls.join("; "));
        record_planning_failure(&plan.history, &config.member.name, &error).await;
        return Err(error);
    }
    let (started, password) = (Instant::now(), app_password(config, me)?);
    let drilled = temporary::with_restored((config, me), scratch::DRILL_SUFFIX, (plan, &password), async |server, restored| {
        let took = started.elapsed();
        let ops = server.engine().temporary_server_ops().context("this engine has no drill")?;
        let tables = ops.scan_all_tables(READ_TIMEOUT).await?;
        let read = started.elapsed();
        if plan.base.verified.is_none() {
            ops.smoke_test(READ_TIMEOUT).await.context("the restored copy cannot be written to")?;
        }
        let report = Report {
            backup: plan.base.id.to_string(),
            bytes: plan.base.manifest.bytes,
            log_bytes: plan.log_bytes(),
            tables,
            download_ms: restored.download.as_millis(),
            replay_ms: took.saturating_sub(restored.download).as_millis(),
            read_ms: read.saturating_sub(took).as_millis(),
            write_ms: started.elapsed().saturating_sub(read).as_millis(),
        };
        Ok((took, report))
    });
    match Box::pin(drilled).await {
        Ok((took, report)) => {
            record_success(config, plan, took).await.context("the drill passed, but its outcome was not stored")?;
            Ok(report)
        }
        Err(error) if error.is::<Cancelled>() => Err(error),
        Err(error) => {
            let error = if causes(&error).has(Reason::NotEnoughSpace) { error.context(NO_SPACE_MESSAGE) } else { error };
            let is_damage =
                super::target::damage_in(&error).is_some_and(|damage| damage.is_data() && !damage.needs_another_key());
            let error = if is_damage { error.context(Reason::BackupDamaged.tag("the backup is damaged")) } else { error };
            record_failure(&plan.history, drill_record(config, plan, started.elapsed()), &error).await;
            Err(error)
        }
    }
}

fn causes(error: &anyhow::Error) -> regent_core::Reasons {
    regent_core::Reasons::parse(&format!("{error:#}"))
}

/// Records a failed drill if no backup can be restored. Ignores errors that say nothing about the backups, such as a wrong --key.
pub(super) async fn record_unrestorable(member: &str, error: &anyhow::Error) {
    if let Some(Unrestorable { backups: Some(history), .. }) = error.downcast_ref()
        && !causes(error).has(Reason::BackupKeyInvalid)
    {
        record_planning_failure(history, member, error).await;
    }
}

async fn record_planning_failure(history: &BackupHistory, member: &str, error: &anyhow::Error) {
    record_failure(history, Drill { at_ms: clock::wall_ms(), member: member.to_owned(), ..Drill::default() }, error).await;
}

/// Records the verification before the drill result, because the result makes the primary's archiver reread the catalog.
async fn record_success(config: &Config, plan: &RestorePlan, took: Duration) -> Result<(), Error> {
    if plan.base.verified.is_none() {
        let checked = ["restored", "promoted", "written to", "read"].map(str::to_owned).to_vec();
        match plan.history.record_verification(&plan.base.id, &Verified { at: Timestamp::now(), checked }).await {
            // An existing record is no error: another machine may have verified the backup meanwhile.
            Ok(()) | Err(Error::Taken { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    plan.history.record_drill(&drill_record(config, plan, took)).await
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [download, replay, read, write] =
            [self.download_ms, self.replay_ms, self.read_ms, self.write_ms].map(|ms| ms as f64 / 1000.0);
        writeln!(f, "Phases: download {download:.1} s, replay {replay:.1} s, read {read:.1} s, write test {write:.1} s.")?;
        write!(f, "The drill passed: the restore took {:.1} s, and {} tables were read.", download + replay, self.tables)
    }
}

pub(super) fn drill_record(config: &Config, plan: &RestorePlan, took: Duration) -> Drill {
    Drill {
        at_ms: clock::wall_ms(),
        member: config.member.name.clone(),
        base: plan.base.id.to_string(),
        log_bytes: plan.log_bytes(),
        duration_ms: took.as_millis().try_into().unwrap_or(u64::MAX),
        error: String::new(),
    }
}

/// Records a failed drill or restore for the backup status. The user may have read-only access to the repository, so a failed
/// upload is not an error.
pub(crate) async fn record_failure(history: &BackupHistory, drill: Drill, error: &anyhow::Error) {
    let error = format!("{error:#}").split_whitespace().collect::<Vec<_>>().join(" ").chars().take(MAX_ERROR_CHARS).collect();
    if let Err(error) = history.record_drill(&Drill { error, ..drill }).await {
        tracing::warn!(%error, "The backup status will not show this failure");
    }
}
