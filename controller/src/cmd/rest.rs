//! `regent-controller rest`: databases by HTTP. It has no account at the API server: callers bring their own.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use hyper::Uri;
use kube::{Client, Config};
use regent_controller::client::CALL_TIMEOUT;
use regent_controller::http::Service;
use regent_controller::rest::Rest;
use regent_controller::rest::console::{Console, Oidc, Relay};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::args::RestArgs;
use super::https;

/// A watch that says nothing is ended by the API server before.
const SILENCE: Duration = Duration::from_secs(295);

pub(crate) async fn run(args: RestArgs) -> anyhow::Result<()> {
    let client = upstream(args.api_server, args.api_server_ca.as_deref())?;
    let (rest, console) = (Rest::new(client), args.console);
    let service: Arc<dyn Service> = match console.gateway.zip(console.gateway_ca) {
        None => Arc::new(rest),
        Some((address, ca_file)) => {
            let oidc = console.oidc_issuer.map(|issuer| Oidc {
                issuer,
                client_id: console.oidc_client_id.unwrap_or_default(),
                redirect_url: console.oidc_redirect_url.unwrap_or_default(),
                scopes: console.oidc_scopes,
                directory: console.oidc_dir,
            });
            Arc::new(Console { rest, key_file: args.cert_dir.join("tls.key"), relay: Relay { address, ca_file }, oidc })
        }
    };
    https::serve(service, args.port, args.http_port, args.cert_dir).await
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
