//! Suspends `TCP_USER_TIMEOUT` while a peer reads slowly.
//!
//! The timeout ensures that a client whose machine has died soon loses its session and its locks. But the kernel also applies it
//! to a live client whose receive window stays closed, such as one that writes a dump into a slow pipe. The router and the proxy
//! therefore check for unsent data well before the timeout expires, and suspend the timeout while there is any.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::SockRef;

use crate::socket::suspend_user_timeout;

/// How often [`UserTimeout::review`] must be called.
pub const REVIEW_INTERVAL: Duration = Duration::from_secs(5);

/// The state of the timeout on one socket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UserTimeout {
    /// The timeout is active, and nothing was written since the last review (check for unsent data).
    #[default]
    Idle,
    /// The timeout is active, and the socket may hold unsent data.
    Written,
    /// The timeout is off, because the last review found unsent data.
    Suspended,
    /// The timeout no longer changes: a shut-down socket always polls as writable, which hides unsent data.
    Final,
}

impl UserTimeout {
    /// Call it after each write.
    pub fn after_write(&mut self) {
        if *self == Self::Idle {
            *self = Self::Written;
        }
    }

    /// Calls [`Self::review`] for the last time. Call it before the socket is shut down.
    pub fn before_shutdown(&mut self, socket: impl AsFd) {
        self.review(socket);
        *self = Self::Final;
    }

    /// Whether a review could change anything.
    #[must_use]
    pub fn needs_review(self) -> bool {
        matches!(self, Self::Written | Self::Suspended)
    }

    /// Suspends the timeout if `socket` has unsent data, and restores it otherwise.
    pub fn review(&mut self, socket: impl AsFd) {
        if !self.needs_review() {
            return;
        }
        // If the kernel cannot tell, keeping a dead session longer is better than dropping a live one.
        let suspend = has_unsent_data(&socket).unwrap_or(true);
        if suspend != (*self == Self::Suspended) {
            suspend_user_timeout(&socket, suspend);
        }
        *self = if suspend { Self::Suspended } else { Self::Idle };
    }
}

/// With `TCP_NOTSENT_LOWAT` at 1, a socket is writable only if it has sent everything. `SIOCOUTQNSD` would need unsafe code.
fn has_unsent_data(socket: &impl AsFd) -> io::Result<bool> {
    SockRef::from(socket).set_tcp_notsent_lowat(1)?;
    let ready = poll(&mut [PollFd::new(socket, PollFlags::OUT)], Some(&Timespec::default()));
    // Zero selects the system's default.
    SockRef::from(socket).set_tcp_notsent_lowat(0)?;
    Ok(ready? == 0)
}
