//! The journal's thread. It writes queued events, and observes the cluster once a second.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use regent_archive::Schedule;
use regent_journal::uptime::Span;
use regent_journal::watch::{BackupPlan, Status, Watch};
use regent_journal::{Event, Restore};
use regent_node::clock;
use regent_node::config::Config;
use regent_node::state::{backup_status, disposals, journal_outbox};
use regent_sys::file::{write_private, write_shared};
use serde::{Deserialize, Serialize};

use super::{Journal, lock};
use crate::data::restore;
use crate::shared::Shared;

const TICK: Duration = Duration::from_secs(1);
/// The number of ticks between checkpoints, which save the ongoing writable time span. If all agents die at once, the SLA report
/// overstates the outage by up to this many ticks.
const CHECKPOINT_TICKS: u64 = 5;
const DROP_REPORT_TICKS: u64 = 60;
const CHECKPOINT_FILE: &str = "checkpoint.json";
/// A less frequent, fsynced copy of the checkpoint. The main file is not fsynced, so a power loss can empty it.
const SYNCED_CHECKPOINT: &str = "checkpoint.synced.json";
const FSYNC_TICKS: u64 = 12 * CHECKPOINT_TICKS;

/// The state from which a restarted agent resumes.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Checkpoint {
    /// Remembers what was already recorded, so that a restart repeats no event.
    watch: Watch,
    /// The writable time span that was still ongoing.
    open: Option<Span>,
}

pub(super) struct Recorder {
    journal: Arc<Journal>,
    config: Arc<Config>,
    shared: Arc<Shared>,
    backup_plan: Option<BackupPlan>,
    schedule: Option<Schedule>,
    checkpoint: Checkpoint,
    /// The last archived and the newest sequence number when entries were last passed to the archiver.
    outbox_range: (u64, u64),
    is_failing: bool,
}

impl Recorder {
    pub(super) fn new(journal: &Arc<Journal>, config: &Arc<Config>, shared: &Arc<Shared>) -> Self {
        let read = |name| serde_json::from_slice(&regent_sys::fs::read(journal.directory.join(name)).ok()?).ok();
        Self {
            journal: Arc::clone(journal),
            config: Arc::clone(config),
            shared: Arc::clone(shared),
            backup_plan: None,
            schedule: None,
            checkpoint: read(CHECKPOINT_FILE).or_else(|| read(SYNCED_CHECKPOINT)).unwrap_or_default(),
            outbox_range: (0, 0),
            is_failing: false,
        }
    }

    pub(super) fn run(mut self, queue: &Receiver<(u64, String, Event)>) {
        let left_open = self.checkpoint.open.take();
        self.append(left_open.map(|span| (span.to_ms, Event::Writable(span))));
        for tick in 1_u64.. {
            let until = Instant::now() + TICK;
            while let Some((at_ms, summary, event)) =
                until.checked_duration_since(Instant::now()).and_then(|left| queue.recv_timeout(left).ok())
            {
                // Flush at once only for API requests. Other events wait for the next tick: the end of a writable time span is
                // recorded during a failover, when the promotion needs the disk.
                let is_request = matches!(event, Event::Request(_));
                self.append_one(at_ms, summary, event);
                if is_request {
                    let _retried_at_the_tick = lock(&self.journal.store).flush();
                }
            }
            let result = self.tick(tick);
            if let (false, Err(error)) = (std::mem::replace(&mut self.is_failing, result.is_err()), result) {
                tracing::warn!(%error, "Cannot write the event journal; new entries stay in memory");
            }
        }
    }

    fn tick(&mut self, tick: u64) -> io::Result<()> {
        let config = self.shared.operations.config();
        if tick == 1 || !Arc::ptr_eq(&config, &self.config) {
            self.backup_plan = config.backup_plan();
            self.schedule = config.backup_plan().and_then(|backup| Schedule::parse(backup.at.as_deref(), &config.cluster).ok());
            self.config = config;
        }
        let mut events = self.observe_cluster();
        if self.backup_plan.is_some() && tick.is_multiple_of(CHECKPOINT_TICKS) {
            events.extend(self.checkpoint.watch.disposals(disposals::read(&self.shared.exchange_dir)));
        }
        if tick.is_multiple_of(DROP_REPORT_TICKS) {
            let count = self.journal.dropped_events.swap(0, Ordering::Relaxed) + lock(&self.journal.store).take_dropped();
            events.extend((count > 0).then(|| (clock::wall_ms(), Event::Dropped { count })));
        }
        let is_due = !events.is_empty() || tick.is_multiple_of(CHECKPOINT_TICKS) || self.is_failing;
        self.append(events);
        lock(&self.journal.store).flush()?;
        if !is_due {
            return Ok(());
        }
        self.checkpoint.open = self.journal.open_span();
        let checkpoint = serde_json::to_vec(&self.checkpoint)?;
        write_shared(&self.journal.directory.join(CHECKPOINT_FILE), &checkpoint)?;
        if tick.is_multiple_of(FSYNC_TICKS) {
            write_private(&self.journal.directory.join(SYNCED_CHECKPOINT), &checkpoint)?;
        }
        self.update_outbox()
    }

    fn append(&self, events: impl IntoIterator<Item = (u64, Event)>) {
        for (at_ms, event) in events {
            self.append_one(at_ms, event.summary() + &self.drill_caveat(&event).unwrap_or_default(), event);
        }
    }

    /// The released event has no field for this.
    fn drill_caveat(&self, event: &Event) -> Option<String> {
        let Event::Restore(Restore { drill: true, .. }) = event else { return None };
        let reason = backup_status::read_with_comparison(&self.shared.exchange_dir)?.drill_not_compared;
        (!reason.is_empty()).then(|| format!(", but compared no rows: {reason}"))
    }

    fn append_one(&self, at_ms: u64, summary: String, event: Event) {
        let mut store = lock(&self.journal.store);
        store.append_with_summary(clock::wall_ms(), at_ms, summary, event);
        self.journal.newest_seq.send_replace(store.last_seq());
    }

    fn observe_cluster(&mut self) -> Vec<(u64, Event)> {
        let (shared, now_ms, backup) = (&self.shared, clock::wall_ms(), self.backup_plan.as_ref());
        if self.checkpoint.watch.needs_leader_view() {
            // Count as a metrics scrape, which makes the event loop fetch the leader's view.
            shared.scraped_ms.store(now_ms, Ordering::Relaxed);
        }
        let snapshot = shared.status();
        let state = shared.state();
        let schedule = self.schedule.as_ref().filter(|_| !state.is_standby());
        // The event loop takes this lock, so it is released before any file is read.
        let writable = !lock(&self.journal.uptime).is_overdue();
        self.checkpoint.watch.step(Status {
            now_ms,
            member: &snapshot.0,
            cluster: &snapshot.1,
            history: &state.history.iter().collect::<Vec<_>>(),
            cut_off: shared.quorum_lost.load(Ordering::Relaxed),
            writable,
            backups: backup.and_then(|_| backup_status::read(&shared.exchange_dir)).as_ref(),
            archive_interval_ms: backup.map_or(0, |backup| backup.interval_s * 1000),
            restore: restore::status(&shared.agent_dir, &shared.exchange_dir).as_ref(),
            next_backup_ms: &|after_ms| schedule?.next(clock::from_unix_ms(after_ms)?)?.as_millisecond().try_into().ok(),
        })
    }

    /// Passes entries that are not archived yet to the archiver, through the directory shared with it.
    fn update_outbox(&mut self) -> io::Result<()> {
        if self.backup_plan.is_none() || self.config.witness {
            return Ok(());
        }
        let (archived, newest) = (journal_outbox::archived(&self.shared.exchange_dir), *self.journal.newest_seq.borrow());
        if archived < newest && self.outbox_range != (archived, newest) {
            let page = lock(&self.journal.store).read(archived)?;
            journal_outbox::offer(&self.shared.exchange_dir, &page.entries)?;
            self.outbox_range = (archived, newest);
        }
        Ok(())
    }
}
