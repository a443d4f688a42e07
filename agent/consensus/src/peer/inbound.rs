//! One inbound peer connection. To save memory, its HTTP state exists only during a request, as at [the other
//! end](super::connection).
//!
//! Peers do not pipeline requests. So once a request is fully read and its response is in the socket, hyper buffers nothing in
//! either direction, and its state can be dropped.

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

/// Limits the wait for the next request, and for its headers.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) type Body = UnsyncBoxBody<Bytes, io::Error>;

/// How far a response has been sent.
#[derive(Default)]
struct ResponseProgress {
    /// hyper has the whole body.
    is_buffered: AtomicBool,
    /// The whole response is flushed to the socket.
    is_sent: AtomicBool,
}

/// The stream for one exchange. It keeps hyper from reading the next request.
struct GatedStream<'a, S> {
    stream: Pin<&'a mut S>,
    progress: &'a ResponseProgress,
}

/// Serves requests until the connection closes or times out. `handler` may return 200 only after reading the whole request.
pub(super) async fn serve<S, F>(mut stream: S, handler: impl Fn(Request<Incoming>) -> F) -> io::Result<()>
where
    S: AsyncBufRead + AsyncWrite + Unpin,
    F: Future<Output = Response<Body>>,
{
    while !timeout(IDLE_TIMEOUT, stream.fill_buf()).await??.is_empty() {
        if !Box::pin(exchange(&mut stream, &handler)).await.map_err(io::Error::other)? {
            break;
        }
    }
    Ok(())
}

/// Serves requests until the first 200 response with a single-frame body. Returns whether the connection stays open.
async fn exchange<S, F>(stream: &mut S, respond: impl Fn(Request<Incoming>) -> F) -> hyper::Result<bool>
where
    S: AsyncRead + AsyncWrite + Unpin,
    F: Future<Output = Response<Body>>,
{
    let progress = Arc::<ResponseProgress>::default();
    let service = service_fn(|request| {
        let (respond, progress) = (Box::pin(respond(request)), Arc::clone(&progress));
        async { Ok::<_, Infallible>(progress.track(respond.await)) }
    });
    let mut http = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .max_buf_size(1 << 17)
        .serve_connection(TokioIo::new(GatedStream { stream: Pin::new(stream), progress: &progress }), service);
    std::future::poll_fn(|context| match Pin::new(&mut http).poll(context) {
        Poll::Pending if progress.is_sent.load(Relaxed) => Poll::Ready(Ok(true)),
        polled => polled.map_ok(|()| false),
    })
    .await
}

impl ResponseProgress {
    fn track(self: Arc<Self>, response: Response<Body>) -> Response<Body> {
        let length = response.body().size_hint().exact().filter(|_| response.status() == StatusCode::OK);
        let Some(length) = length else { return response };
        response.map(|body| {
            body.inspect_frame(move |frame| {
                self.is_buffered.store(frame.data_ref().is_some_and(|data| data.len() as u64 == length), Relaxed);
            })
            .boxed_unsync()
        })
    }
}

impl<S: AsyncRead> AsyncRead for GatedStream<'_, S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.progress.is_buffered.load(Relaxed) { Poll::Pending } else { self.stream.as_mut().poll_read(context, buffer) }
    }
}

impl<S: AsyncWrite> AsyncWrite for GatedStream<'_, S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.stream.as_mut().poll_write(context, bytes)
    }

    fn poll_write_vectored(mut self: Pin<&mut Self>, context: &mut Context<'_>, bufs: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        self.stream.as_mut().poll_write_vectored(context, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// Also marks the response as sent if hyper had the whole body. hyper flushes only after it has written all its buffered
    /// data.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.stream.as_mut().poll_flush(context))?;
        self.progress.is_sent.store(self.progress.is_buffered.load(Relaxed), Relaxed);
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.as_mut().poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests;
