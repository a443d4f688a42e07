//! A socket on a [`crate::worker`] thread. It registers no waker: the thread polls its session on each readiness event.

use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::task::{Context, Poll};

use mio::event::Event;
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Maximum reads each time the worker runs the session (one turn), so that a bulk transfer cannot starve the worker's other
/// sessions.
const READ_BUDGET: u8 = 8;

/// Events are edge-triggered, so the socket remembers whether data may be left to read.
pub(crate) struct PolledSocket {
    socket: TcpStream,
    may_have_bytes: bool,
    /// An EOF or an error follows the last byte.
    is_closed: bool,
    /// Reads attempted in this turn.
    reads: u8,
}

impl PolledSocket {
    /// Detaches the socket from the Tokio runtime.
    pub(crate) fn new(stream: tokio::net::TcpStream) -> io::Result<Self> {
        Ok(Self { socket: TcpStream::from_std(stream.into_std()?), may_have_bytes: false, is_closed: false, reads: 0 })
    }

    /// Registers the socket for readiness events. Data that arrived earlier triggers an event immediately.
    pub(crate) fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        registry.register(&mut self.socket, token, Interest::READABLE | Interest::WRITABLE)
    }

    /// Records a readiness event. A spurious one costs only an empty read.
    pub(crate) fn on_event(&mut self, event: &Event) {
        self.is_closed |= event.is_read_closed() || event.is_error();
        self.may_have_bytes |= event.is_readable() || self.is_closed;
    }

    /// The next read asks the kernel, even if no event has announced data yet.
    pub(crate) fn assume_readable(&mut self) {
        self.may_have_bytes = true;
    }

    /// Resets the read budget. Returns whether it ran out: the socket then needs another turn, which no event will trigger.
    pub(crate) fn end_turn(&mut self) -> bool {
        std::mem::take(&mut self.reads) > READ_BUDGET
    }
}

impl AsFd for PolledSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl AsyncRead for PolledSocket {
    fn poll_read(mut self: Pin<&mut Self>, _: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.reads += u8::from(self.may_have_bytes);
        if !self.may_have_bytes || self.reads > READ_BUDGET {
            return Poll::Pending;
        }
        let read = to_poll(self.socket.read(buffer.initialize_unfilled())).map_ok(|bytes| buffer.advance(bytes));
        // A short read means that the socket is drained, which saves a second system call.
        self.may_have_bytes = read.is_ready() && (buffer.remaining() == 0 || self.is_closed);
        read
    }
}

impl AsyncWrite for PolledSocket {
    fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        to_poll(self.socket.write(bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(match self.socket.shutdown(Shutdown::Write) {
            // The peer is already gone, so succeed. The opposite direction detects whether it was a close or a reset.
            Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(()),
            result => result,
        })
    }
}

fn to_poll(result: io::Result<usize>) -> Poll<io::Result<usize>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Poll::Pending,
        result => Poll::Ready(result),
    }
}
