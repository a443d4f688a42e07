//! A socket on a [lane](crate::lane). It wakes nobody: the lane polls its session whenever the kernel tells of a change.

use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::task::{Context, Poll};

use mio::event::Event;
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Reads of one turn: a dump holds the other sessions of its lane up for no longer than these take.
const TURN: u8 = 8;

/// The kernel tells of each change once, so it remembers what is left to read.
pub(crate) struct Polled {
    socket: TcpStream,
    may_have_bytes: bool,
    /// An end or an error waits behind the last byte.
    has_end: bool,
    /// Asked for in this turn.
    reads: u8,
}

// === impl Polled ===

impl Polled {
    /// Takes it from its runtime.
    pub(crate) fn new(stream: tokio::net::TcpStream) -> io::Result<Self> {
        Ok(Self { socket: TcpStream::from_std(stream.into_std()?), may_have_bytes: false, has_end: false, reads: 0 })
    }

    /// What has come before is told at once.
    pub(crate) fn watch(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        registry.register(&mut self.socket, token, Interest::READABLE | Interest::WRITABLE)
    }

    /// An event that is not true costs reads that find nothing.
    pub(crate) fn hear(&mut self, event: &Event) {
        self.has_end |= event.is_read_closed() || event.is_error();
        self.may_have_bytes |= event.is_readable() || self.has_end;
    }

    /// The next read asks the kernel, even if no event has announced data yet.
    pub(crate) fn expect_bytes(&mut self) {
        self.may_have_bytes = true;
    }

    /// Whether it needs another turn, of which no event will tell.
    pub(crate) fn end_turn(&mut self) -> bool {
        std::mem::take(&mut self.reads) > TURN
    }
}

impl AsFd for Polled {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl AsyncRead for Polled {
    fn poll_read(mut self: Pin<&mut Self>, _: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.reads += u8::from(self.may_have_bytes);
        if !self.may_have_bytes || self.reads > TURN {
            return Poll::Pending;
        }
        let read = at_once(self.socket.read(buffer.initialize_unfilled())).map_ok(|bytes| buffer.advance(bytes));
        // Less than there was room for is all there was: no second call to learn that.
        self.may_have_bytes = read.is_ready() && (buffer.remaining() == 0 || self.has_end);
        read
    }
}

impl AsyncWrite for Polled {
    fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        at_once(self.socket.write(bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(match self.socket.shutdown(Shutdown::Write) {
            // The peer has gone altogether: the other way finds out how.
            Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(()),
            told => told,
        })
    }
}

fn at_once(result: io::Result<usize>) -> Poll<io::Result<usize>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Poll::Pending,
        result => Poll::Ready(result),
    }
}
