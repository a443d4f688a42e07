//! Copies between two streams, and holds memory only for bytes that the other side does not take yet: thousands of sessions are idle most
//! of the time, and the agent's memory is small.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Bytes read at once.
const CHUNK: usize = 16 * 1024;

thread_local! {
    /// Used within one poll, by whichever session is polled.
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; CHUNK]);
}

/// One direction.
#[derive(Default)]
struct Direction {
    /// Read and not yet taken by the other side.
    left: Vec<u8>,
    /// So many of them are written.
    written: usize,
    /// The sender is done.
    ended: bool,
    /// And the receiver was told.
    over: bool,
}

/// Copies both ways until both have ended, each side hearing of the other's end; or until the first error of either stream.
pub(crate) struct Relay<S> {
    pub(crate) one: S,
    pub(crate) other: S,
    there: Direction,
    back: Direction,
}

// === impl Relay ===

impl<S> Relay<S> {
    pub(crate) fn new(one: S, other: S) -> Self {
        Self { one, other, there: Direction::default(), back: Direction::default() }
    }

    /// Goes on where it is, by another kind of streams.
    pub(crate) fn try_map<T>(self, change: impl Fn(S) -> io::Result<T>) -> io::Result<Relay<T>> {
        Ok(Relay { one: change(self.one)?, other: change(self.other)?, there: self.there, back: self.back })
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Relay<S> {
    /// Copies from `other` to `one` only.
    pub(crate) fn poll_back(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.back.poll(context, &mut self.other, &mut self.one)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Future for Relay<S> {
    type Output = io::Result<()>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { one, other, there, back } = self.get_mut();
        let there = there.poll(context, one, other)?;
        let back = back.poll(context, other, one)?;
        if there.is_ready() && back.is_ready() { Poll::Ready(Ok(())) } else { Poll::Pending }
    }
}

// === impl Direction ===

impl Direction {
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
    ) -> Poll<io::Result<()>> {
        while !self.over {
            while self.written < self.left.len() {
                match ready!(Pin::new(&mut *to).poll_write(context, &self.left[self.written..]))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    more => self.written += more,
                }
            }
            (self.left, self.written) = (Vec::new(), 0);
            if self.ended {
                ready!(Pin::new(&mut *to).poll_shutdown(context))?;
                self.over = true;
            } else {
                ready!(BUFFER.with_borrow_mut(|buffer| self.pass(context, from, to, buffer)))?;
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Reads once, and writes what is taken at once.
    fn pass(
        &mut self,
        context: &mut Context<'_>,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
        buffer: &mut [u8],
    ) -> Poll<io::Result<()>> {
        let mut read = ReadBuf::new(buffer);
        ready!(Pin::new(from).poll_read(context, &mut read))?;
        let bytes = read.filled();
        if bytes.is_empty() {
            self.ended = true;
            return Poll::Ready(Ok(()));
        }
        let taken = match Pin::new(to).poll_write(context, bytes) {
            Poll::Ready(taken) => taken?,
            Poll::Pending => 0,
        };
        self.left = bytes[taken..].to_vec();
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    /// The pipes are smaller than what goes through: each side has to wait for the other.
    #[tokio::test]
    async fn all_bytes_arrive_in_order_and_each_side_hears_of_the_others_end() {
        let ((mut client, near), (far, mut server)) = (duplex(1000), duplex(700));
        let relayed = tokio::spawn(Relay::new(near, far));
        let sent: Vec<u8> = (0..300_000_u32).map(|number| (number % 251) as u8).collect();
        let expected = sent.clone();
        let serve = async {
            let mut got = Vec::new();
            server.read_to_end(&mut got).await.expect("read until the client's end");
            server.write_all(&got[..50_000]).await.expect("answer after it");
            server.shutdown().await.expect("end");
            got
        };
        let ask = async {
            client.write_all(&sent).await.expect("send");
            client.shutdown().await.expect("end");
            let mut answer = Vec::new();
            client.read_to_end(&mut answer).await.expect("read the answer");
            answer
        };
        let (got, answer) = tokio::join!(serve, ask);
        assert!(got == expected && answer == expected[..50_000]);
        relayed.await.expect("the task").expect("a clean end");
    }
}
