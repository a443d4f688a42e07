//! Writes the backup status, which the agent displays, to `backup.json` in the agent's directory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use jiff::Timestamp;
use regent_archive::{Shipped, Store};
use regent_core::Reason;
use regent_core::backup::{BackupStatus, Requests};
use regent_node::disk_reserve;
use regent_node::state::backup_status;
use regent_node::state::backup_status::FILE;
use tokio::time::Instant;

use super::inventory::{joined, ms};
use super::retention::RetentionReport;
use crate::restore;

/// A base is tried out soon after it was stored, or not at all.
const TRIED: Duration = Duration::from_secs(2 * 3600);

/// What is known.
pub(super) struct Status {
    file: PathBuf,
    data: PathBuf,
    /// Where the server has its log.
    log: PathBuf,
    now: BackupStatus,
    /// For what was asked of it; and what the processes of ended backups have asked.
    asked: Store,
    others: Requests,
    store: RepositoryState,
    archived: Option<Timestamp>,
    /// When that was found, by this machine's clock as it is now.
    archived_at: Option<Timestamp>,
    /// Whether this member is primary, and ought to store the log.
    serves: bool,
    /// Why the log is not stored; empty: all is well.
    log_error: String,
    /// Why the last base was not made here, and when it was begun: until anybody has made a later one.
    failed: Option<(String, Timestamp)>,
    member: String,
    interval_s: u64,
    history: String,
    world_readable: bool,
    permission_check: Option<std::thread::JoinHandle<bool>>,
}

/// What was seen of the store since this member stores the log.
#[derive(Default)]
struct RepositoryState {
    /// When the reading began that is told.
    read: Option<Instant>,
    /// To which instants the present data can be brought, and those that a restore has replaced.
    own: Vec<(u64, u64)>,
    older: Vec<(u64, u64)>,
    /// The log follows the newest base without a gap.
    follows: bool,
    /// When it began anew.
    gap: Option<Instant>,
    trouble: String,
    /// That the newest base was not tried out, and since when that is seen.
    untried: Option<(String, Instant)>,
    /// What is wrong with the backup host.
    host: String,
    problems: Vec<String>,
    /// Something could be restored at an earlier reading.
    was_restorable: bool,
}

/// Tells why backups cannot even begin.
pub(super) async fn record_failure(directory: &Path, why: &str) {
    // As if it were the primary's: figures and alerts must show it, and the next primary may be this one.
    let known = backup_status::read(directory).unwrap_or_default();
    let (stored, stored_ms, log_room) = (known.stored, known.stored_ms, known.log_room);
    let (trouble, at_ms) = (why.to_owned(), ms(Timestamp::now()));
    let (kept, member, history) = (known.kept, known.member, known.history);
    let now = BackupStatus {
        archives: true,
        trouble,
        at_ms,
        stored,
        stored_ms,
        log_room,
        kept,
        member,
        history,
        ..BackupStatus::default()
    };
    write(&directory.join(FILE), &now).await;
}

/// Made anew each time: it need not survive a power cut, but is never read half.
async fn write(file: &Path, now: &BackupStatus) {
    let (path, text) = (file.to_owned(), serde_json::to_vec(now).unwrap_or_default());
    let write = move || regent_sys::file::write_shared(&path, text);
    if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
        tracing::warn!(%error, path = %file.display(), "Cannot write the backup status");
    }
}

fn has_base_since(told: &BackupStatus, since: Timestamp) -> bool {
    told.newest().is_some_and(|base| base.at_ms >= ms(since))
}

// === impl Status ===

impl Status {
    pub(super) fn new(directory: &Path, (data, log): (&Path, PathBuf), store: &Store) -> Self {
        // The server goes on keeping what the store lacks, whatever becomes of this process.
        let known = backup_status::read(directory).unwrap_or_default();
        let (stored, stored_ms) = (known.stored, known.stored_ms);
        Self {
            file: directory.join(FILE),
            now: BackupStatus { store: store.url().to_owned(), stored, stored_ms, ..BackupStatus::default() },
            data: data.to_owned(),
            log,
            asked: store.clone(),
            others: Requests::default(),
            store: RepositoryState::default(),
            archived: None,
            archived_at: None,
            serves: false,
            log_error: String::new(),
            failed: None,
            member: String::new(),
            interval_s: 0,
            history: known.history,
            world_readable: false,
            permission_check: None,
        }
    }

    pub(super) fn of_member(self, name: &str, interval_s: u64) -> Self {
        Self { member: name.to_owned(), interval_s, ..self }
    }

    pub(super) fn writes_to(&mut self, history: String) {
        self.history = history;
    }

    /// The end of the archive, as this member last knew it.
    pub(super) fn archive_end(&self) -> Option<Timestamp> {
        regent_node::clock::instant(self.now.stored_ms?)
    }

    /// This member is not primary: another process stores the log.
    pub(super) fn rests(&mut self) {
        let BackupStatus { store, doing, stored, stored_ms, .. } = std::mem::take(&mut self.now);
        self.now = BackupStatus { store, doing, stored, stored_ms, ..BackupStatus::default() };
        (self.store, self.archived, self.archived_at, self.serves) = (RepositoryState::default(), None, None, false);
    }

    /// This member is primary.
    pub(super) fn serves(&mut self) {
        self.serves = true;
    }

    /// Nothing of these data is in the store yet.
    pub(super) fn begins_anew(&mut self) {
        self.rests();
        (self.now.stored, self.now.stored_ms) = (None, None);
        // Data that come back have their bases, and no later one is due that would end it.
        self.failed = None;
    }

    /// What the primary's process has told.
    pub(super) fn follow(&mut self, told: BackupStatus) {
        self.failed.take_if(|(_, begun)| has_base_since(&told, *begun));
        if told.stored.is_some() {
            (self.now.stored, self.now.stored_ms) = (told.stored, told.stored_ms);
        }
    }

    pub(super) fn shipped(&mut self, shipped: &Shipped) {
        (self.now.stored, self.now.stored_ms) = (Some(shipped.reaches.clone()), Some(ms(shipped.complete)));
        self.now.stored_bytes += shipped.stored;
        (self.archived, self.archived_at) = (Some(shipped.complete), Some(Timestamp::now()));
        if shipped.gap {
            // Whatever base there is, the log does not follow it.
            (self.store.gap, self.store.follows) = (Some(Instant::now()), false);
        }
        self.extend();
    }

    /// Notes whether other users can read the backups. It reports the previous check, because a hung mount must delay nothing.
    pub(super) fn check_permissions(&mut self, cluster: &str) {
        if let Some(ended) = self.permission_check.take_if(|check| check.is_finished()) {
            self.world_readable = ended.join().unwrap_or(false);
        }
        if self.permission_check.is_none() && self.asked.is_directory() {
            let (store, cluster) = (self.asked.clone(), cluster.to_owned());
            self.permission_check = std::thread::Builder::new().spawn(move || store.is_world_readable(&cluster)).ok();
        }
    }

    pub(super) fn host_trouble(&mut self, trouble: String) {
        if !trouble.is_empty() && trouble != self.store.host {
            tracing::warn!("{trouble}");
        }
        self.store.host = trouble;
    }

    pub(super) fn doing(&mut self, what: &str) {
        what.clone_into(&mut self.now.doing);
    }

    /// The base that was `begun` here has ended; `why`: it has failed.
    pub(super) fn base_ended(&mut self, begun: Timestamp, why: Option<String>) {
        self.failed = why.inspect(|why| tracing::error!("{why}")).map(|why| (why, begun));
    }

    /// Takes what was found out about the store.
    pub(super) fn look(&mut self, news: RetentionReport) {
        let RetentionReport { seen, trouble, drill } = news;
        (self.store.trouble, self.now.drill) = (trouble, drill);
        // The same may be told again, and the log has grown since.
        if let Some((begun, seen)) = seen.filter(|(begun, _)| self.store.read != Some(*begun)) {
            let now = &mut self.now;
            (now.bases, now.stored_bytes) = (seen.bases.clone(), seen.stored_bytes);
            (now.planned, now.made, now.gaps) = (seen.planned, seen.made, seen.gaps);
            (now.dumps, now.scrub_ms, now.damaged) = (seen.dumps.clone(), seen.scrub_ms, seen.damage.len() as u64);
            (now.base_due_ms, now.verification_due_ms) = (seen.base_due_ms, seen.verification_due_ms);
            let store = &mut self.store;
            seen.problems.iter().filter(|new| !store.problems.contains(new)).for_each(|new| tracing::warn!("{new}"));
            store.problems.clone_from(&seen.problems);
            store.was_restorable |= !seen.own.is_empty();
            store.read = Some(begun);
            (store.own, store.older) = (seen.own.clone(), seen.older.clone());
            if store.untried.as_ref().is_none_or(|(words, _)| *words != seen.untried) {
                store.untried = Some((seen.untried.clone(), begun));
            }
            store.follows = seen.follows && store.gap.is_none_or(|gap| gap < begun);
            now.needs_base = !store.follows || seen.wants_base;
        }
        self.extend();
        self.say();
    }

    /// The log has grown since the store was read.
    fn extend(&mut self) {
        // What is not known yet is not told as if there were nothing. That it cannot be read at all must raise alerts.
        let is_known = self.archived.is_some() && (self.store.read.is_some() || !self.store.trouble.is_empty());
        self.now.archives = is_known || (self.serves && !self.log_error.is_empty());
        let archived = self.archived.filter(|_| self.store.follows).map(ms);
        if let (Some(archived), Some((_, last))) = (archived, self.store.own.last_mut()) {
            *last = archived.max(*last);
        }
        // What a clock has said that was set back since would keep alerts quiet until then.
        let latest = self.archived_at.map_or(u64::MAX, ms);
        self.now.restorable_ms = self.store.own.last().map(|(_, last)| latest.min(*last));
        self.now.window = joined(self.store.older.iter().chain(&self.store.own).copied());
    }

    /// What is wrong with the log on its way; the rest is told beside it.
    pub(super) fn trouble(&mut self, log: Option<String>) {
        let log = log.unwrap_or_default();
        if !log.is_empty() && log != self.log_error {
            tracing::warn!("{log}");
        }
        self.log_error = log;
        self.extend();
        self.say();
    }

    fn say(&mut self) {
        // A store that is away is so for everybody.
        let store = if self.log_error.is_empty() { self.store.trouble.as_str() } else { "" };
        let untried = self.store.untried.as_ref().filter(|(_, since)| since.elapsed() >= TRIED);
        self.failed.take_if(|(_, begun)| has_base_since(&self.now, *begun));
        let problems = self.store.problems.join("; ");
        let failed = self.failed.as_ref().filter(|(why, _)| !problems.contains(why)).map_or("", |(why, _)| why.as_str());
        let drill = self.now.drill.as_ref().filter(|drill| !drill.error.is_empty());
        let drill = drill
            .map(|drill| format!("the last restore or drill failed on {}: {}", drill.member, drill.error))
            .unwrap_or_default();
        let is_lost = self.store.was_restorable && self.store.own.is_empty();
        let lost =
            if is_lost { Reason::NoBaseBackup.tag("the repository no longer has a usable base backup") } else { String::new() };
        let all = [
            self.log_error.as_str(),
            failed,
            &problems,
            &self.store.host,
            store,
            &drill,
            &lost,
            untried.map_or("", |(words, _)| words.as_str()),
        ];
        let said: Vec<&str> = all.into_iter().filter(|words| !words.is_empty()).collect();
        self.now.trouble = said.join("; ");
    }

    /// A backup's process has ended, which has asked the store by itself.
    pub(super) fn add(&mut self, requests: Requests) {
        self.others = self.others.and(requests);
    }

    pub(super) async fn write(&mut self) {
        self.now.requests = self.asked.requests().and(self.others);
        self.now.at_ms = ms(Timestamp::now());
        (self.now.member, self.now.history, self.now.interval_s) = (self.member.clone(), self.history.clone(), self.interval_s);
        self.now.world_readable = self.world_readable;
        self.now.kept = restore::keeps(&self.data);
        self.now.log_room = disk_reserve::free(&self.log).ok();
        write(&self.file, &self.now).await;
    }
}

#[cfg(test)]
mod tests {
    use regent_archive::StoreSettings;
    use regent_core::backup::BaseStatus;

    use super::*;

    fn status(dir: &Path) -> Status {
        let store = StoreSettings { store: format!("file://{}", dir.display()), ..StoreSettings::default() };
        Status::new(dir, (dir, dir.to_owned()), &Store::open(&store).expect("a store"))
    }

    #[test]
    fn a_primary_whose_log_was_never_stored_says_so_to_alerts_and_a_replica_does_not() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut status = status(dir.path());
        status.trouble(Some("the agent does not answer".to_owned()));
        assert!(!status.now.archives);
        status.serves();
        status.trouble(Some("there is no such bucket".to_owned()));
        assert!(status.now.archives && status.now.restorable_ms.is_none() && status.now.trouble.contains("bucket"));
    }

    #[test]
    fn a_base_that_has_failed_is_told_until_any_member_has_made_a_later_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let (mut status, begun) = (status(dir.path()), Timestamp::now());
        status.base_ended(begun, Some("no room".to_owned()));
        let told = [ms(begun) - 1, ms(begun) + 1].map(|at_ms| {
            status.now.bases.push(BaseStatus { at_ms, ..BaseStatus::default() });
            status.trouble(None);
            status.now.trouble.clone()
        });
        assert_eq!(told, ["no room", ""]);
    }

    #[test]
    fn a_base_that_has_failed_is_not_told_of_other_data() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut status = status(dir.path());
        status.base_ended(Timestamp::now(), Some("the primary is closed".to_owned()));
        status.begins_anew();
        status.trouble(None);
        assert_eq!(status.now.trouble, "");
    }
}
