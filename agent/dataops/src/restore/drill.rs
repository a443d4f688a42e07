//! The restore drill: a real restore into a scratch directory, whose outcome the backup status shows.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use jiff::Timestamp;
use regent_archive::{Error, Place, Verified};
use regent_core::backup::Drill;
use regent_core::{MemberId, Reason};
use regent_node::clock;
use regent_node::config::Config;
use serde::Serialize;

use super::made;
use super::plan::{RestorePlan, Unrestorable};
use super::temporary;
use crate::command::Cancelled;
use crate::scratch;

/// For reading all tables.
const LONG: Duration = Duration::from_secs(24 * 3600);
/// The status shows this many characters of an error.
const SHOWN: usize = 600;

const NO_SPACE: &str = "not enough disk space for a restore drill: use a larger scratch directory (backup.scratch) or a backup \
    host (backup.member), or set backup.drill_at to \"off\" and run `regent verify-backup` on another machine";

/// A drill that passed.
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
pub(super) async fn run(config: &Config, me: MemberId, choice: &RestorePlan) -> anyhow::Result<Report> {
    let _claim = scratch::Claim::take(config, scratch::DRILL)?;
    if !choice.shortfalls.is_empty() {
        let error = anyhow::anyhow!("the newest backup and log cannot be restored: {}", choice.shortfalls.join("; "));
        record_unplanned(&choice.place, &config.member.name, &error).await;
        return Err(error);
    }
    let (began, password) = (Instant::now(), made(config, me)?);
    let drilled = temporary::with_restored((config, me), scratch::DRILL, (choice, &password), async |server, restored| {
        let took = began.elapsed();
        let alone = server.engine().alone().context("this engine has no drill")?;
        let tables = alone.read_all(LONG).await?;
        let read = began.elapsed();
        if choice.base.verified.is_none() {
            alone.try_out(LONG).await.context("the restored copy cannot be written to")?;
        }
        let report = Report {
            backup: choice.base.id.to_string(),
            bytes: choice.base.manifest.bytes,
            log_bytes: choice.log(),
            tables,
            download_ms: restored.download.as_millis(),
            replay_ms: took.saturating_sub(restored.download).as_millis(),
            read_ms: read.saturating_sub(took).as_millis(),
            write_ms: began.elapsed().saturating_sub(read).as_millis(),
        };
        Ok((took, report))
    });
    match Box::pin(drilled).await {
        Ok((took, report)) => {
            record_success(config, choice, took).await.context("the drill passed, but its outcome was not stored")?;
            Ok(report)
        }
        Err(error) if error.is::<Cancelled>() => Err(error),
        Err(error) => {
            let error = if Reason::NotEnoughSpace.is_in(&format!("{error:#}")) { error.context(NO_SPACE) } else { error };
            let is_damage =
                super::target::damage_in(&error).is_some_and(|damage| damage.is_data() && !damage.needs_another_key());
            let error = if is_damage { error.context(Reason::BackupDamaged.tag("the backup is damaged")) } else { error };
            record_failure(&choice.place, outcome(config, choice, began.elapsed()), &error).await;
            Err(error)
        }
    }
}

/// Records that a drill found nothing to restore. Other errors, such as a wrong --key, say nothing about the backups.
pub(super) async fn record_refusal(member: &str, error: &anyhow::Error) {
    if let Some(Unrestorable { place: Some(place), .. }) = error.downcast_ref()
        && !Reason::BackupKeyInvalid.is_in(&error.to_string())
    {
        record_unplanned(place, member, error).await;
    }
}

async fn record_unplanned(place: &Place, member: &str, error: &anyhow::Error) {
    record_failure(place, Drill { at_ms: clock::wall_ms(), member: member.to_owned(), ..Drill::default() }, error).await;
}

/// The outcome comes last, because it makes the primary's archiver read the catalog again.
async fn record_success(config: &Config, choice: &RestorePlan, took: Duration) -> Result<(), Error> {
    if choice.base.verified.is_none() {
        let checked = ["restored", "promoted", "written to", "read"].map(str::to_owned).to_vec();
        match choice.place.verified(&choice.base.id, &Verified { at: Timestamp::now(), checked }).await {
            // Another machine may have verified it meanwhile.
            Ok(()) | Err(Error::Taken { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    choice.place.record_drill(&outcome(config, choice, took)).await
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [download, replay, read, write] =
            [self.download_ms, self.replay_ms, self.read_ms, self.write_ms].map(|ms| ms as f64 / 1000.0);
        writeln!(f, "Phases: download {download:.1} s, replay {replay:.1} s, read {read:.1} s, write test {write:.1} s.")?;
        write!(f, "The drill passed: the restore took {:.1} s, and {} tables were read.", download + replay, self.tables)
    }
}

pub(super) fn outcome(config: &Config, choice: &RestorePlan, took: Duration) -> Drill {
    Drill {
        at_ms: clock::wall_ms(),
        member: config.member.name.clone(),
        base: choice.base.id.to_string(),
        log_bytes: choice.log(),
        duration_ms: took.as_millis().try_into().unwrap_or(u64::MAX),
        error: String::new(),
    }
}

/// Whoever restores may have read access only, so a failed upload is not an error.
pub(crate) async fn record_failure(place: &Place, drill: Drill, error: &anyhow::Error) {
    let error = format!("{error:#}").split_whitespace().collect::<Vec<_>>().join(" ").chars().take(SHOWN).collect();
    if let Err(error) = place.record_drill(&Drill { error, ..drill }).await {
        tracing::warn!(%error, "The backup status will not show this failure");
    }
}
