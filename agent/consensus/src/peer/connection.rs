//! One connection to a peer. It speaks HTTP only for the time of an exchange: the buffers and queues for that are several times what TLS
//! keeps, and a leader has three connections to each member.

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

/// Nothing is under way on it.
pub(super) struct Connection<S> {
    stream: S,
    /// Told of its end.
    ended: Arc<Notify>,
}

/// One that waits for its next exchange, and ends when the peer says anything meanwhile, or when this is dropped.
pub(super) struct Idle<S> {
    wanted: oneshot::Sender<()>,
    watch: JoinHandle<Option<Connection<S>>>,
}

/// An answer, whatever it says.
pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    pub(crate) body: Bytes,
}

/// Why there is none.
#[derive(Debug)]
pub(super) enum Failed {
    /// The peer has certainly not heard the request.
    NotSent(String),
    Sent(String),
}

// === impl Connection ===

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Connection<S> {
    pub(super) fn new(stream: S, ended: Arc<Notify>) -> Self {
        Self { stream, ended }
    }

    /// The answer, of at most `max` bytes, and the connection if it can carry another exchange. The caller has the deadline.
    pub(super) async fn exchange(mut self, request: Request<Full<Bytes>>, max: usize) -> Result<(Answer, Option<Self>), Failed> {
        let begun = http1::handshake(TokioIo::new(&mut self.stream)).await;
        // It outlives `http`, which would close the stream without it.
        let (mut sender, http) = begun.map_err(|error| Failed::NotSent(error.to_string()))?;
        let mut asked = pin!(ask(&mut sender, request, max));
        let answer = tokio::select! {
            biased;
            _closed = http => None,
            answer = &mut asked => Some(answer?),
        };
        let Some(answer) = answer else { return Ok((asked.await?, None)) };
        // A refusal may have come before the end of the request was sent.
        let is_whole = answer.status == StatusCode::OK;
        Ok((answer, is_whole.then_some(self)))
    }

    pub(super) fn rest(mut self) -> Idle<S> {
        let (wanted, is_wanted) = oneshot::channel();
        let watch = tokio::spawn(async move {
            tokio::select! {
                biased;
                _closed = self.stream.read_u8() => None,
                _or_dropped = is_wanted => Some(self),
            }
        });
        Idle { wanted, watch }
    }
}

impl<S> Drop for Connection<S> {
    fn drop(&mut self) {
        self.ended.notify_one();
    }
}

// === impl Idle ===

impl<S> Idle<S> {
    pub(super) fn is_closed(&self) -> bool {
        self.wanted.is_closed()
    }

    /// `None`: the peer has closed it.
    pub(super) async fn wake(self) -> Option<Connection<S>> {
        self.wanted.send(()).ok()?;
        self.watch.await.ok()?
    }
}

async fn ask(sender: &mut SendRequest<Full<Bytes>>, request: Request<Full<Bytes>>, max: usize) -> Result<Answer, Failed> {
    let response = sender.try_send_request(request).await.map_err(|error| match error.message() {
        Some(_) => Failed::NotSent(error.into_error().to_string()),
        None => Failed::Sent(error.into_error().to_string()),
    })?;
    let status = response.status();
    let body = Limited::new(response.into_body(), max).collect().await.map_err(|error| Failed::Sent(error.to_string()))?;
    Ok(Answer { status, body: body.to_bytes() })
}

#[cfg(test)]
mod tests;
