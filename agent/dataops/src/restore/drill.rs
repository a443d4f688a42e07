//! The restore drill: a real restore into a scratch directory, whose outcome the backup status shows.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use jiff::Timestamp;
use regent_archive::{BackupHistory, Error, Verified};
use regent_core::backup::{Drill, WithComparison};
use regent_core::verify::Table;
use regent_core::{EngineKind, MemberId, Reason};
use regent_node::clock;
use regent_node::config::Config;
use regent_node::server::temporary::TemporaryServer;
use serde::Serialize;

use super::app_password;
use super::contents::{self, Comparison, Expected, Interrupted, Suspects, Verdict};
use super::plan::{RestorePlan, Unrestorable};
use super::temporary;
use crate::command::{Cancelled, cancellable};
use crate::scratch;

const READ_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
const MAX_ERROR_CHARS: usize = 600;

const SAME_POSITION: &str = "the primary's at the same position";
const NO_SPACE_MESSAGE: &str = "not enough disk space for a restore drill: use a larger scratch directory (backup.scratch) or a backup \
    host (backup.member), or set backup.drill_at to \"off\" and run `regent verify-backup` on another machine";

/// Sizes and timings of a drill whose restore has worked.
#[derive(Default, Serialize)]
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
    /// The sample that equals the primary's data.
    compared_tables: u64,
    compared_rows: u64,
    /// Why there is no such sample.
    not_compared: Option<String>,
    #[serde(skip)]
    suspects: Vec<Table>,
    #[serde(skip)]
    took: Duration,
}

/// Restores everything that was archived, reads every table, and removes the copy. Records the outcome.
pub(super) async fn run(config: &Config, me: MemberId, plan: &RestorePlan) -> anyhow::Result<Report> {
    let _task_lock = scratch::TaskLock::acquire(config, scratch::DRILL_SUFFIX)?;
    let expected = Err(anyhow::anyhow!("only a member's drill of its own backups can ask the primary"));
    record_success(config, plan, attempt((config, me), plan, expected, &mut Suspects::default()).await?).await
}

/// Like [`run`], and compares the contents with the primary's. `replan` plans again, up to the present end of the archive.
pub(super) async fn run_and_compare(
    config: &Config,
    me: MemberId,
    mut plan: RestorePlan,
    replan: impl AsyncFn() -> anyhow::Result<RestorePlan>,
) -> anyhow::Result<Report> {
    let _task_lock = scratch::TaskLock::acquire(config, scratch::DRILL_SUFFIX)?;
    let mut suspects = Suspects::default();
    loop {
        let expected = match plan.shortfalls.is_empty() {
            true => cancellable(Box::pin(contents::record(config, &mut plan, &replan, &suspects))).await,
            false => Err(anyhow::anyhow!("the plan does not reach the end of the archive")),
        };
        if expected.as_ref().is_err_and(anyhow::Error::is::<Cancelled>) {
            bail!(Cancelled);
        }
        let is_interrupted = expected.as_ref().is_err_and(anyhow::Error::is::<Interrupted>);
        let report = attempt((config, me), &plan, expected, &mut suspects).await?;
        if report.suspects.is_empty() {
            let report = record_success(config, &plan, report).await?;
            ensure!(!is_interrupted, "{report}");
            return Ok(report);
        }
        println!("{} may differ, but changed during the comparison. Repeating the drill.", list(&report.suspects));
    }
}

fn list(tables: &[Table]) -> String {
    tables.iter().map(|table| Reason::escape(&table.to_string())).collect::<Vec<_>>().join(", ")
}

/// Fails if a table differs, or if this was the last attempt to clear one.
async fn compare(
    server: &TemporaryServer,
    expected: anyhow::Result<Expected>,
    suspects: &mut Suspects,
) -> anyhow::Result<Report> {
    let reader = server.engine().checksum_reader().context("this engine has no digests")?;
    if server.engine().kind() == EngineKind::Mysql {
        // Its offline mode also refuses the account that reads the digests.
        server.engine().admit_clients(true, READ_TIMEOUT).await?;
    }
    let comparison = match expected {
        Ok(expected) => expected.compare(&*reader).await.context("the restored rows cannot be compared")?,
        Err(error) => Err(error),
    };
    let not_compared = comparison.as_ref().err().map(|error| format!("{error:#}"));
    let comparison: Comparison = comparison.unwrap_or_default();
    let suspects = match suspects.after(&comparison) {
        Verdict::NoDifference => Vec::new(),
        Verdict::Repeat(tables) => tables,
        Verdict::Differs(tables) => {
            bail!(Reason::DataMismatch.tag(format!("the restored rows differ from {SAME_POSITION}, in {}", list(&tables))))
        }
        Verdict::MayDiffer(tables) => bail!(
            "the restored rows of {} may differ from {SAME_POSITION}, and changed too often to tell: repeat the drill at a quiet time",
            list(&tables)
        ),
    };
    Ok(Report { compared_tables: comparison.tables, compared_rows: comparison.rows, not_compared, suspects, ..Report::default() })
}

/// One restore. It records a failure, but no success.
async fn attempt(
    (config, me): (&Config, MemberId),
    plan: &RestorePlan,
    expected: anyhow::Result<Expected>,
    suspects: &mut Suspects,
) -> anyhow::Result<Report> {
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
        let compared = compare(server, expected, suspects).await?;
        let read = started.elapsed();
        if plan.base.verified.is_none() {
            ops.smoke_test(READ_TIMEOUT).await.context("the restored copy cannot be written to")?;
        }
        Ok(Report {
            took,
            backup: plan.base.id.to_string(),
            bytes: plan.base.manifest.bytes,
            log_bytes: plan.log_bytes(),
            tables,
            download_ms: restored.download.as_millis(),
            replay_ms: took.saturating_sub(restored.download).as_millis(),
            read_ms: read.saturating_sub(took).as_millis(),
            write_ms: started.elapsed().saturating_sub(read).as_millis(),
            ..compared
        })
    });
    match Box::pin(drilled).await {
        Ok(report) => Ok(report),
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

pub(super) fn causes(error: &anyhow::Error) -> regent_core::Reasons {
    regent_core::Reasons::parse(&format!("{error:#}"))
}

/// Records a failed drill if no backup can be restored. Ignores errors that say nothing about the backups, such as a wrong --key,
/// or a first drill before the first backup.
pub(super) async fn record_unrestorable(member: &str, error: &anyhow::Error) {
    if let Some(Unrestorable { backups: Some(history), .. }) = error.downcast_ref()
        && !causes(error).has(Reason::BackupKeyInvalid)
        && !(causes(error).has(Reason::NoBaseBackup) && matches!(history.last_drill().await, Ok(None)))
    {
        record_planning_failure(history, member, error).await;
    }
}

async fn record_planning_failure(history: &BackupHistory, member: &str, error: &anyhow::Error) {
    record_failure(history, Drill { at_ms: clock::wall_ms(), member: member.to_owned(), ..Drill::default() }, error).await;
}

async fn record_success(config: &Config, plan: &RestorePlan, report: Report) -> anyhow::Result<Report> {
    store_success(config, plan, &report).await.context("the restore has worked, but the drill's outcome was not stored")?;
    Ok(report)
}

/// Records the verification before the drill result, because the result makes the primary's archiver reread the catalog.
async fn store_success(config: &Config, plan: &RestorePlan, report: &Report) -> Result<(), Error> {
    if plan.base.verified.is_none() {
        let checked = ["restored", "promoted", "written to", "read"].map(str::to_owned).to_vec();
        match plan.history.record_verification(&plan.base.id, &Verified { at: Timestamp::now(), checked }).await {
            // An existing record is no error: another machine may have verified the backup meanwhile.
            Ok(()) | Err(Error::Taken { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    let not_compared = report.not_compared.as_deref().map(one_line).unwrap_or_default();
    plan.history.record_drill_with_comparison(&WithComparison::new(drill_record(config, plan, report.took), not_compared)).await
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [download, replay, read, write] =
            [self.download_ms, self.replay_ms, self.read_ms, self.write_ms].map(|ms| ms as f64 / 1000.0);
        writeln!(f, "Phases: download {download:.1} s, replay {replay:.1} s, read {read:.1} s, write test {write:.1} s.")?;
        let verdict = match &self.not_compared {
            Some(reason) => format!("WARNING: no rows were compared with the primary's: {reason}.\nThe backup opens"),
            None => format!(
                "Equal to the primary's: at least {} rows of {} tables.\nThe drill passed",
                self.compared_rows, self.compared_tables
            ),
        };
        write!(f, "{verdict}: the restore took {:.1} s, and {} tables were read.", download + replay, self.tables)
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
    if let Err(error) = history.record_drill(&Drill { error: one_line(&format!("{error:#}")), ..drill }).await {
        tracing::warn!(%error, "The backup status will not show this failure");
    }
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(MAX_ERROR_CHARS).collect()
}
