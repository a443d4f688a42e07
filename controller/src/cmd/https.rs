//! Runs one HTTPS service and its health endpoints until a shutdown signal arrives.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::{Request, StatusCode};
use regent_controller::health::Heartbeat;
use regent_controller::http::{Port, Reply, Service, reply};
use regent_controller::webhook::renewal::{self, Source};
use regent_controller::webhook::serving::Serving;
use tokio_util::sync::CancellationToken;

use super::signals::shutdown_signal;

/// The health endpoints. `/readyz` succeeds once there is a certificate.
struct Health(Arc<Serving>);

pub(super) async fn serve(service: Arc<dyn Service>, port: u16, http_port: u16, cert_dir: PathBuf) -> anyhow::Result<()> {
    let port = Port::open(port).await.with_context(|| format!("open the port {port}"))?;
    let health = Port::open(http_port).await.with_context(|| format!("open the HTTP port {http_port}"))?;
    let (serving, stop) = (Arc::new(Serving::default()), CancellationToken::new());
    let source = Source::Files(cert_dir);
    tokio::spawn(renewal::renew(source, Arc::clone(&serving), Arc::new(Heartbeat::new()), stop.clone()));
    tokio::spawn(health.serve(None, Arc::new(Health(Arc::clone(&serving))), stop.clone()));
    let server = tokio::spawn(port.serve(Some(serving.config()?), service, stop.clone()));
    shutdown_signal()?.await;
    tracing::info!("shutting down");
    stop.cancel();
    server.await.context("finish open requests")
}

impl Service for Health {
    fn handle_request(&self, request: Request<Incoming>) -> BoxFuture<'_, Reply> {
        let response = match request.uri().path() {
            "/healthz" => reply(StatusCode::OK, "text/plain", "ok\n"),
            "/readyz" if self.0.end().is_some() => reply(StatusCode::OK, "text/plain", "ok\n"),
            "/readyz" => reply(StatusCode::SERVICE_UNAVAILABLE, "text/plain", "there is no certificate yet\n"),
            _ => reply(StatusCode::NOT_FOUND, "text/plain", "see /healthz, /readyz\n"),
        };
        Box::pin(std::future::ready(response))
    }
}
