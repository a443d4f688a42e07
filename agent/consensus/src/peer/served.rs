//! One connection of a peer. As at [the other end](super::connection), it speaks HTTP only for the time of an exchange.
//!
//! A peer sends a request after the answer to the one before. So when a request was read to its end and its answer is in the socket, HTTP
//! holds no byte of either direction, and can be dropped.

use std::convert::Infallible;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::timeout;

/// For the next request to begin, and for its head.
const IDLE_MAX: Duration = Duration::from_secs(60);

pub(super) type Body = UnsyncBoxBody<Bytes, io::Error>;

/// How far an answer has come.
#[derive(Default)]
struct Progress {
    /// HTTP has all of it.
    is_given: AtomicBool,
    /// And so has the socket.
    is_sent: AtomicBool,
}

/// The stream for one exchange: it keeps the next request to itself.
struct Lent<'a, S> {
    stream: Pin<&'a mut S>,
    progress: &'a Progress,
}

/// Answers requests until the peer ends the connection, or leaves it idle. `answer` says 200 only to what it has read to its end.
pub(super) async fn serve<S, F>(mut stream: S, answer: impl Fn(Request<Incoming>) -> F) -> io::Result<()>
where
    S: AsyncBufRead + AsyncWrite + Unpin,
    F: Future<Output = Response<Body>>,
{
    while !timeout(IDLE_MAX, stream.fill_buf()).await??.is_empty() {
        if !Box::pin(exchange(&mut stream, &answer)).await.map_err(io::Error::other)? {
            break;
        }
    }
    Ok(())
}

/// Up to the first answer that is good and of one piece. Whether the connection goes on.
async fn exchange<S, F>(stream: &mut S, answer: impl Fn(Request<Incoming>) -> F) -> hyper::Result<bool>
where
    S: AsyncRead + AsyncWrite + Unpin,
    F: Future<Output = Response<Body>>,
{
    let progress = Arc::<Progress>::default();
    let service = service_fn(|request| {
        let (answer, progress) = (Box::pin(answer(request)), Arc::clone(&progress));
        async { Ok::<_, Infallible>(progress.watch(answer.await)) }
    });
    let mut http = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_MAX)
        .max_buf_size(1 << 17)
        .serve_connection(TokioIo::new(Lent { stream: Pin::new(stream), progress: &progress }), service);
    std::future::poll_fn(|context| match Pin::new(&mut http).poll(context) {
        Poll::Pending if progress.is_sent.load(Relaxed) => Poll::Ready(Ok(true)),
        polled => polled.map_ok(|()| false),
    })
    .await
}

// === impl Progress ===

impl Progress {
    fn watch(self: Arc<Self>, response: Response<Body>) -> Response<Body> {
        let length = response.body().size_hint().exact().filter(|_| response.status() == StatusCode::OK);
        let Some(length) = length else { return response };
        response.map(|body| {
            body.inspect_frame(move |frame| {
                self.is_given.store(frame.data_ref().is_some_and(|data| data.len() as u64 == length), Relaxed);
            })
            .boxed_unsync()
        })
    }
}

// === impl Lent ===

impl<S: AsyncRead> AsyncRead for Lent<'_, S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.progress.is_given.load(Relaxed) { Poll::Pending } else { self.stream.as_mut().poll_read(context, buffer) }
    }
}

impl<S: AsyncWrite> AsyncWrite for Lent<'_, S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.stream.as_mut().poll_write(context, bytes)
    }

    fn poll_write_vectored(mut self: Pin<&mut Self>, context: &mut Context<'_>, all: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        self.stream.as_mut().poll_write_vectored(context, all)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// HTTP flushes when it has written all that it has.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.stream.as_mut().poll_flush(context))?;
        self.progress.is_sent.store(self.progress.is_given.load(Relaxed), Relaxed);
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.as_mut().poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests;
