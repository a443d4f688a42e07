//! Serves `/metrics`, `/livez` and `/readyz`.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::CONTENT_TYPE;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode, http};
use hyper_util::rt::TokioIo;
use regent_connlimit::{Eviction, Limiter, Limits};
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::serve::accept;
use crate::shared::Shared;

const LIMITS: Limits = Limits { all: 32, each: 16, yields: Eviction::Oldest };
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves the status port. `started` is cancelled when startup is complete. From then on the proxy reports ready even without a
/// primary, because holding new connections is its job.
pub(crate) async fn serve(shared: Arc<Shared>, listener: TcpListener, started: CancellationToken) {
    let limiter = Limiter::new(LIMITS);
    loop {
        let (stream, from) = accept(&listener).await;
        let Some(slot) = limiter.acquire(from.ip()) else { continue };
        let (shared, started) = (Arc::clone(&shared), started.clone());
        tokio::spawn(async move {
            let service = service_fn(|request| ready(respond(&shared, request.uri().path(), started.is_cancelled())));
            let connection = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
            tokio::select! {
                _ = timeout(REQUEST_TIMEOUT, connection) => {}
                () = slot.evicted() => {}
            }
        });
    }
}

fn respond(shared: &Shared, path: &str, started: bool) -> http::Result<Response<Full<Bytes>>> {
    let (status, body) = match path {
        "/metrics" => match shared.metrics.text() {
            Ok(text) => (StatusCode::OK, text),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
        },
        "/readyz" if shared.stop.is_cancelled() => (StatusCode::SERVICE_UNAVAILABLE, "shutting down\n".to_owned()),
        "/readyz" if !started => (StatusCode::SERVICE_UNAVAILABLE, "waiting for a primary and a certificate\n".to_owned()),
        "/livez" | "/readyz" => (StatusCode::OK, "ok\n".to_owned()),
        _ => (StatusCode::NOT_FOUND, "the paths are /metrics, /livez and /readyz\n".to_owned()),
    };
    Response::builder().status(status).header(CONTENT_TYPE, prometheus::TEXT_FORMAT).body(body.into())
}
