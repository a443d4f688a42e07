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
use regent_archive::layout::cluster_and_life;
use regent_archive::retention::Expired;
use regent_archive::{BaseId, Error, Keep, Life, Place, Schedule, Store};
use regent_core::backup::Drill;
use tokio::sync::{Notify, watch};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep};

use super::disposals::Disposals;
use super::inventory::Inventory;

/// How often the store is asked which bases there are.
const LOOK: Duration = Duration::from_secs(30);
/// How often everything is read again, and what is too old removed.
const READ: Duration = Duration::from_secs(900);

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

/// Whose backups are kept, and how long.
pub(super) struct RetentionScope {
    pub(super) store: Store,
    /// The cluster's name, and the founding whose data it has.
    pub(super) cluster: String,
    pub(super) founding: String,
    pub(super) keep: Keep,
    pub(super) schedule: Option<Schedule>,
}

/// What was read last.
struct CachedCatalog {
    names: Vec<BaseId>,
    /// Those that were being made, or were left by a run that died.
    unfinished: Vec<BaseId>,
    /// The newest base backup, if its verification may still follow its upload.
    unverified: Option<BaseId>,
    at: Instant,
    /// Why something stays that should go.
    trouble: String,
}

/// Whether a base backup was finished or verified since. That is asked of these alone: the whole store has many names.
async fn has_advanced(place: &Place, known: &CachedCatalog) -> bool {
    for base in &known.unfinished {
        if place.manifest(base).await.is_ok() {
            return true;
        }
    }
    let Some(base) = &known.unverified else { return false };
    place.verification(base).await.is_ok_and(|verified| verified.is_some())
}

/// What all lives have, what may go of each, and why some of it stays.
struct RetentionScan {
    seen: Inventory,
    expired: Vec<(Place, Expired)>,
    trouble: String,
}

/// The time by which backups grow old: a clock that leaps ahead removes none.
fn believed(now: Timestamp, begun: Timestamp, passed: Duration) -> Timestamp {
    now.min(begun.checked_add(passed + LEAP).unwrap_or(now))
}

fn not_looked_after(error: &Error) -> String {
    format!("cannot apply retention to older backups: {error}")
}

// === impl Retention ===

impl Retention {
    /// Call it within a [`tokio::task::LocalSet`].
    pub(super) fn start(kept: RetentionScope, disposals: Disposals) -> Self {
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

// === impl RetentionScope ===

impl RetentionScope {
    async fn look_after(self, mut disposals: Disposals, tell: watch::Sender<RetentionReport>, again: Rc<Notify>) {
        let (mut known, begun) = (None, (Timestamp::now(), Instant::now()));
        loop {
            let now = believed(Timestamp::now(), begun.0, begun.1.elapsed());
            let looked = Instant::now();
            let result = self.look(&mut known, &tell, now).await;
            let (is_readable, trouble) = (result.is_ok(), result.unwrap_or_else(|error| error.to_string()));
            // After a failed look, the alert must not wait for more requests to time out.
            if let Some(scanned) = known.as_ref().map(|known| known.at).filter(|_| is_readable)
                && Box::pin(disposals.step(&self, now, scanned >= looked)).await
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
                () = sleep(LOOK) => {}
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
        let at = Instant::now();
        let place = Place::open(&self.store, &self.cluster, &self.founding);
        let names = place.base_names().await?;
        let drill = place.last_drill().await?;
        if tell.send_if_modified(|news| std::mem::replace(&mut news.drill, drill.clone()) != drill) {
            // It may have verified a base backup.
            *known = None;
        }
        if let Some(known) = known.as_ref().filter(|known| known.names == names && known.at.elapsed() < READ)
            && !has_advanced(&place, known).await
        {
            return Ok(known.trouble.clone());
        }
        let present = Life::read(place, names).await?;
        let RetentionScan { seen, expired, mut trouble } = self.read(&present, now).await?;
        // People need not wait until all is tidy.
        tell.send_modify(|news| news.seen = Some((at, Arc::new(seen))));
        for (place, expired) in &expired {
            if let Err(error) = place.expire(expired).await {
                trouble = format!("cannot delete expired backups: {error}");
            }
        }
        let Life { names, bases, .. } = present;
        let is_unfinished = |name: &&BaseId| bases.iter().all(|base| base.id != **name);
        let unfinished = names.iter().filter(is_unfinished).cloned().collect();
        let newest = bases.into_iter().max_by_key(|base| base.manifest.at);
        let unverified = newest.filter(|base| base.verified.is_none()).map(|base| base.id);
        *known = Some(CachedCatalog { names, unfinished, unverified, at, trouble: trouble.clone() });
        Ok(trouble)
    }

    /// Reads one life after the other: this runs beside a server, in little memory.
    async fn read(&self, present: &Life, now: Timestamp) -> Result<RetentionScan, Error> {
        let (ended, mut trouble) = match self.ended().await {
            Ok(ended) => (ended, String::new()),
            Err(error) if error.may_pass() => return Err(error),
            // What is damaged there must not hide the backups of the data that there are.
            Err(error) => (Vec::new(), not_looked_after(&error)),
        };
        let spans = self.keep.spans(ended.iter().map(|(_, life)| life).chain([present]).flat_map(|life| &life.bases), now);
        let (mut seen, mut expired) = (Inventory::default(), Vec::new());
        for (founding, life) in ended {
            match life.survey(&spans, false).await {
                Ok((overview, gone)) => {
                    seen.add(&founding, &overview, self);
                    expired.push((life.place, gone));
                }
                Err(error) if error.may_pass() => return Err(error),
                Err(error) => trouble = not_looked_after(&error),
            }
        }
        let (overview, gone) = present.survey(&spans, true).await?;
        seen.complete(&overview, self, now);
        expired.push((present.place.clone(), gone));
        Ok(RetentionScan { seen, expired, trouble })
    }

    /// The lives whose data the cluster had before, or had taken in and given back, by their names. Whoever else has its name sees to its own.
    async fn ended(&self) -> Result<Vec<(String, Life)>, Error> {
        let own = cluster_and_life(&self.founding).0;
        let mut ended = Vec::new();
        for founding in self.store.foundings(&self.cluster).await? {
            if cluster_and_life(&founding.id).0 == own && founding.id != self.founding {
                let place = Place::open(&self.store, &self.cluster, &founding.id);
                let names = place.base_names().await?;
                ended.push((founding.id, Life::read(place, names).await?));
            }
        }
        Ok(ended)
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
