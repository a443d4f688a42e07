//! A relay thread with its own poll loop. Its sessions share one timer and wait only for their two sockets: a task and the
//! runtime's bookkeeping would be four fifths of their memory.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use mio::{Events, Poll, Token, Waker};
use regent_net::user_timeout::REVIEW_INTERVAL;
use slab::Slab;
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::polled::Polled;
use crate::session::{Session, Turn};

/// The sockets of session `n` are `2 n` and `2 n + 1`.
const BELL: Token = Token(usize::MAX);
/// Taken from the kernel at once.
const EVENTS: usize = 256;

/// The way to the thread.
#[derive(Debug)]
pub(crate) struct Lane {
    /// Bounded by the router's places, of which each session has one.
    arrivals: mpsc::Sender<Session<Polled>>,
    bell: Arc<Bell>,
}

/// The thread keeps it, too: a bell that is closed has never rung.
#[derive(Debug)]
struct Bell {
    waker: Waker,
    has_cuts: AtomicBool,
}

struct Carrier {
    poll: Poll,
    arrivals: mpsc::Receiver<Session<Polled>>,
    bell: Arc<Bell>,
    sessions: Slab<Session<Polled>>,
    /// Those whose turn ended before their bytes did.
    unfinished: BTreeSet<usize>,
    next_review: Instant,
}

// === impl Lane ===

impl Lane {
    /// It ends upon the first [`Lane::cut`] after `stop`, and keeps `runs` until all its sessions are reset.
    pub(crate) fn start(number: usize, stop: CancellationToken, runs: TaskTrackerToken) -> io::Result<Self> {
        let poll = Poll::new()?;
        let (sender, arrivals) = mpsc::channel();
        let bell = Arc::new(Bell { waker: Waker::new(poll.registry(), BELL)?, has_cuts: AtomicBool::new(false) });
        let lane = Self { arrivals: sender, bell: Arc::clone(&bell) };
        let carrier =
            Carrier { poll, arrivals, bell, sessions: Slab::new(), unfinished: BTreeSet::new(), next_review: Instant::now() };
        std::thread::Builder::new().name(format!("router-{number}")).spawn(move || {
            if let Err(error) = carrier.run(&stop) {
                tracing::error!(%error, "a router thread has exited: restart the agent");
            }
            drop(runs);
        })?;
        Ok(lane)
    }

    /// A lane that has ended resets it.
    pub(crate) fn carry(&self, session: Session<Polled>) {
        if self.arrivals.send(session).is_ok() {
            self.ring();
        }
    }

    /// Sessions that are cancelled by now get no further turn.
    pub(crate) fn cut(&self) {
        self.bell.has_cuts.store(true, Ordering::SeqCst);
        self.ring();
    }

    fn ring(&self) {
        if let Err(error) = self.bell.waker.wake() {
            tracing::error!(%error, "a thread of the router cannot be woken");
        }
    }
}

// === impl Carrier ===

impl Carrier {
    fn run(mut self, stop: &CancellationToken) -> io::Result<()> {
        let mut events = Events::with_capacity(EVENTS);
        loop {
            let until_review = self.review_timeouts();
            match self.poll.poll(&mut events, if self.unfinished.is_empty() { until_review } else { Some(Duration::ZERO) }) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                polled => polled?,
            }
            let unfinished = std::mem::take(&mut self.unfinished);
            for event in &events {
                match event.token() {
                    BELL if stop.is_cancelled() => return Ok(()),
                    BELL => self.answer_bell(),
                    Token(socket) => {
                        let Some(session) = self.sessions.get_mut(socket / 2) else { continue };
                        session.sockets()[socket % 2].hear(event);
                        self.turn(socket / 2);
                    }
                }
            }
            unfinished.into_iter().for_each(|number| self.turn(number));
        }
    }

    /// Reviews the sessions' TCP timeouts if that is due. Returns the time until the next review, if there are sessions.
    fn review_timeouts(&mut self) -> Option<Duration> {
        let now = Instant::now();
        if now >= self.next_review {
            self.sessions.iter_mut().for_each(|(_, session)| session.review_timeouts());
            self.next_review = now + REVIEW_INTERVAL;
        }
        (!self.sessions.is_empty()).then(|| self.next_review - now)
    }

    fn answer_bell(&mut self) {
        self.drop_the_cut();
        for mut session in self.arrivals.try_iter() {
            if !session.goes_on() {
                continue;
            }
            let first = 2 * self.sessions.vacant_key();
            let watch = |(token, socket): (usize, &mut Polled)| socket.watch(self.poll.registry(), Token(token));
            let watched = (first..).zip(session.sockets()).try_for_each(watch);
            match watched {
                // It may bring bytes along.
                Ok(()) => _ = self.unfinished.insert(self.sessions.insert(session)),
                Err(error) => tracing::warn!(%error, "connection lost: cannot poll its socket"),
            }
        }
    }

    fn turn(&mut self, number: usize) {
        self.drop_the_cut();
        match self.sessions.get_mut(number).map(Session::turn) {
            Some(Turn::Over) => _ = self.sessions.remove(number),
            Some(Turn::Unfinished) => _ = self.unfinished.insert(number),
            Some(Turn::Waits) | None => {}
        }
    }

    fn drop_the_cut(&mut self) {
        if self.bell.has_cuts.swap(false, Ordering::SeqCst) {
            self.sessions.retain(|_, session| session.goes_on());
        }
    }
}
