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

use crate::pending_login::PendingLogin;
use crate::proxy_protocol::HeaderDetector;

/// The first writes to a client, up to this many, count as its login. The router sets `TCP_QUICKACK` again after each, because
/// the kernel clears the option and a delayed ACK would slow the login.
const LOGIN_PACKETS: u8 = 16;

pub(crate) struct CountingStream<S> {
    pub(crate) stream: S,
    bytes_written: IntCounter,
    /// Remaining packets to the client that count as part of its login. Always 0 on the server side.
    login_packets: u8,
    /// Set until the server has greeted the client (client side), or the client has started to log in (server side).
    login: Option<Arc<PendingLogin>>,
    /// Set while the client's first bytes could still be a PROXY header, which the server would trust.
    detector: Option<HeaderDetector>,
    timeout: UserTimeout,
}

impl<S: AsFd> CountingStream<S> {
    pub(crate) fn to_client(stream: S, written: &IntCounter, login: &Arc<PendingLogin>) -> Self {
        Self {
            stream,
            bytes_written: written.clone(),
            login_packets: LOGIN_PACKETS,
            login: Some(Arc::clone(login)),
            detector: None,
            timeout: UserTimeout::default(),
        }
    }

    /// With a `detector`, writing a client's own PROXY header fails with [`io::ErrorKind::InvalidData`].
    pub(crate) fn to_server(
        stream: S,
        written: &IntCounter,
        login: &Arc<PendingLogin>,
        detector: Option<HeaderDetector>,
    ) -> Self {
        Self { login_packets: 0, detector, ..Self::to_client(stream, written, login) }
    }

    /// Converts the stream to another type, keeping all other state.
    pub(crate) fn try_map<T>(self, convert: impl FnOnce(S) -> io::Result<T>) -> io::Result<CountingStream<T>> {
        let Self { stream, bytes_written, login_packets, login, detector, timeout } = self;
        Ok(CountingStream { stream: convert(stream)?, bytes_written, login_packets, login, detector, timeout })
    }

    pub(crate) fn update_user_timeout(&mut self) {
        self.timeout.review(&self.stream);
    }

    fn record_write(&mut self, bytes: usize) {
        self.timeout.after_write();
        self.bytes_written.inc_by(bytes as u64);
        if self.login_packets > 0 {
            self.login_packets -= 1;
            acknowledge_at_once(&self.stream);
            if let Some(login) = self.login.take() {
                login.record_greeting();
            }
        } else if self.login.as_ref().is_some_and(|login| login.record_sent(bytes)) {
            self.login = None;
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CountingStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + AsFd + Unpin> AsyncWrite for CountingStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.detector.as_ref().is_some_and(|detector| detector.is_header(bytes)) {
            return Poll::Ready(Err(io::ErrorKind::InvalidData.into()));
        }
        let poll = Pin::new(&mut self.stream).poll_write(context, bytes);
        if let Poll::Ready(Ok(count)) = poll {
            if self.detector.as_mut().is_some_and(|detector| detector.advance(&bytes[..count])) {
                self.detector = None;
            }
            self.record_write(count);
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
    use crate::FirstSender;

    /// More than the client's receive window holds, and less than the router's send buffer.
    const LONG_REPLY: usize = 64 << 10;

    async fn connect() -> io::Result<(TcpStream, CountingStream<TcpStream>)> {
        let (listener, client) = (TcpListener::bind("127.0.0.1:0").await?, TcpSocket::new_v4()?);
        client.set_recv_buffer_size(8 << 10)?;
        let client = client.connect(listener.local_addr()?).await?;
        let (stream, _) = listener.accept().await?;
        regent_net::socket::prepare(&stream);
        set_socket_send_buffer_size(&stream, 2 * LONG_REPLY)?;
        let written = IntCounter::new("written", "Bytes.").expect("a counter");
        Ok((client, CountingStream::to_client(stream, &written, &Arc::new(PendingLogin::new(FirstSender::Server)))))
    }

    fn can_time_out(side: &mut CountingStream<TcpStream>) -> bool {
        side.update_user_timeout();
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
