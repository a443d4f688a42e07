//! Limits on clients that have not started to log in. Each takes one of the server's limited threads or processes.
//!
//! | | sends first | a client that sends nothing |
//! | --- | --- | --- |
//! | PostgreSQL | the client | reaches no server |
//! | MySQL, MariaDB | the server (its greeting) | keeps its login slot for three seconds, or longer if no client is queued |
//!
//! A login has started once the client has sent more bytes than a TLS request has, whatever their content. A client therefore
//! cannot escape these limits by sending a few bytes.

use std::future::{pending, poll_fn};
use std::io;
use std::os::fd::AsFd as _;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use regent_connlimit::LoginSlot;
use rustix::io::{Errno, ioctl_fionread};
use rustix::net::{RecvFlags, recv};
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// Pending logins per port. Kept low: each may use one of a server's 100 to 150 connections, and every member has a router.
pub(crate) const LOGIN_SLOTS: usize = 32;
/// How long a client may take to answer the greeting: one round trip, or more if it has just opened many connections.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// A healthy server sends its greeting within this time.
const GREETING_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the router waits for a client's first message. Matches PostgreSQL's own login timeout.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
/// The first bytes of PostgreSQL's `CancelRequest`.
const CANCEL_REQUEST: [u8; 8] = [0, 0, 0, 16, 4, 0xD2, 0x16, 0x2E];
/// Upper bound for both a PostgreSQL startup message and a TLS record.
const MESSAGE_MAX: usize = 16_645;

/// Which side sends the first message on a new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstSender {
    /// MySQL, MariaDB and unknown protocols.
    Server,
    /// PostgreSQL.
    Client,
}

/// The login progress of a client that is connected to a server.
#[derive(Debug)]
pub(crate) struct PendingLogin {
    /// The size of a TLS request. A client that has sent more has started to log in.
    tls_request_len: usize,
    bytes_sent: AtomicUsize,
    greeted: Notify,
    has_started: AtomicBool,
}

impl PendingLogin {
    pub(crate) fn new(first_sender: FirstSender) -> Self {
        let tls_request_len = match first_sender {
            FirstSender::Server => 36,
            FirstSender::Client => 8,
        };
        Self { tls_request_len, bytes_sent: AtomicUsize::new(0), greeted: Notify::new(), has_started: AtomicBool::new(false) }
    }

    /// Records that the server has sent its first bytes to the client.
    pub(crate) fn record_greeting(&self) {
        self.greeted.notify_one();
    }

    /// Counts bytes from the client. Returns whether it has started to log in.
    pub(crate) fn record_sent(&self, bytes: usize) -> bool {
        let has_started = self.bytes_sent.fetch_add(bytes, Ordering::Relaxed) + bytes > self.tls_request_len;
        if has_started {
            self.has_started.store(true, Ordering::Relaxed);
        }
        has_started
    }

    /// Ready once the login has started. It registers no waker: poll it in the same task, after the future that calls
    /// [`PendingLogin::record_sent`].
    pub(crate) async fn started(&self) {
        poll_fn(|_| if self.has_started.load(Ordering::Relaxed) { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    /// Returns when the client has not replied to the greeting in time, and another client has taken its login slot.
    pub(crate) async fn evicted(&self, slot: Option<&LoginSlot>) {
        let Some(slot) = slot else { return pending().await };
        if timeout(GREETING_TIMEOUT, self.greeted.notified()).await.is_ok() {
            sleep(REPLY_TIMEOUT).await;
            return slot.yield_to_waiter().await;
        }
        // The server is slow, not the client. Free the slot for clients that may get a faster server, and reacquire it after the
        // greeting.
        slot.release();
        self.greeted.notified().await;
        sleep(REPLY_TIMEOUT).await;
        let slot = slot.requeue();
        if slot.is_granted() {
            slot.yield_to_waiter().await;
        }
    }
}

/// The result of waiting for a client's first message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FirstMessage {
    /// The client starts a session.
    Session,
    /// A cancel request for another session. The client may disconnect before it is forwarded.
    Cancel,
    Disconnected,
    /// No complete message arrived within PostgreSQL's own login timeout.
    TimedOut,
}

/// Waits until the client's first message is complete, or never will be. The message stays in the socket: call
/// [`crate::hold::reregister`] before reading.
pub(crate) async fn await_first_message(client: &TcpStream) -> FirstMessage {
    match timeout(STARTUP_TIMEOUT, first_message(client)).await {
        Ok(result) => result.unwrap_or(FirstMessage::Disconnected),
        Err(_) => FirstMessage::TimedOut,
    }
}

async fn first_message(client: &TcpStream) -> io::Result<FirstMessage> {
    loop {
        let ready = client.ready(Interest::READABLE).await?;
        // If the message is incomplete, the next wait ends on new data or on a disconnect.
        match client.try_io(Interest::READABLE, || peek_message(client)) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            result => return result,
        }
        if ready.is_read_closed() || ready.is_error() {
            return Ok(FirstMessage::Disconnected);
        }
    }
}

fn peek_message(client: &TcpStream) -> io::Result<FirstMessage> {
    let mut head = [0; 8];
    let (peeked, _) = recv(client.as_fd(), &mut head[..], RecvFlags::PEEK)?;
    let is_complete = peeked >= 5 && ioctl_fionread(client.as_fd())? >= message_len(head) as u64;
    match is_complete {
        true if head == CANCEL_REQUEST => Ok(FirstMessage::Cancel),
        true => Ok(FirstMessage::Session),
        false => Err(Errno::WOULDBLOCK.into()),
    }
}

/// The size in bytes of a first message that starts with `head`. An invalid message is left for the server to reject.
pub(crate) fn message_len(head: [u8; 8]) -> usize {
    let length = match head {
        // Direct TLS, without an `SSLRequest`.
        [0x16, _, _, high, low, ..] => 5 + usize::from(u16::from_be_bytes([high, low])),
        [a, b, c, d, ..] => usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX),
    };
    if (8..=MESSAGE_MAX).contains(&length) { length } else { 5 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_message_length_is_read_from_its_header() {
        assert_eq!(message_len([0, 0, 0, 8, 4, 210, 22, 47]), 8, "an SSLRequest");
        assert_eq!(message_len([0, 0, 0, 84, 0, 3, 0, 0]), 84, "a StartupMessage");
        assert_eq!(message_len([0x16, 3, 1, 2, 0, 1, 0, 1]), 517, "a direct TLS handshake");
        assert_eq!(message_len(*b"GET / HT"), 5, "an unknown protocol");
    }

    #[test]
    fn first_message_length_is_bounded_for_any_input() {
        for first in 0..=u8::MAX {
            for rest in [0, 1, 0x40, 0x41, u8::MAX] {
                let length = message_len([first, rest, rest, rest, rest, rest, rest, rest]);
                assert!((5..=MESSAGE_MAX).contains(&length), "{first} {rest}: {length}");
            }
        }
    }

    #[test]
    fn tls_request_alone_does_not_start_a_login() {
        for (first_sender, tls_request_len) in [(FirstSender::Server, 36), (FirstSender::Client, 8)] {
            let login = PendingLogin::new(first_sender);
            assert!(!login.record_sent(tls_request_len - 1) && !login.record_sent(1) && login.record_sent(1));
        }
    }
}
