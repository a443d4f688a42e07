//! A relay thread with its own poll loop. Its sessions share one timer and are not Tokio tasks, because a task and the runtime's
//! bookkeeping would make up four fifths of a session's memory.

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

use crate::polled_socket::PolledSocket;
use crate::session::{Session, Turn};

/// The waker's token. The sockets of session `n` have the tokens `2 n` and `2 n + 1`.
const WAKE_TOKEN: Token = Token(usize::MAX);
/// Maximum number of events per poll.
const EVENTS_MAX: usize = 256;

/// The handle of a relay thread.
#[derive(Debug)]
pub(crate) struct Worker {
    /// Bounded by the router's connection limit, because each session holds a slot.
    incoming: mpsc::Sender<Session<PolledSocket>>,
    notifier: Arc<Notifier>,
}

/// Wakes the relay thread. The thread shares ownership of the notifier, because closing the waker when the [`Worker`] is dropped
/// would discard a pending wake-up.
#[derive(Debug)]
struct Notifier {
    waker: Waker,
    has_cancelled_sessions: AtomicBool,
}

struct EventLoop {
    poll: Poll,
    incoming: mpsc::Receiver<Session<PolledSocket>>,
    notifier: Arc<Notifier>,
    sessions: Slab<Session<PolledSocket>>,
    /// Sessions that used up their read budget and may have more data.
    unfinished: BTreeSet<usize>,
    next_timeout_check: Instant,
}

impl Worker {
    /// Starts a relay thread. The thread exits at the first [`Worker::close_cancelled`] after `stop` is cancelled. It holds
    /// `task` until all its sessions are reset, so that the router's shutdown waits for that.
    pub(crate) fn start(index: usize, stop: CancellationToken, task: TaskTrackerToken) -> io::Result<Self> {
        let poll = Poll::new()?;
        let (sender, incoming) = mpsc::channel();
        let notifier = Arc::new(Notifier {
            waker: Waker::new(poll.registry(), WAKE_TOKEN)?,
            has_cancelled_sessions: AtomicBool::new(false),
        });
        let worker = Self { incoming: sender, notifier: Arc::clone(&notifier) };
        let event_loop = EventLoop {
            poll,
            incoming,
            notifier,
            sessions: Slab::new(),
            unfinished: BTreeSet::new(),
            next_timeout_check: Instant::now(),
        };
        std::thread::Builder::new().name(format!("router-{index}")).spawn(move || {
            if let Err(error) = event_loop.run(&stop) {
                tracing::error!(%error, "a router thread has exited: restart the agent");
            }
            drop(task);
        })?;
        Ok(worker)
    }

    /// Hands a session to the thread. If the thread has exited, the session is reset.
    pub(crate) fn assign(&self, session: Session<PolledSocket>) {
        if self.incoming.send(session).is_ok() {
            self.wake();
        }
    }

    /// Makes the thread drop the sessions cancelled so far, before it relays for them again.
    pub(crate) fn close_cancelled(&self) {
        self.notifier.has_cancelled_sessions.store(true, Ordering::SeqCst);
        self.wake();
    }

    fn wake(&self) {
        if let Err(error) = self.notifier.waker.wake() {
            tracing::error!(%error, "a thread of the router cannot be woken");
        }
    }
}

impl EventLoop {
    fn run(mut self, stop: &CancellationToken) -> io::Result<()> {
        let mut events = Events::with_capacity(EVENTS_MAX);
        loop {
            let until_next_check = self.update_user_timeouts();
            match self.poll.poll(&mut events, if self.unfinished.is_empty() { until_next_check } else { Some(Duration::ZERO) }) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                polled => polled?,
            }
            let unfinished = std::mem::take(&mut self.unfinished);
            for event in &events {
                match event.token() {
                    WAKE_TOKEN if stop.is_cancelled() => return Ok(()),
                    WAKE_TOKEN => self.on_wake(),
                    Token(socket) => {
                        let Some(session) = self.sessions.get_mut(socket / 2) else { continue };
                        session.sockets()[socket % 2].on_event(event);
                        self.run_session(socket / 2);
                    }
                }
            }
            unfinished.into_iter().for_each(|key| self.run_session(key));
        }
    }

    /// Suspends or restores each session's `TCP_USER_TIMEOUT` when due. Returns the time to the next check, if there are sessions.
    fn update_user_timeouts(&mut self) -> Option<Duration> {
        let now = Instant::now();
        if now >= self.next_timeout_check {
            self.sessions.iter_mut().for_each(|(_, session)| session.update_user_timeouts());
            self.next_timeout_check = now + REVIEW_INTERVAL;
        }
        (!self.sessions.is_empty()).then(|| self.next_timeout_check - now)
    }

    fn on_wake(&mut self) {
        self.drop_cancelled();
        for mut session in self.incoming.try_iter() {
            if !session.check_route() {
                continue;
            }
            let first_token = 2 * self.sessions.vacant_key();
            let register = |(token, socket): (usize, &mut PolledSocket)| socket.register(self.poll.registry(), Token(token));
            let registered = (first_token..).zip(session.sockets()).try_for_each(register);
            match registered {
                // Run the session without waiting for an event, because it may already have buffered bytes.
                Ok(()) => _ = self.unfinished.insert(self.sessions.insert(session)),
                Err(error) => tracing::warn!(%error, "connection lost: cannot poll its socket"),
            }
        }
    }

    fn run_session(&mut self, key: usize) {
        self.drop_cancelled();
        match self.sessions.get_mut(key).map(Session::run_turn) {
            Some(Turn::Closed) => _ = self.sessions.remove(key),
            Some(Turn::Unfinished) => _ = self.unfinished.insert(key),
            Some(Turn::Blocked) | None => {}
        }
    }

    fn drop_cancelled(&mut self) {
        if self.notifier.has_cancelled_sessions.swap(false, Ordering::SeqCst) {
            self.sessions.retain(|_, session| session.check_route());
        }
    }
}
