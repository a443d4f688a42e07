//! Backup retention: lists the repository and deletes expired backups. This can take minutes, so it runs concurrently with WAL or
//! binlog archiving and never delays it.
//!
//! ```text
//!   <cluster>/<id>       the backups from before a restore: they expire under the same retention
//!            /<id>-1     the current data ─► base backups, recovery window, continuity of the archive
//! ```

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use regent_archive::{BackupHistory, BaseId, Error};
use regent_core::backup::{Drill, WithComparison};
use tokio::sync::{Notify, watch};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep};

use super::disposals::Disposals;
use super::inventory::Inventory;
use super::scan::BackupScope;

/// How often the repository's base backups are listed.
const LIST_INTERVAL: Duration = Duration::from_secs(30);
/// After a failure, which is reported until a listing succeeds.
const RETRY_INTERVAL: Duration = Duration::from_secs(4);
/// Shorter interval for a file:// repository, where listing costs nothing. It is longer than a problem must last to be
/// notified, so that one which the next scan finds repaired is notified too.
const DIR_LIST_INTERVAL: Duration = Duration::from_secs(12);
/// Each repository request of a full scan delays the next scan by this much. The total is clamped to `RESCAN_RANGE`.
const DELAY_PER_REQUEST: Duration = Duration::from_secs(1);
const RESCAN_RANGE: [Duration; 2] = [Duration::from_secs(60), Duration::from_secs(900)];

/// The largest forward jump that counts as a legitimate clock correction.
const MAX_CLOCK_JUMP: Duration = Duration::from_secs(3600);

/// The retention task, which runs while this member archives. Dropping it aborts the task.
pub(super) struct Retention {
    report: watch::Receiver<RetentionReport>,
    rescan: Rc<Notify>,
    task: JoinHandle<()>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct RetentionReport {
    /// When the last scan started, and what it found.
    pub(super) inventory: Option<(Instant, Arc<Inventory>)>,
    /// Empty if the repository has no problem.
    pub(super) problem: String,
    pub(super) drill: Option<WithComparison<Drill>>,
}

/// The few listings that show whether the repository has changed.
#[derive(PartialEq)]
struct Listing {
    bases: Vec<BaseId>,
    dumps: Vec<BaseId>,
    task_outcomes: Vec<String>,
    forks: Vec<String>,
    drill: Option<WithComparison<Drill>>,
}

struct CachedCatalog {
    listing: Listing,
    inventory: Arc<Inventory>,
    /// The backup histories in which this archiver may delete objects.
    owned_histories: Vec<String>,
    retention_time: Timestamp,
    scanned_at: Instant,
    valid_for: Duration,
    /// Why expired backups could not be deleted.
    problem: String,
}

/// Whether a base backup or dump was finished or verified since the scan. Probes single objects, to avoid a full listing.
async fn has_backup_progress(history: &BackupHistory, CachedCatalog { listing, inventory, .. }: &CachedCatalog) -> bool {
    // A file:// repository still lists the names of expired backups, so probe only recent names.
    let is_recent = |id: &&BaseId| id.time().is_some_and(|started| Timestamp::now().duration_since(started).as_hours() < 48);
    let is_listed = |id: &BaseId| inventory.base_backups.iter().chain(&inventory.dumps).any(|base| base.id == id.to_string());
    for base in listing.bases.iter().filter(is_recent).filter(|id| !is_listed(id)) {
        if history.manifest(base).await.is_ok() {
            return true;
        }
    }
    for dump in listing.dumps.iter().filter(is_recent).filter(|id| !is_listed(id)) {
        if history.dumps().is_finished(dump).await {
            return true;
        }
    }
    let unverified = inventory.base_backups.last().filter(|base| base.is_usable() && !base.verified);
    let Some(base) = unverified.and_then(|base| base.id.parse().ok()) else { return false };
    history.verification(&base).await.is_ok_and(|verified| verified.is_some())
}

/// The current time for retention, capped by the monotonic clock so that a forward clock jump expires no backup.
fn trusted_time(now: Timestamp, started: Timestamp, elapsed: Duration) -> Timestamp {
    now.min(started.checked_add(elapsed + MAX_CLOCK_JUMP).unwrap_or(now))
}

impl Retention {
    /// Call it within a [`tokio::task::LocalSet`].
    pub(super) fn start(scope: BackupScope, disposals: Disposals) -> Self {
        let (sender, report) = watch::channel(RetentionReport::default());
        let rescan = Rc::new(Notify::new());
        let task = spawn_local(scope.run_retention(disposals, sender, Rc::clone(&rescan)));
        Self { report, rescan, task }
    }

    pub(super) async fn next_report(&mut self) -> RetentionReport {
        if self.report.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
        self.report.borrow_and_update().clone()
    }

    /// Discards the cached catalog and triggers a full scan.
    pub(super) fn rescan(&self) {
        self.rescan.notify_one();
    }
}

impl Drop for Retention {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl BackupScope {
    async fn run_retention(self, mut disposals: Disposals, sender: watch::Sender<RetentionReport>, rescan: Rc<Notify>) {
        let (mut cache, started) = (None, (Timestamp::now(), Instant::now()));
        loop {
            let now = trusted_time(Timestamp::now(), started.0, started.1.elapsed());
            let polled_at = Instant::now();
            let result = self.poll(&mut cache, &sender, now).await;
            let (is_readable, problem) = (result.is_ok(), result.unwrap_or_else(|error| error.to_string()));
            // Skip the maximum-age deletion after a failed poll, so that the alert does not wait for more requests to time out.
            if let Some(scanned) = cache.as_ref().filter(|_| is_readable)
                // A file:// repository has no clock to check ours against, so use `retention_time`. It does not count long pauses
                // in archiving, and a forward clock jump looks like such a pause.
                && let now = if self.store.is_directory() { scanned.retention_time } else { now }
                && Box::pin(disposals.step(&self, &scanned.owned_histories, now, scanned.scanned_at >= polled_at)).await
            {
                cache = None;
                let _repeated_soon = self.poll(&mut cache, &sender, now).await;
            }
            let problem = disposals.error.clone().filter(|_| problem.is_empty()).unwrap_or(problem);
            let is_new = sender.send_if_modified(|report| std::mem::replace(&mut report.problem, problem.clone()) != problem);
            if is_new && !problem.is_empty() {
                tracing::warn!("{problem}");
            }
            let interval = if is_readable { LIST_INTERVAL } else { RETRY_INTERVAL };
            tokio::select! {
                () = sleep(if self.store.is_directory() { DIR_LIST_INTERVAL } else { interval }) => {}
                () = rescan.notified() => cache = None,
            }
        }
    }

    /// Scans the repository and deletes expired backups, if it changed or the cache is stale. Returns any problem to report.
    async fn poll(
        &self,
        cache: &mut Option<CachedCatalog>,
        sender: &watch::Sender<RetentionReport>,
        now: Timestamp,
    ) -> Result<String, Error> {
        let (scanned_at, history) = (Instant::now(), self.open_history(&self.history_id));
        let listing = Box::pin(self.listing(&history)).await?;
        if let Some(cache) =
            cache.as_ref().filter(|cache| cache.listing == listing && cache.scanned_at.elapsed() < cache.valid_for)
            && !has_backup_progress(&history, cache).await
        {
            return Ok(cache.problem.clone());
        }
        let reads = || u32::try_from(self.store.requests().get + self.store.requests().list).unwrap_or(u32::MAX);
        let (before, scan) = (reads(), Box::pin(self.scan(&listing.forks, now)).await?);
        let (valid_for, inventory) =
            ((DELAY_PER_REQUEST * (reads() - before)).clamp(RESCAN_RANGE[0], RESCAN_RANGE[1]), Arc::new(scan.inventory.clone()));
        // Publish the scan result before deleting expired backups, so that the backup status does not wait for the deletions.
        sender.send_modify(|report| {
            (report.inventory, report.drill) = (Some((scanned_at, Arc::clone(&inventory))), listing.drill.clone())
        });
        let failure = Box::pin(scan.expire(&self.backup)).await.err();
        let problem = failure.map(|error| format!("cannot delete expired backups: {error}")).unwrap_or_default();
        let (owned_histories, retention_time) = (scan.owned_histories, scan.retention_time);
        *cache = Some(CachedCatalog {
            listing,
            inventory,
            owned_histories,
            retention_time,
            scanned_at,
            valid_for,
            problem: problem.clone(),
        });
        Ok(problem)
    }

    async fn listing(&self, history: &BackupHistory) -> Result<Listing, Error> {
        let (dumps, forks) = (history.dumps(), self.store.open_forks(&self.cluster, &self.history_id));
        let (bases, dumps, task_outcomes, forks, drill) = tokio::try_join!(
            history.base_names(),
            dumps.names(),
            history.outcome_names(),
            forks,
            history.last_drill_with_comparison()
        )?;
        Ok(Listing { bases, dumps, task_outcomes, forks, drill })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_counts_at_most_one_hour_of_a_forward_clock_jump() {
        let at = |second| Timestamp::from_second(second).expect("a valid timestamp");
        let after_a_minute = |clock| trusted_time(at(clock), at(0), Duration::from_secs(60));
        assert_eq!([61, 30 * 86_400, -500].map(after_a_minute), [at(61), at(3660), at(-500)]);
    }
}
