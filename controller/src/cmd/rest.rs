//! `regent-controller rest`: databases by HTTP. It has no account at the API server: callers bring their own.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::{Request, StatusCode, Uri};
use kube::{Client, Config};
use regent_controller::client::CALL_TIMEOUT;
use regent_controller::health::Pulse;
use regent_controller::http::{Port, Reply, Service, reply};
use regent_controller::rest::Rest;
use regent_controller::webhook::keeper::{self, Source};
use regent_controller::webhook::serving::Serving;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio_util::sync::CancellationToken;

use super::args::RestArgs;
use super::signals::told_to_stop;

/// A watch that says nothing is ended by the API server before.
const SILENCE: Duration = Duration::from_secs(295);

/// Ready once there is a certificate.
struct Health(Arc<Serving>);

pub(crate) async fn run(args: RestArgs) -> anyhow::Result<()> {
    let client = upstream(args.api_server, args.api_server_ca.as_deref())?;
    let port = Port::open(args.port).await.with_context(|| format!("open the port {}", args.port))?;
    let health = Port::open(args.http_port).await.with_context(|| format!("open the HTTP port {}", args.http_port))?;
    let (serving, stop) = (Arc::new(Serving::default()), CancellationToken::new());
    let source = Source::Files(args.cert_dir);
    tokio::spawn(keeper::keep(source, Arc::clone(&serving), Arc::new(Pulse::new()), stop.clone()));
    tokio::spawn(health.serve(None, Arc::new(Health(Arc::clone(&serving))), stop.clone()));
    let served = tokio::spawn(port.serve(Some(serving.config()?), Arc::new(Rest::new(client)), stop.clone()));
    told_to_stop()?.await;
    tracing::info!("stops");
    stop.cancel();
    served.await.context("finish open requests")
}

/// A client without credentials.
fn upstream(server: Option<Uri>, ca: Option<&Path>) -> anyhow::Result<Client> {
    let server = match server {
        Some(server) => server,
        None => own_cluster()?,
    };
    let mut config = Config::new(server);
    if let Some(path) = ca {
        let wrong = || format!("read the CA of the API server, {}", path.display());
        let all: Result<Vec<_>, _> = CertificateDer::pem_file_iter(path).with_context(wrong)?.collect();
        config.root_cert = Some(all.with_context(wrong)?.iter().map(|one| one.to_vec()).collect());
        // It is read again when it changes.
        config.root_cert_file = Some(path.to_owned());
    }
    config.connect_timeout = Some(Duration::from_secs(2));
    config.write_timeout = Some(CALL_TIMEOUT);
    config.read_timeout = Some(SILENCE);
    config.default_retry = false;
    Client::try_from(config).context("use the API server's address and CA")
}

/// As every pod is told.
fn own_cluster() -> anyhow::Result<Uri> {
    let told =
        |name: &str| std::env::var(name).with_context(|| format!("{name} is not set: pass --api-server https://HOST:PORT"));
    let (host, port) = (told("KUBERNETES_SERVICE_HOST")?, told("KUBERNETES_SERVICE_PORT")?);
    let host = if host.contains(':') { format!("[{host}]") } else { host };
    format!("https://{host}:{port}").parse().context("read the API server's address")
}

// === impl Health ===

impl Service for Health {
    fn answer(&self, request: Request<Incoming>) -> BoxFuture<'_, Reply> {
        let answer = match request.uri().path() {
            "/healthz" => reply(StatusCode::OK, "text/plain", "ok\n"),
            "/readyz" if self.0.end().is_some() => reply(StatusCode::OK, "text/plain", "ok\n"),
            "/readyz" => reply(StatusCode::SERVICE_UNAVAILABLE, "text/plain", "there is no certificate yet\n"),
            _ => reply(StatusCode::NOT_FOUND, "text/plain", "see /healthz, /readyz\n"),
        };
        Box::pin(std::future::ready(answer))
    }
}
