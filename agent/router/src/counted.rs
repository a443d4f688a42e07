//! A side of a session: counts what is written to it, and tells what that says of the client.

use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use prometheus::IntCounter;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::origins::Beginning;
use crate::socket::{acknowledge_at_once, be_patient};
use crate::stranger::Stranger;
use crate::unread::Unread;

/// So many packets to a client may belong to its login.
const LOGIN: u8 = 16;

/// A stream that is written to.
pub(crate) struct Counted<S> {
    pub(crate) stream: S,
    written: IntCounter,
    /// After so many more packets the client is done with its login.
    login: u8,
    /// Until it has said who it is. What comes from it goes to the server.
    stranger: Option<Arc<Stranger>>,
    /// While it may be a header that the server would believe.
    beginning: Option<Beginning>,
    unread: Unread,
}

// === impl Counted ===

impl<S: AsFd> Counted<S> {
    pub(crate) fn to_client(stream: S, written: &IntCounter, stranger: &Arc<Stranger>) -> Self {
        Self {
            stream,
            written: written.clone(),
            login: LOGIN,
            stranger: Some(Arc::clone(stranger)),
            beginning: None,
            unread: Unread::default(),
        }
    }

    /// With a `beginning` a client that begins with a header of its own is an error: [`io::ErrorKind::InvalidData`].
    pub(crate) fn to_server(stream: S, written: &IntCounter, stranger: &Arc<Stranger>, beginning: Option<Beginning>) -> Self {
        Self { login: 0, beginning, ..Self::to_client(stream, written, stranger) }
    }

    /// The same side, by another kind of stream.
    pub(crate) fn try_map<T>(self, change: impl FnOnce(S) -> io::Result<T>) -> io::Result<Counted<T>> {
        let Self { stream, written, login, stranger, beginning, unread } = self;
        Ok(Counted { stream: change(stream)?, written, login, stranger, beginning, unread })
    }

    fn note(&mut self, change: impl FnOnce(Unread) -> Unread) {
        let was_much = self.unread.may_be_much();
        self.unread = change(self.unread);
        if self.unread.may_be_much() != was_much {
            be_patient(&self.stream, !was_much);
        }
    }

    fn count(&mut self, bytes: usize) {
        self.note(|unread| unread.written(bytes));
        self.written.inc_by(bytes as u64);
        if self.login > 0 {
            self.login -= 1;
            acknowledge_at_once(&self.stream);
            if let Some(stranger) = self.stranger.take() {
                stranger.was_greeted();
            }
        } else if self.stranger.as_ref().is_some_and(|stranger| stranger.has_said(bytes)) {
            self.stranger = None;
        }
    }
}

impl<S: AsyncRead + AsFd + Unpin> AsyncRead for Counted<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer).map_ok(|()| self.note(Unread::answered))
    }
}

impl<S: AsyncWrite + AsFd + Unpin> AsyncWrite for Counted<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.beginning.as_ref().is_some_and(|beginning| beginning.is_header(bytes)) {
            return Poll::Ready(Err(io::ErrorKind::InvalidData.into()));
        }
        let poll = Pin::new(&mut self.stream).poll_write(context, bytes);
        if let Poll::Ready(Ok(count)) = poll {
            if self.beginning.as_mut().is_some_and(|beginning| beginning.is_over(&bytes[..count])) {
                self.beginning = None;
            }
            self.count(count);
        } else if poll.is_pending() {
            self.note(Unread::full);
        }
        poll
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use rustix::net::sockopt::tcp_user_timeout;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::Speaks;

    #[tokio::test]
    async fn a_peer_of_short_exchanges_is_given_up_soon_and_one_with_much_to_read_is_not() -> io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let mut client = TcpStream::connect(listener.local_addr()?).await?;
        let (stream, _) = listener.accept().await?;
        crate::socket::prepare(&stream);
        let written = IntCounter::new("written", "Bytes.").expect("a counter");
        let mut side = Counted::to_client(stream, &written, &Arc::new(Stranger::new(Speaks::Server)));
        for (rows, is_limited) in [(10, true), (10, true), (20, false), (1, true)] {
            client.write_u8(0).await?;
            side.read_u8().await?;
            for _ in 0..rows {
                side.write_all(&[0; 1000]).await?;
                client.read_exact(&mut [0; 1000]).await?;
            }
            assert_eq!(tcp_user_timeout(&side.stream)? > 0, is_limited, "{rows} rows");
        }
        Ok(())
    }
}
