//! A test client that inserts rows through the routers, and records the outcome of each write.

use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::Load;
use super::session::Session;
use super::targets::Targets;
use crate::record::{Attempt, Outcome, Server, WriteLog};

/// Maximum number of stuck statements per writer. A statement is stuck if it has no reply within `Load::detach_after`, and then
/// continues in a background task.
const MAX_STUCK: usize = 16;

pub(super) struct Writer {
    number: u32,
    targets: Arc<Targets>,
    write_log: Arc<WriteLog>,
    load: Load,
    stop: CancellationToken,
    /// Which member's router to try next.
    router_index: usize,
    connection: Option<(Session, Server)>,
    stuck_statements: JoinSet<()>,
    stuck_slots: Arc<Semaphore>,
}

impl Writer {
    pub(super) fn new(number: u32, targets: Arc<Targets>, write_log: Arc<WriteLog>, load: Load, stop: CancellationToken) -> Self {
        let router_index = usize::try_from(number).unwrap_or(0) % targets.members.len().max(1);
        let stuck_slots = Arc::new(Semaphore::new(MAX_STUCK));
        Self {
            number,
            targets,
            write_log,
            load,
            stop,
            router_index,
            connection: None,
            stuck_statements: JoinSet::new(),
            stuck_slots,
        }
    }

    /// Writes until cancelled, then waits for the stuck statements, each of which has a deadline.
    pub(super) async fn run(mut self) {
        // An interval of zero means no pause between writes. Still pause 1 ms after a failure, so that refused connections cause
        // no busy loop.
        let pause = self.load.write_interval.max(std::time::Duration::from_millis(1));
        let mut tick = interval(pause);
        tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
        while !self.stop.is_cancelled() {
            if !self.load.write_interval.is_zero() {
                tick.tick().await;
            }
            if !self.write().await && self.load.write_interval.is_zero() {
                sleep(pause).await;
            }
            while self.stuck_statements.try_join_next().is_some() {}
        }
        while self.stuck_statements.join_next().await.is_some() {}
    }

    /// Sends one write. Returns whether it was acknowledged.
    async fn write(&mut self) -> bool {
        let (id, sent_ns) = (self.write_log.next_id(), self.write_log.now_ns());
        let attempt = Attempt { id, writer: self.number, sent_ns, ended_ns: sent_ns, outcome: Outcome::Failed, server: None };
        let Some((session, server)) = self.take_connection().await else {
            self.write_log.add(&Attempt { ended_ns: self.write_log.now_ns(), ..attempt });
            return false;
        };
        // Reset the send time, because connecting may have taken a while.
        let attempt = Attempt { sent_ns: self.write_log.now_ns(), server: Some(server), ..attempt };
        let deadline = Instant::now() + self.load.statement_timeout;
        let mut statement = Box::pin(insert(session, Arc::clone(&self.write_log), attempt, deadline));
        match timeout(self.load.detach_after, &mut statement).await {
            Ok((Some(session), acked)) => {
                self.connection = Some((session, server));
                acked
            }
            Ok((None, _)) => {
                self.router_index += 1;
                false
            }
            Err(_) => {
                self.router_index += 1;
                let slot = Arc::clone(&self.stuck_slots).acquire_owned().await;
                self.stuck_statements.spawn(async move {
                    statement.await;
                    drop(slot);
                });
                false
            }
        }
    }

    async fn take_connection(&mut self) -> Option<(Session, Server)> {
        if let Some(connection) = self.connection.take() {
            return Some(connection);
        }
        let address = self.targets.members.get(self.router_index % self.targets.members.len().max(1))?.router;
        let connect = async {
            let mut session = Session::open(&self.targets, address, self.load.connect_timeout).await?;
            let server = session.identify(&self.targets, address, self.load.connect_timeout).await?;
            Ok::<_, super::SessionError>((session, server))
        };
        match timeout(self.load.connect_timeout, connect).await {
            Ok(Ok(connection)) => Some(connection),
            Ok(Err(error)) => {
                tracing::debug!(writer = self.number, %address, %error, "connection failed");
                self.router_index += 1;
                None
            }
            Err(_) => {
                self.router_index += 1;
                None
            }
        }
    }
}

/// Sends the write and records its outcome. Returns the session if it is reusable, and whether the write was acknowledged.
async fn insert(mut session: Session, write_log: Arc<WriteLog>, attempt: Attempt, deadline: Instant) -> (Option<Session>, bool) {
    let result = timeout_at(deadline, session.insert(attempt.id, attempt.writer)).await;
    let ended_ns = write_log.now_ns();
    let (outcome, usable) = match result {
        Ok(Ok(outcome)) => (outcome, true),
        Ok(Err((outcome, error))) => {
            tracing::debug!(id = attempt.id, %error, ?outcome, "write failed");
            (outcome, false)
        }
        Err(_) => (Outcome::Unknown, false),
    };
    write_log.add(&Attempt { ended_ns, outcome, ..attempt });
    (usable.then_some(session), outcome == Outcome::Acked)
}
