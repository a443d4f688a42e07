//! One connection to a peer. Its HTTP state exists only during a request, because the HTTP buffers and queues take several times
//! the memory of TLS, and a leader has three connections to each member.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;

/// A connection with no request in flight.
pub(super) struct Connection<S> {
    stream: S,
    on_close: Arc<OnClose>,
}

/// Whom to notify when a connection of one link closes. Each open connection holds a reference.
#[derive(Default)]
pub(super) struct OnClose(pub(super) Arc<Notify>);

/// A pooled connection. It closes when dropped, or if the peer sends anything.
pub(super) struct IdleConnection<S> {
    wake: oneshot::Sender<()>,
    task: JoinHandle<Option<Connection<S>>>,
}

/// A response with any status.
pub(crate) struct HttpReply {
    pub(crate) status: StatusCode,
    pub(crate) body: Bytes,
}

#[derive(Debug)]
pub(super) enum SendError {
    /// The peer has definitely not received the request.
    NotSent(String),
    /// The peer may have received the request.
    Sent(String),
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Connection<S> {
    pub(super) fn new(stream: S, on_close: Arc<OnClose>) -> Self {
        Self { stream, on_close }
    }

    /// Returns a reply of at most `max` bytes, and the connection if it is reusable. The caller enforces the deadline.
    pub(super) async fn exchange(
        mut self,
        request: Request<Full<Bytes>>,
        max: usize,
    ) -> Result<(HttpReply, Option<Self>), SendError> {
        let handshake = http1::handshake(TokioIo::new(&mut self.stream)).await;
        // `sender` must outlive `http`, which would otherwise close the stream.
        let (mut sender, http) = handshake.map_err(|error| SendError::NotSent(error.to_string()))?;
        let mut pending = pin!(send(&mut sender, request, max));
        let reply = tokio::select! {
            biased;
            _closed = http => None,
            reply = &mut pending => Some(reply?),
        };
        let Some(reply) = reply else { return Ok((pending.await?, None)) };
        // Do not reuse the connection after an error response, which may arrive before the whole request is sent.
        let is_reusable = reply.status == StatusCode::OK;
        Ok((reply, is_reusable.then_some(self)))
    }

    pub(super) fn into_idle(mut self) -> IdleConnection<S> {
        let (wake, woken) = oneshot::channel();
        let task = tokio::spawn(async move {
            tokio::select! {
                biased;
                _closed = self.stream.read_u8() => None,
                _woken_or_dropped = woken => Some(self),
            }
        });
        IdleConnection { wake, task }
    }
}

impl<S> Drop for Connection<S> {
    fn drop(&mut self) {
        self.on_close.0.notify_one();
    }
}

impl<S> IdleConnection<S> {
    pub(super) fn is_closed(&self) -> bool {
        self.wake.is_closed()
    }

    /// Takes the connection for a request. `None` if the peer has closed it.
    pub(super) async fn reactivate(self) -> Option<Connection<S>> {
        self.wake.send(()).ok()?;
        self.task.await.ok()?
    }
}

async fn send(sender: &mut SendRequest<Full<Bytes>>, request: Request<Full<Bytes>>, max: usize) -> Result<HttpReply, SendError> {
    let response = sender.try_send_request(request).await.map_err(|error| match error.message() {
        Some(_) => SendError::NotSent(error.into_error().to_string()),
        None => SendError::Sent(error.into_error().to_string()),
    })?;
    let status = response.status();
    let body = Limited::new(response.into_body(), max).collect().await.map_err(|error| SendError::Sent(error.to_string()))?;
    Ok(HttpReply { status, body: body.to_bytes() })
}

#[cfg(test)]
mod tests;
