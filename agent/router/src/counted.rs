//! One side of a session: counts the bytes written to it and tracks the client's login progress.

use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use prometheus::IntCounter;
use regent_net::socket::acknowledge_at_once;
use regent_net::user_timeout::UserTimeout;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::origins::Beginning;
use crate::pending_login::PendingLogin;

/// So many packets to a client may belong to its login.
const LOGIN: u8 = 16;

/// A stream that is written to.
pub(crate) struct Counted<S> {
    pub(crate) stream: S,
    written: IntCounter,
    /// After so many more packets the client is done with its login.
    login: u8,
    /// Until it has said who it is. What comes from it goes to the server.
    stranger: Option<Arc<PendingLogin>>,
    /// While it may be a header that the server would believe.
    beginning: Option<Beginning>,
    timeout: UserTimeout,
}

// === impl Counted ===

impl<S: AsFd> Counted<S> {
    pub(crate) fn to_client(stream: S, written: &IntCounter, stranger: &Arc<PendingLogin>) -> Self {
        Self {
            stream,
            written: written.clone(),
            login: LOGIN,
            stranger: Some(Arc::clone(stranger)),
            beginning: None,
            timeout: UserTimeout::default(),
        }
    }

    /// With a `beginning` a client that begins with a header of its own is an error: [`io::ErrorKind::InvalidData`].
    pub(crate) fn to_server(stream: S, written: &IntCounter, stranger: &Arc<PendingLogin>, beginning: Option<Beginning>) -> Self {
        Self { login: 0, beginning, ..Self::to_client(stream, written, stranger) }
    }

    /// The same side, by another kind of stream.
    pub(crate) fn try_map<T>(self, change: impl FnOnce(S) -> io::Result<T>) -> io::Result<Counted<T>> {
        let Self { stream, written, login, stranger, beginning, timeout } = self;
        Ok(Counted { stream: change(stream)?, written, login, stranger, beginning, timeout })
    }

    pub(crate) fn review_timeout(&mut self) {
        self.timeout.review(&self.stream);
    }

    fn count(&mut self, bytes: usize) {
        self.timeout.after_write();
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

impl<S: AsyncRead + Unpin> AsyncRead for Counted<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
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
        }
        poll
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, timeout, .. } = &mut *self;
        timeout.before_shutdown(&*stream);
        Pin::new(stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use rustix::net::sockopt::{set_socket_send_buffer_size, tcp_user_timeout};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpSocket, TcpStream};

    use super::*;
    use crate::Speaks;

    /// More than the client's receive window holds, and less than the router's send buffer.
    const LONG_REPLY: usize = 64 << 10;

    async fn connect() -> io::Result<(TcpStream, Counted<TcpStream>)> {
        let (listener, client) = (TcpListener::bind("127.0.0.1:0").await?, TcpSocket::new_v4()?);
        client.set_recv_buffer_size(8 << 10)?;
        let client = client.connect(listener.local_addr()?).await?;
        let (stream, _) = listener.accept().await?;
        regent_net::socket::prepare(&stream);
        set_socket_send_buffer_size(&stream, 2 * LONG_REPLY)?;
        let written = IntCounter::new("written", "Bytes.").expect("a counter");
        Ok((client, Counted::to_client(stream, &written, &Arc::new(PendingLogin::new(Speaks::Server)))))
    }

    fn can_time_out(side: &mut Counted<TcpStream>) -> bool {
        side.review_timeout();
        tcp_user_timeout(&side.stream).expect("a TCP socket") > 0
    }

    #[tokio::test]
    async fn a_pipelining_client_cannot_time_out_until_it_has_read_its_replies() -> io::Result<()> {
        let (mut client, mut side) = connect().await?;
        side.write_u8(0).await?;
        assert!(can_time_out(&mut side));

        side.write_all(&vec![0; LONG_REPLY]).await?;
        client.write_u8(0).await?;
        side.read_u8().await?;
        assert!(!can_time_out(&mut side));

        client.read_exact(&mut vec![0; 1 + LONG_REPLY]).await?;
        assert!(can_time_out(&mut side));
        Ok(())
    }

    #[tokio::test]
    async fn a_slow_reader_cannot_time_out_after_the_server_has_closed() -> io::Result<()> {
        let (_client, mut side) = connect().await?;
        side.write_all(&vec![0; LONG_REPLY]).await?;
        side.shutdown().await?;
        assert!(!can_time_out(&mut side));
        Ok(())
    }
}
