//! A buffered connection to a client or a server.

use std::future::{pending, poll_fn};
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use regent_net::socket;
use regent_net::user_timeout::{REVIEW_INTERVAL, UserTimeout};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep, timeout};
use tokio_rustls::TlsStream;
use tokio_util::io::{poll_read_buf, poll_write_buf};

use crate::error::{Cause, Error, Result};
use crate::tracker::HEAD_MAX;

/// Maximum size of a login message, in bytes.
pub(crate) const LOGIN_BYTES_MAX: usize = 128 << 10;
const SMALL_READ: usize = 2 << 10;
const LARGE_READ: usize = 32 << 10;
/// An idle session frees buffers of at least this capacity.
const IDLE_BUFFER_MAX: usize = 6 << 10;
/// How long [`Peer::close`] waits for the client to read the proxy's last message.
const LINGER: Duration = Duration::from_secs(1);

trait Io: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Io for T {}

enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
    Closed(tokio::io::Empty),
}

#[derive(Clone, Copy)]
pub(crate) enum Side {
    Client,
    Server,
}

pub(crate) struct Peer {
    side: Side,
    stream: Stream,
    pub(crate) input: BytesMut,
    pub(crate) output: BytesMut,
    read_size: usize,
    /// Whether the TLS layer may still buffer bytes that have left `output`.
    unflushed: bool,
    user_timeout: UserTimeout,
    next_timeout_check: Pin<Box<Sleep>>,
}

impl Stream {
    fn socket(&self) -> Option<&TcpStream> {
        match self {
            Self::Plain(stream) => Some(stream),
            Self::Tls(stream) => Some(stream.get_ref().0),
            Self::Closed(_) => None,
        }
    }

    fn io(&mut self) -> Pin<&mut dyn Io> {
        match self {
            Self::Plain(stream) => Pin::new(stream),
            Self::Tls(stream) => Pin::new(&mut **stream),
            Self::Closed(stream) => Pin::new(stream),
        }
    }
}

impl Side {
    fn disconnect_error(self, error: io::Error) -> Error {
        match self {
            Self::Client => Error::ClientGone,
            Self::Server => Error::ServerGone(error),
        }
    }
}

impl Peer {
    pub(crate) fn new(side: Side, stream: TcpStream) -> Self {
        // Enable dead peer detection, so that a client whose host has died loses its session and its locks.
        socket::prepare(&stream);
        let (input, output, user_timeout) = Default::default();
        let next_timeout_check = Box::pin(sleep(REVIEW_INTERVAL));
        Self {
            side,
            stream: Stream::Plain(stream),
            input,
            output,
            read_size: SMALL_READ,
            unflushed: false,
            user_timeout,
            next_timeout_check,
        }
    }

    pub(crate) fn is_tls(&self) -> bool {
        matches!(self.stream, Stream::Tls(_))
    }

    pub(crate) fn plain_socket(&self) -> Option<&TcpStream> {
        if let Stream::Plain(stream) = &self.stream { Some(stream) } else { None }
    }

    /// Upgrades the connection to TLS. Fails if unencrypted input is still buffered, because it would be mistaken for input that
    /// arrived over TLS.
    pub(crate) async fn start_tls<F, S>(&mut self, handshake: impl FnOnce(TcpStream) -> F) -> Result<()>
    where
        F: Future<Output = io::Result<S>>,
        S: Into<TlsStream<TcpStream>>,
    {
        self.flush().await?;
        let stream = std::mem::replace(&mut self.stream, Stream::Closed(tokio::io::empty()));
        let (Stream::Plain(stream), true) = (stream, self.input.is_empty()) else { return Err(Cause::Protocol.into()) };
        self.stream = Stream::Tls(Box::new(handshake(stream).await.map_err(|error| self.side.disconnect_error(error))?.into()));
        Ok(())
    }

    pub(crate) fn has_capacity(&self) -> bool {
        self.input.len() < HEAD_MAX
    }

    pub(crate) fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        self.input.reserve(self.read_size);
        Poll::Ready(match ready!(poll_read_buf(self.stream.io(), context, &mut self.input)) {
            Ok(0) => Err(self.side.disconnect_error(ErrorKind::UnexpectedEof.into())),
            Ok(count) => {
                self.read_size = if count < SMALL_READ { SMALL_READ } else { LARGE_READ };
                Ok(())
            }
            Err(error) => Err(self.side.disconnect_error(error)),
        })
    }

    pub(crate) fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        if self.unflushed || !self.output.is_empty() {
            self.user_timeout.after_write();
        }
        let flushed = self.poll_write(context);
        while self.user_timeout.needs_review()
            && self.next_timeout_check.as_mut().poll(context).is_ready()
            && let Some(socket) = self.stream.socket()
        {
            self.user_timeout.review(socket);
            self.next_timeout_check.as_mut().reset(Instant::now() + REVIEW_INTERVAL);
        }
        flushed
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        let side = self.side;
        while !self.output.is_empty() {
            self.unflushed = true;
            if ready!(poll_write_buf(self.stream.io(), context, &mut self.output))
                .map_err(|error| side.disconnect_error(error))?
                == 0
            {
                return Poll::Ready(Err(side.disconnect_error(ErrorKind::WriteZero.into())));
            }
        }
        if self.unflushed {
            ready!(self.stream.io().poll_flush(context)).map_err(|error| side.disconnect_error(error))?;
            self.unflushed = false;
        }
        Poll::Ready(Ok(()))
    }

    pub(crate) async fn flush(&mut self) -> Result<()> {
        poll_fn(|context| self.poll_flush(context)).await
    }

    /// Waits for more input. It writes meanwhile, so a long batch of requests cannot deadlock with its replies.
    pub(crate) async fn read(&mut self) -> Result<()> {
        poll_fn(|context| {
            let _flushed = self.poll_flush(context)?;
            self.poll_read(context)
        })
        .await
    }

    /// Waits until `input` has `count` bytes.
    pub(crate) async fn fill(&mut self, count: usize) -> Result<()> {
        while self.input.len() < count {
            self.read().await?;
        }
        Ok(())
    }

    /// Reads exactly `count` bytes without reading ahead, because a TLS handshake may follow.
    pub(crate) async fn read_unbuffered(&mut self, count: usize) -> Result<Bytes> {
        self.flush().await?;
        let (mut bytes, side) = (vec![0; count], self.side);
        self.stream.io().read_exact(&mut bytes).await.map_err(|error| side.disconnect_error(error))?;
        Ok(bytes.into())
    }

    /// Buffers input until the connection ends.
    pub(crate) async fn closed(&mut self) -> Error {
        while self.has_capacity() {
            if let Err(error) = self.read().await {
                return error;
            }
        }
        pending().await
    }

    pub(crate) fn shrink(&mut self) {
        self.read_size = SMALL_READ;
        for buffer in [&mut self.input, &mut self.output] {
            if buffer.is_empty() && buffer.try_reclaim(IDLE_BUFFER_MAX) {
                *buffer = BytesMut::new();
            }
        }
    }

    pub(crate) fn disconnect(&mut self) {
        self.stream = Stream::Closed(tokio::io::empty());
    }

    async fn shut_down(&mut self) -> Result<()> {
        self.flush().await?;
        if let Some(socket) = self.stream.socket() {
            self.user_timeout.before_shutdown(socket);
        }
        self.stream.io().shutdown().await.map_err(|error| self.side.disconnect_error(error))
    }

    /// Flushes the output and closes. Input is briefly read and discarded, because a TCP reset could overtake the last message.
    pub(crate) async fn close(&mut self) {
        let _closes_anyway = timeout(LINGER, async {
            if self.shut_down().await.is_ok() {
                while self.read().await.is_ok() {
                    self.input.clear();
                }
            }
        })
        .await;
    }
}
