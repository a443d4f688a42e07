//! Copies between two streams, and buffers only the bytes that the receiver has not accepted yet. Thousands of sessions are idle
//! most of the time, and the agent has little memory.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Maximum bytes per read.
const CHUNK_SIZE: usize = 16 * 1024;

thread_local! {
    /// Shared by the thread's sessions. Each uses it only within one poll.
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; CHUNK_SIZE]);
}

#[derive(Default)]
struct Direction {
    /// Bytes that were read, but not yet accepted by the receiver.
    pending: Vec<u8>,
    /// How many bytes of `pending` have been written.
    written: usize,
    /// The sender has closed its side.
    is_eof: bool,
    /// The EOF has been forwarded to the receiver.
    is_done: bool,
}

/// Copies in both directions and forwards each EOF, until both directions have ended or either stream fails.
pub(crate) struct Relay<S> {
    pub(crate) client: S,
    pub(crate) server: S,
    to_server: Direction,
    to_client: Direction,
}

impl<S> Relay<S> {
    pub(crate) fn new(client: S, server: S) -> Self {
        Self { client, server, to_server: Direction::default(), to_client: Direction::default() }
    }

    /// Converts both streams to another type, keeping the buffered bytes.
    pub(crate) fn try_map<T>(self, convert: impl Fn(S) -> io::Result<T>) -> io::Result<Relay<T>> {
        Ok(Relay {
            client: convert(self.client)?,
            server: convert(self.server)?,
            to_server: self.to_server,
            to_client: self.to_client,
        })
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Relay<S> {
    /// Copies from the server to the client only.
    pub(crate) fn poll_to_client(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.to_client.poll(context, &mut self.server, &mut self.client)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Future for Relay<S> {
    type Output = io::Result<()>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { client, server, to_server, to_client } = self.get_mut();
        let to_server = to_server.poll(context, client, server)?;
        let to_client = to_client.poll(context, server, client)?;
        if to_server.is_ready() && to_client.is_ready() { Poll::Ready(Ok(())) } else { Poll::Pending }
    }
}

impl Direction {
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
    ) -> Poll<io::Result<()>> {
        while !self.is_done {
            while self.written < self.pending.len() {
                match ready!(Pin::new(&mut *to).poll_write(context, &self.pending[self.written..]))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    count => self.written += count,
                }
            }
            (self.pending, self.written) = (Vec::new(), 0);
            if self.is_eof {
                ready!(Pin::new(&mut *to).poll_shutdown(context))?;
                self.is_done = true;
            } else {
                ready!(BUFFER.with_borrow_mut(|buffer| self.copy_chunk(context, from, to, buffer)))?;
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Reads once, writes what the receiver accepts without blocking, and buffers the rest.
    fn copy_chunk(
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
            self.is_eof = true;
            return Poll::Ready(Ok(()));
        }
        let written = match Pin::new(to).poll_write(context, bytes) {
            Poll::Ready(written) => written?,
            Poll::Pending => 0,
        };
        self.pending = bytes[written..].to_vec();
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    /// The pipes are smaller than the payload, so each side has to wait for the other.
    #[tokio::test]
    async fn relay_forwards_all_bytes_in_order_and_eof_in_both_directions() {
        let ((mut client, client_side), (server_side, mut server)) = (duplex(1000), duplex(700));
        let relayed = tokio::spawn(Relay::new(client_side, server_side));
        let sent: Vec<u8> = (0..300_000_u32).map(|number| (number % 251) as u8).collect();
        let expected = sent.clone();
        let serve = async {
            let mut received = Vec::new();
            server.read_to_end(&mut received).await.expect("read until the client's EOF");
            server.write_all(&received[..50_000]).await.expect("reply after the EOF");
            server.shutdown().await.expect("end");
            received
        };
        let request = async {
            client.write_all(&sent).await.expect("send");
            client.shutdown().await.expect("end");
            let mut reply = Vec::new();
            client.read_to_end(&mut reply).await.expect("read the answer");
            reply
        };
        let (received, reply) = tokio::join!(serve, request);
        assert!(received == expected && reply == expected[..50_000]);
        relayed.await.expect("the task").expect("the relay closes cleanly");
    }
}
