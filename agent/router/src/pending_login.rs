//! Limits on clients that have not started to log in. Each takes one of the server's limited threads or processes.
//!
//! | | who begins | a client that says nothing |
//! | --- | --- | --- |
//! | PostgreSQL | the client | reaches no server |
//! | MySQL, MariaDB | the server, by its greeting | keeps its seat for three seconds, and for longer where nobody waits for it |
//!
//! Only the number of bytes sent matters, not their content. A client that trickles bytes stays below the threshold for a long
//! time.

use std::future::{pending, poll_fn};
use std::io;
use std::os::fd::AsFd as _;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use regent_connlimit::Seat;
use rustix::io::{Errno, ioctl_fionread};
use rustix::net::{RecvFlags, recv};
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// Seats of one port. Each may be a connection of a server that has 100 to 150 of them, and each member has a router.
pub(crate) const SEATS: usize = 32;
/// To answer a greeting takes a client one way there and back, and longer where it has just begun many connections.
const ANSWERS: Duration = Duration::from_secs(3);
/// A server that lives greets within this.
const GREETS: Duration = Duration::from_secs(1);
/// PostgreSQL waits so long for a login.
const SPEAKS: Duration = Duration::from_secs(60);
/// How PostgreSQL's request to cancel a statement begins.
const CANCEL: [u8; 8] = [0, 0, 0, 16, 4, 0xD2, 0x16, 0x2E];
/// PostgreSQL takes no first message that is longer, and TLS no record.
const MESSAGE_MAX: usize = 16_645;

/// Who speaks first on a new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Speaks {
    /// The server: MySQL, MariaDB, and whatever is not known.
    Server,
    /// The client: PostgreSQL.
    Client,
}

/// What a client with a server has said so far.
#[derive(Debug)]
pub(crate) struct PendingLogin {
    /// A client that asks for TLS and says nothing more has sent so many bytes.
    asks: usize,
    said: AtomicUsize,
    greeted: Notify,
    known: AtomicBool,
}

// === impl PendingLogin ===

impl PendingLogin {
    pub(crate) fn new(speaks: Speaks) -> Self {
        let asks = match speaks {
            Speaks::Server => 36,
            Speaks::Client => 8,
        };
        Self { asks, said: AtomicUsize::new(0), greeted: Notify::new(), known: AtomicBool::new(false) }
    }

    /// The server has said something to it.
    pub(crate) fn was_greeted(&self) {
        self.greeted.notify_one();
    }

    /// So much more; whether it is enough.
    pub(crate) fn has_said(&self, bytes: usize) -> bool {
        let enough = self.said.fetch_add(bytes, Ordering::Relaxed) + bytes > self.asks;
        if enough {
            self.known.store(true, Ordering::Relaxed);
        }
        enough
    }

    /// Ready once it has said enough. Nobody is woken by that: poll it after what calls [`PendingLogin::has_said`], in the same task.
    pub(crate) async fn is_known(&self) {
        poll_fn(|_| if self.known.load(Ordering::Relaxed) { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    /// Returns when it has not answered the server, and somebody else has taken its seat.
    pub(crate) async fn overstays(&self, seat: Option<&Seat>) {
        let Some(seat) = seat else { return pending().await };
        if timeout(GREETS, self.greeted.notified()).await.is_ok() {
            sleep(ANSWERS).await;
            return seat.overstay().await;
        }
        // The server is slow, and not the client: others may have a better one. Once it has greeted, there must be a seat again.
        seat.leave();
        self.greeted.notified().await;
        sleep(ANSWERS).await;
        let seat = seat.again();
        if seat.is_taken() {
            seat.overstay().await;
        }
    }
}

/// What a client that speaks first has said.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum First {
    /// It begins a session.
    Session,
    /// It has another session's statement cancelled, and may go before that is done.
    Cancel,
    /// It has gone.
    Gone,
    /// Nothing, for as long as PostgreSQL itself would wait.
    Nothing,
}

/// Returns when the client's first message is there as a whole, or will never be. The message stays in the socket: call
/// [`crate::hold::rewatch`] before reading.
pub(crate) async fn introduces_itself(client: &TcpStream) -> First {
    match timeout(SPEAKS, first_message(client)).await {
        Ok(said) => said.unwrap_or(First::Gone),
        Err(_) => First::Nothing,
    }
}

async fn first_message(client: &TcpStream) -> io::Result<First> {
    loop {
        let ready = client.ready(Interest::READABLE).await?;
        // Where it is not whole yet, the next wait ends with new data or with the close.
        match client.try_io(Interest::READABLE, || whole(client)) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            said => return said,
        }
        if ready.is_read_closed() || ready.is_error() {
            return Ok(First::Gone);
        }
    }
}

fn whole(client: &TcpStream) -> io::Result<First> {
    let mut head = [0; 8];
    let (seen, _) = recv(client.as_fd(), &mut head[..], RecvFlags::PEEK)?;
    let is_there = seen >= 5 && ioctl_fionread(client.as_fd())? >= length(head) as u64;
    match is_there {
        true if head == CANCEL => Ok(First::Cancel),
        true => Ok(First::Session),
        false => Err(Errno::WOULDBLOCK.into()),
    }
}

/// What a first message that begins so takes, bytes. The server says what is wrong with one that is none.
pub(crate) fn length(head: [u8; 8]) -> usize {
    let length = match head {
        // TLS without a question before it.
        [0x16, _, _, high, low, ..] => 5 + usize::from(u16::from_be_bytes([high, low])),
        [a, b, c, d, ..] => usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX),
    };
    if (8..=MESSAGE_MAX).contains(&length) { length } else { 5 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_length_of_a_first_message_is_read_from_its_beginning() {
        assert_eq!(length([0, 0, 0, 8, 4, 210, 22, 47]), 8, "a question for TLS");
        assert_eq!(length([0, 0, 0, 84, 0, 3, 0, 0]), 84, "a login");
        assert_eq!(length([0x16, 3, 1, 2, 0, 1, 0, 1]), 517, "TLS at once");
        assert_eq!(length(*b"GET / HT"), 5, "something else");
    }

    #[test]
    fn whatever_a_client_sends_it_is_not_waited_for_more_than_a_server_reads() {
        for first in 0..=u8::MAX {
            for rest in [0, 1, 0x40, 0x41, u8::MAX] {
                let length = length([first, rest, rest, rest, rest, rest, rest, rest]);
                assert!((5..=MESSAGE_MAX).contains(&length), "{first} {rest}: {length}");
            }
        }
    }

    #[test]
    fn a_question_for_tls_alone_is_no_introduction() {
        for (speaks, asks) in [(Speaks::Server, 36), (Speaks::Client, 8)] {
            let stranger = PendingLogin::new(speaks);
            assert!(!stranger.has_said(asks - 1) && !stranger.has_said(1) && stranger.has_said(1));
        }
    }
}
