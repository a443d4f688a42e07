//! `regent-controller rest`: the Database API. It has no Kubernetes credentials, and uses those of each caller.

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

/// The API server ends an idle watch before this timeout, so a connection without data for this long is dead.
const READ_TIMEOUT: Duration = Duration::from_secs(295);

pub(crate) async fn run(args: RestArgs) -> anyhow::Result<()> {
    let client = anonymous_client(args.api_server, args.api_server_ca.as_deref())?;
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
fn anonymous_client(server: Option<Uri>, ca: Option<&Path>) -> anyhow::Result<Client> {
    let server = match server {
        Some(server) => server,
        None => in_cluster_uri()?,
    };
    let mut config = Config::new(server);
    if let Some(path) = ca {
        let context = || format!("read the CA of the API server, {}", path.display());
        let certs: Result<Vec<_>, _> = CertificateDer::pem_file_iter(path).with_context(context)?.collect();
        config.root_cert = Some(certs.with_context(context)?.iter().map(|cert| cert.to_vec()).collect());
        // The client reloads this file when it changes.
        config.root_cert_file = Some(path.to_owned());
    }
    config.connect_timeout = Some(Duration::from_secs(2));
    config.write_timeout = Some(CALL_TIMEOUT);
    config.read_timeout = Some(READ_TIMEOUT);
    config.default_retry = false;
    Client::try_from(config).context("use the API server's address and CA")
}

/// The API server's address from the pod's environment.
fn in_cluster_uri() -> anyhow::Result<Uri> {
    let env = |name: &str| std::env::var(name).with_context(|| format!("{name} is not set: pass --api-server https://HOST:PORT"));
    let (host, port) = (env("KUBERNETES_SERVICE_HOST")?, env("KUBERNETES_SERVICE_PORT")?);
    let host = if host.contains(':') { format!("[{host}]") } else { host };
    format!("https://{host}:{port}").parse().context("read the API server's address")
}
