//! Connections that are kept between calls.

use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard};

use super::{CONNECT_TIMEOUT, Call, Session, SqlError, Target};
use crate::error::Fault;

/// A connection that was idle for longer is pinged before use.
const IDLE_BEFORE_PING: Duration = Duration::from_millis(200);

/// A connection that is kept between calls; one call at a time.
pub(crate) struct PersistentConnection {
    target: Target,
    slot: Mutex<Option<Session>>,
}

/// Exclusive use of a [`PersistentConnection`].
pub(crate) struct SessionGuard<'a> {
    slot: MutexGuard<'a, Option<Session>>,
}

impl PersistentConnection {
    /// Connects on first use.
    pub(crate) fn new(target: Target) -> Self {
        Self { target, slot: Mutex::new(None) }
    }

    /// Waits for any earlier call, then reuses the connection if it is alive, or opens a new one. Only an idle one is pinged.
    pub(crate) async fn lock(&self, call: &Call) -> Result<SessionGuard<'_>, SqlError> {
        let Ok(mut slot) = tokio::time::timeout_at(call.deadline, self.slot.lock()).await else {
            return Err(call.timed_out("an earlier call still holds the connection"));
        };
        if let Some(mut session) = slot.take().filter(|session| !session.busy) {
            let fresh = session.last_used.elapsed() < IDLE_BEFORE_PING;
            match if fresh { Ok(()) } else { session.run(&call.within(CONNECT_TIMEOUT), "DO 0").await } {
                Ok(()) => *slot = Some(session),
                Err(failed) if failed.error.fault == Fault::Timeout => return Err(failed),
                Err(_) => tracing::debug!(doing = call.action, "the persistent connection was closed, reconnecting"),
            }
        }
        if slot.is_none() {
            *slot = Some(self.target.connect(call).await?);
        }
        Ok(SessionGuard { slot })
    }

    /// Closes the connection unless it is in use.
    pub(crate) fn disconnect(&self) {
        if let Ok(mut slot) = self.slot.try_lock() {
            *slot = None;
        }
    }
}

impl std::ops::Deref for SessionGuard<'_> {
    type Target = Session;

    fn deref(&self) -> &Session {
        self.slot.as_ref().expect("a lease is made with a session and only its end removes it")
    }
}

impl std::ops::DerefMut for SessionGuard<'_> {
    fn deref_mut(&mut self) -> &mut Session {
        self.slot.as_mut().expect("a lease is made with a session and only its end removes it")
    }
}

impl Drop for SessionGuard<'_> {
    fn drop(&mut self) {
        if self.is_broken() {
            *self.slot = None;
        }
    }
}
