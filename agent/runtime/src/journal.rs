//! The agent's event journal. Callers only queue events, and a dedicated thread writes them to disk.

mod inherited;
mod recorder;

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use regent_core::Clocks;
use regent_core::member::Member;
use regent_journal::store::Store;
use regent_journal::throttle::Throttle;
use regent_journal::uptime::{Observation, Span, Uptime};
use regent_journal::{Entry, Event, Page, Request};
use regent_node::clock;
use regent_node::config::Config;
use tokio::sync::{Semaphore, watch};

use crate::shared::Shared;

const QUEUE_LEN: usize = 1024;

pub(crate) struct Journal {
    pub(crate) directory: PathBuf,
    /// The sequence number of the newest entry.
    pub(crate) newest_seq: watch::Sender<u64>,
    /// The sequence number of the newest entry when this agent started.
    pub(crate) initial_seq: u64,
    member: String,
    /// Held during disk I/O. The event loop never takes it.
    store: Mutex<Store>,
    /// Allows one read at a time, so that blocked threads do not pile up on a hung disk.
    read_permit: Arc<Semaphore>,
    queue: SyncSender<(u64, String, Event)>,
    dropped_events: AtomicU64,
    uptime: Mutex<Uptime>,
    /// Limits how many refused requests are recorded, as `[anonymous, authenticated]`. The limits are separate, so that a flood
    /// of anonymous requests cannot keep authenticated ones out of the journal.
    refusal_throttles: [Mutex<Throttle>; 2],
    started: Instant,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Journal {
    pub(crate) fn start(config: &Arc<Config>, shared: &Arc<Shared>) -> io::Result<Arc<Self>> {
        let directory = config.directory.join("journal");
        let store = Store::open(&directory, &config.member.name);
        let (queue, events) = sync_channel(QUEUE_LEN);
        let journal = Arc::new(Self {
            directory,
            newest_seq: watch::Sender::new(store.last_seq()),
            initial_seq: store.last_seq(),
            member: config.member.name.clone(),
            store: Mutex::new(store),
            read_permit: Arc::new(Semaphore::new(1)),
            queue,
            dropped_events: AtomicU64::new(0),
            uptime: Mutex::default(),
            refusal_throttles: Default::default(),
            started: Instant::now(),
        });
        let _once = shared.operations.journal.set(Arc::clone(&journal));
        crate::task::spawn(Arc::clone(&journal).inherit(Arc::clone(shared), clock::wall_ms() * 1000));
        let recorder = recorder::Recorder::new(&journal, config, shared);
        std::thread::Builder::new().name("journal".to_owned()).spawn(move || recorder.run(&events))?;
        Ok(journal)
    }

    pub(crate) fn record_request(&self, request: Request, at_ms: Option<u64>) {
        let is_refusal = request.actor.is_none() || request.status == Some(403);
        let throttle = &self.refusal_throttles[usize::from(request.actor.is_some())];
        if is_refusal && !lock(throttle).admits(self.started.elapsed().as_secs() * 1000) {
            self.dropped_events.fetch_add(1, Ordering::Relaxed);
        } else {
            self.record(at_ms.unwrap_or_else(clock::wall_ms), Event::Request(request));
        }
    }

    /// Tracks the time spans in which the cluster was writable. The event loop calls it in every iteration.
    pub(crate) fn observe_writability(&self, member: &Member, now: Clocks) {
        let Some(last) = member.last_writable(now) else { return };
        let now_ms = clock::wall_ms();
        let ended = lock(&self.uptime).observe(Observation {
            now_ms,
            writable_ms: now_ms.saturating_sub(last.ago_ms),
            epoch: last.observed_in.unwrap_or_else(|| member.state().epoch),
            direct: last.observed_in.is_some(),
            stalled: member.stalled(),
            tolerance_ms: u64::try_from(member.state().settings.quorum_timeout().as_millis()).unwrap_or(u64::MAX),
        });
        if let Some(span) = ended.filter(|span| span.to_ms > span.from_ms) {
            self.record(span.to_ms, Event::Writable(span));
        }
    }

    pub(crate) fn record_note(&self, summary: String) {
        self.enqueue(clock::wall_ms(), summary, Event::Other);
    }

    fn record(&self, at_ms: u64, event: Event) {
        self.enqueue(at_ms, event.summary(), event);
    }

    fn enqueue(&self, at_ms: u64, summary: String, event: Event) {
        if self.queue.try_send((at_ms, summary, event)).is_err() {
            self.dropped_events.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn open_span(&self) -> Option<Span> {
        lock(&self.uptime).open()
    }

    pub(crate) async fn read(self: &Arc<Self>, after_seq: u64) -> io::Result<Page> {
        self.read_page(after_seq, false).await
    }

    async fn read_page(self: &Arc<Self>, after_seq: u64, with_inherited: bool) -> io::Result<Page> {
        let (journal, permit) = (Arc::clone(self), Arc::clone(&self.read_permit).acquire_owned().await);
        tokio::task::spawn_blocking(move || {
            let _permit = permit;
            let inherited = if with_inherited { journal.read_inherited(after_seq)? } else { None };
            inherited.map_or_else(|| lock(&journal.store).read(after_seq), Ok)
        })
        .await?
    }

    /// Like `read`, but with the inherited entries. The last page ends with the still ongoing writable span, whose `seq` is 0.
    pub(crate) async fn read_with_open_span(self: &Arc<Self>, after_seq: u64) -> io::Result<Page> {
        let open = self.open_span();
        let mut page = self.read_page(after_seq, true).await?;
        if let Some(span) = open.filter(|_| page.next.is_none()) {
            let event = Event::Writable(span);
            page.entries.push(Entry { member: self.member.clone(), seq: 0, at_ms: span.to_ms, summary: event.summary(), event });
        }
        Ok(page)
    }
}
