//! Backup retention: lists the repository and deletes expired backups. This can take minutes, so it runs concurrently with WAL or
//! binlog archiving and never delays it.
//!
//! ```text
//!   <cluster>/<id>       an earlier data incarnation: expires under the same retention
//!            /<id>-1     the current data ─► base backups, recovery window, continuity of the archive
//! ```

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use regent_archive::{BaseId, Error, Place};
use regent_core::backup::Drill;
use tokio::sync::{Notify, watch};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep};

use super::disposals::Disposals;
use super::inventory::Inventory;
use super::scan::Scope;

/// How often the store is asked which bases there are.
const LOOK: Duration = Duration::from_secs(30);
/// The same for a directory, whose requests are free.
const LOOK_IN_DIRECTORY: Duration = Duration::from_secs(10);
/// Everything is read again, and what is too old removed, after this time for each request that it took. Within these bounds.
const READ_PER_REQUEST: Duration = Duration::from_secs(1);
const READ: [Duration; 2] = [Duration::from_secs(60), Duration::from_secs(900)];

/// A clock may gain so much by honest corrections.
const LEAP: Duration = Duration::from_secs(3600);

/// Works while this member stores the log; ends with this.
pub(super) struct Retention {
    news: watch::Receiver<RetentionReport>,
    again: Rc<Notify>,
    task: JoinHandle<()>,
}

/// What was found out last.
#[derive(Clone, Debug, Default)]
pub(super) struct RetentionReport {
    /// With the moment at which the reading began.
    pub(super) seen: Option<(Instant, Arc<Inventory>)>,
    /// What is wrong with the store; empty: nothing.
    pub(super) trouble: String,
    pub(super) drill: Option<Drill>,
}

/// The few listings that show whether the repository has changed.
#[derive(PartialEq)]
struct Listing {
    bases: Vec<BaseId>,
    dumps: Vec<BaseId>,
    outcomes: Vec<String>,
    forks: Vec<String>,
    drill: Option<Drill>,
}

/// What was read last.
struct CachedCatalog {
    listing: Listing,
    inventory: Arc<Inventory>,
    /// See [`super::scan::Scan`].
    owned: Vec<String>,
    clock: Timestamp,
    at: Instant,
    valid_for: Duration,
    /// Why something stays that should go.
    trouble: String,
}

/// Whether a base backup or a dump was finished or verified since. That is asked of these alone: the whole store has many names.
async fn has_advanced(place: &Place, CachedCatalog { listing, inventory, .. }: &CachedCatalog) -> bool {
    // A directory still lists the names of expired backups.
    let is_recent = |id: &&BaseId| id.time().is_some_and(|begun| Timestamp::now().duration_since(begun).as_hours() < 48);
    let is_listed = |id: &BaseId| inventory.bases.iter().chain(&inventory.dumps).any(|base| base.id == id.to_string());
    for base in listing.bases.iter().filter(is_recent).filter(|id| !is_listed(id)) {
        if place.manifest(base).await.is_ok() {
            return true;
        }
    }
    for dump in listing.dumps.iter().filter(is_recent).filter(|id| !is_listed(id)) {
        if place.dumps().has(dump).await {
            return true;
        }
    }
    let unverified = inventory.bases.last().filter(|base| base.is_usable() && !base.verified);
    let Some(base) = unverified.and_then(|base| base.id.parse().ok()) else { return false };
    place.verification(&base).await.is_ok_and(|verified| verified.is_some())
}

/// The time by which backups grow old: a clock that leaps ahead removes none.
fn believed(now: Timestamp, begun: Timestamp, passed: Duration) -> Timestamp {
    now.min(begun.checked_add(passed + LEAP).unwrap_or(now))
}

// === impl Retention ===

impl Retention {
    /// Call it within a [`tokio::task::LocalSet`].
    pub(super) fn start(kept: Scope, disposals: Disposals) -> Self {
        let (tell, news) = watch::channel(RetentionReport::default());
        let again = Rc::new(Notify::new());
        let task = spawn_local(kept.look_after(disposals, tell, Rc::clone(&again)));
        Self { news, again, task }
    }

    /// Returns when something new was found out.
    pub(super) async fn comes(&mut self) -> RetentionReport {
        if self.news.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
        self.news.borrow_and_update().clone()
    }

    /// What is known does not hold any more: everything is read anew.
    pub(super) fn look_again(&self) {
        self.again.notify_one();
    }
}

impl Drop for Retention {
    fn drop(&mut self) {
        self.task.abort();
    }
}

// === impl Scope ===

impl Scope {
    async fn look_after(self, mut disposals: Disposals, tell: watch::Sender<RetentionReport>, again: Rc<Notify>) {
        let (mut known, begun) = (None, (Timestamp::now(), Instant::now()));
        loop {
            let now = believed(Timestamp::now(), begun.0, begun.1.elapsed());
            let looked = Instant::now();
            let result = self.look(&mut known, &tell, now).await;
            let (is_readable, trouble) = (result.is_ok(), result.unwrap_or_else(|error| error.to_string()));
            // After a failed look, the alert must not wait for more requests to time out.
            if let Some(scanned) = known.as_ref().filter(|_| is_readable)
                // A directory has no clock of its own that could confirm a jump.
                && let now = if self.store.is_directory() { scanned.clock } else { now }
                && Box::pin(disposals.step(&self, &scanned.owned, now, scanned.at >= looked)).await
            {
                known = None;
                let _repeated_soon = self.look(&mut known, &tell, now).await;
            }
            let trouble = disposals.trouble.clone().filter(|_| trouble.is_empty()).unwrap_or(trouble);
            let is_new = tell.send_if_modified(|news| std::mem::replace(&mut news.trouble, trouble.clone()) != trouble);
            if is_new && !trouble.is_empty() {
                tracing::warn!("{trouble}");
            }
            tokio::select! {
                () = sleep(if self.store.is_directory() { LOOK_IN_DIRECTORY } else { LOOK }) => {}
                () = again.notified() => known = None,
            }
        }
    }

    /// Reads the store when something is new there, or from time to time, and removes what is too old. Returns what a person should mend.
    async fn look(
        &self,
        known: &mut Option<CachedCatalog>,
        tell: &watch::Sender<RetentionReport>,
        now: Timestamp,
    ) -> Result<String, Error> {
        let (at, place) = (Instant::now(), self.place(&self.founding));
        let listing = Box::pin(self.listing(&place)).await?;
        if let Some(known) = known.as_ref().filter(|known| known.listing == listing && known.at.elapsed() < known.valid_for)
            && !has_advanced(&place, known).await
        {
            return Ok(known.trouble.clone());
        }
        let reads = || u32::try_from(self.store.requests().get + self.store.requests().list).unwrap_or(u32::MAX);
        let (before, scan) = (reads(), Box::pin(self.scan(&listing.forks, now)).await?);
        let (valid_for, inventory) =
            ((READ_PER_REQUEST * (reads() - before)).clamp(READ[0], READ[1]), Arc::new(scan.inventory.clone()));
        // People need not wait until all is tidy.
        tell.send_modify(|news| (news.seen, news.drill) = (Some((at, Arc::clone(&inventory))), listing.drill.clone()));
        let failure = Box::pin(scan.expire(&self.backup)).await.err();
        let trouble = failure.map(|error| format!("cannot delete expired backups: {error}")).unwrap_or_default();
        let (owned, clock) = (scan.owned, scan.clock);
        *known = Some(CachedCatalog { listing, inventory, owned, clock, at, valid_for, trouble: trouble.clone() });
        Ok(trouble)
    }

    async fn listing(&self, place: &Place) -> Result<Listing, Error> {
        let (dumps, forks) = (place.dumps(), self.store.open_forks(&self.cluster, &self.founding));
        let (bases, dumps, outcomes, forks, drill) =
            tokio::try_join!(place.base_names(), dumps.names(), place.outcome_names(), forks, place.last_drill())?;
        Ok(Listing { bases, dumps, outcomes, forks, drill })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_leaps_a_month_ahead_ages_backups_by_an_hour() {
        let at = |second| Timestamp::from_second(second).expect("an instant");
        let after_a_minute = |clock| believed(at(clock), at(0), Duration::from_secs(60));
        assert_eq!([61, 30 * 86_400, -500].map(after_a_minute), [at(61), at(3660), at(-500)]);
    }
}
