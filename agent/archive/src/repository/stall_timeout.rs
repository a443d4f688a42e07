//! An HTTP client that times out when a transfer stalls, however long the transfer takes.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// An upload makes progress each time the connection takes this many bytes.
const CHUNK_SIZE: usize = 16 << 10;

#[derive(Debug)]
pub(super) struct Client {
    pub(super) inner: reqwest::Client,
    /// The longest time without a byte sent or received.
    pub(super) stall_timeout: Duration,
}

#[async_trait]
impl HttpService for Client {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (mut parts, body) = request.into_parts();
        let (body, progress) = (body.collect().await?.to_bytes(), Arc::new(Notify::new()));
        let body = if body.len() > CHUNK_SIZE {
            parts.headers.insert(hyper::header::CONTENT_LENGTH, body.len().into());
            in_chunks(body, Arc::clone(&progress))
        } else {
            body.into()
        };
        let sent = self.inner.request(parts.method, parts.uri.to_string()).headers(parts.headers).body(body).send();
        tokio::pin!(sent);
        let response = loop {
            tokio::select! {
                response = &mut sent => break response.map_err(request_error)?,
                () = progress.notified() => {}
                () = sleep(self.stall_timeout) => return Err(stall_error(self.stall_timeout)),
            }
        };
        Ok(hyper::Response::<reqwest::Body>::from(response).map(|body| with_stall_timeout(body, self.stall_timeout)))
    }
}

fn in_chunks(body: Bytes, progress: Arc<Notify>) -> reqwest::Body {
    let chunks = (0..body.len()).step_by(CHUNK_SIZE).map(move |start| {
        progress.notify_one();
        Ok::<_, Infallible>(Frame::data(body.slice(start..body.len().min(start + CHUNK_SIZE))))
    });
    reqwest::Body::wrap(StreamBody::new(stream::iter(chunks)))
}

fn with_stall_timeout(body: reqwest::Body, stall: Duration) -> HttpResponseBody {
    let frames = stream::try_unfold(body, move |mut body| async move {
        let frame = timeout(stall, body.frame()).await.map_err(|_| stall_error(stall))?;
        Ok(frame.transpose().map_err(request_error)?.map(|frame| (frame, body)))
    });
    HttpResponseBody::new(StreamBody::new(frames))
}

/// Converts a `reqwest` error. The URL is removed, because it may carry a signature.
fn request_error(error: reqwest::Error) -> HttpError {
    HttpError::new(HttpErrorKind::Request, error.without_url())
}

fn stall_error(limit: Duration) -> HttpError {
    HttpError::new(HttpErrorKind::Timeout, io::Error::other(format!("no progress for {limit:?}")))
}
