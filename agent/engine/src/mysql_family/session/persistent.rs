//! Connections that are kept between calls.

use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard};

use super::{Call, HANDSHAKE, Session, SqlError, Target};
use crate::error::Fault;

/// A kept connection that was idle for longer is asked whether it still lives before it is used.
const IDLE_BEFORE_PING: Duration = Duration::from_millis(200);

/// A connection that is kept between calls; one call at a time.
pub(crate) struct PersistentConnection {
    target: Target,
    slot: Mutex<Option<Session>>,
}

/// The right to use a [`PersistentConnection`].
pub(crate) struct Lease<'a> {
    slot: MutexGuard<'a, Option<Session>>,
}

// === impl PersistentConnection ===

impl PersistentConnection {
    /// Connects on first use.
    pub(crate) fn new(target: Target) -> Self {
        Self { target, slot: Mutex::new(None) }
    }

    /// The connection: the kept one if it lives (asked only after a pause), a new one else. Waits for an earlier call.
    pub(crate) async fn lock(&self, call: &Call) -> Result<Lease<'_>, SqlError> {
        let Ok(mut slot) = tokio::time::timeout_at(call.until, self.slot.lock()).await else {
            return Err(call.timed_out("an earlier call still holds the connection"));
        };
        if let Some(mut session) = slot.take().filter(|session| !session.busy) {
            let fresh = session.used.elapsed() < IDLE_BEFORE_PING;
            match if fresh { Ok(()) } else { session.run(&call.within(HANDSHAKE), "DO 0").await } {
                Ok(()) => *slot = Some(session),
                Err(failed) if failed.error.fault == Fault::Timeout => return Err(failed),
                Err(_) => tracing::debug!(doing = call.doing, "the persistent connection was closed, reconnecting"),
            }
        }
        if slot.is_none() {
            *slot = Some(self.target.connect(call).await?);
        }
        Ok(Lease { slot })
    }

    /// Ends the connection if nobody uses it.
    pub(crate) fn disconnect(&self) {
        if let Ok(mut slot) = self.slot.try_lock() {
            *slot = None;
        }
    }
}

// === impl Lease ===

impl std::ops::Deref for Lease<'_> {
    type Target = Session;

    fn deref(&self) -> &Session {
        self.slot.as_ref().expect("a lease is made with a session and only its end removes it")
    }
}

impl std::ops::DerefMut for Lease<'_> {
    fn deref_mut(&mut self) -> &mut Session {
        self.slot.as_mut().expect("a lease is made with a session and only its end removes it")
    }
}

impl Drop for Lease<'_> {
    fn drop(&mut self) {
        if self.is_broken() {
            *self.slot = None;
        }
    }
}
