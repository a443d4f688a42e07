//! A side of a session: counts what is written to it, and tells what that says of the client.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use prometheus::IntCounter;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::origins::Beginning;
use crate::socket::acknowledge_at_once;
use crate::stranger::Stranger;

/// So many packets to a client may belong to its login.
const LOGIN: u8 = 16;

/// A stream that is written to.
pub(crate) struct Counted {
    pub(crate) stream: TcpStream,
    written: IntCounter,
    /// After so many more packets the client is done with its login.
    login: u8,
    /// Until it has said who it is. What comes from it goes to the server.
    stranger: Option<Arc<Stranger>>,
    /// While it may be a header that the server would believe.
    beginning: Option<Beginning>,
}

// === impl Counted ===

impl Counted {
    pub(crate) fn to_client(stream: TcpStream, written: &IntCounter, stranger: &Arc<Stranger>) -> Self {
        Self { stream, written: written.clone(), login: LOGIN, stranger: Some(Arc::clone(stranger)), beginning: None }
    }

    /// With a `beginning` a client that begins with a header of its own is an error: [`io::ErrorKind::InvalidData`].
    pub(crate) fn to_server(
        stream: TcpStream,
        written: &IntCounter,
        stranger: &Arc<Stranger>,
        beginning: Option<Beginning>,
    ) -> Self {
        Self { stream, written: written.clone(), login: 0, stranger: Some(Arc::clone(stranger)), beginning }
    }

    fn count(&mut self, bytes: usize) {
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

impl AsyncRead for Counted {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Counted {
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
