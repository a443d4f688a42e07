//! The HTTP client for remote repositories: trusted CAs and timeouts.

use std::path::Path;
use std::time::Duration;

use object_store::ClientConfigKey;
use object_store::client::{ClientOptions, HttpClient, HttpConnector};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};

use super::stall_timeout;
use crate::error::Error;

/// The client options that [`Connector`] applies.
pub(super) const APPLIED_OPTIONS: [ClientConfigKey; 7] = [
    ClientConfigKey::AllowHttp,
    ClientConfigKey::ConnectTimeout,
    ClientConfigKey::DefaultContentType,
    ClientConfigKey::ProxyExcludes,
    ClientConfigKey::ProxyUrl,
    ClientConfigKey::ReadTimeout,
    ClientConfigKey::Timeout,
];
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time without a byte sent or received.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Creates the HTTP clients for all object store types.
#[derive(Clone, Debug)]
pub(super) struct Connector {
    tls_config: ClientConfig,
    allow_http: bool,
}

impl Connector {
    /// `ca_file` has additional trusted certificates. `allow_http` permits connections without TLS.
    pub(super) fn new(ca_file: Option<&Path>, allow_http: bool) -> Result<Self, Error> {
        Ok(Self { tls_config: system_trust(ca_file)?, allow_http })
    }
}

/// Trusts the system's CAs, and those in `ca_file`.
pub fn system_trust(ca_file: Option<&Path>) -> Result<ClientConfig, Error> {
    let mut roots = RootCertStore::empty();
    if let Some(ca_file) = ca_file {
        let read = CertificateDer::pem_file_iter(ca_file).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        let certificates = read.map_err(|error| Error::Invalid(format!("ca_file: {}: {error}", ca_file.display())))?;
        if roots.add_parsable_certificates(certificates).0 == 0 {
            return Err(Error::Invalid(format!("ca_file: {} holds no certificate", ca_file.display())));
        }
    }
    regent_certs::client_with_system_roots(roots).map_err(|error| Error::Invalid(format!("TLS: {error}")))
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let http_error = |error: reqwest::Error| object_store::Error::Generic { store: "HTTP", source: Box::new(error) };
        let allow_http = self.allow_http || options.get_config_value(&ClientConfigKey::AllowHttp).as_deref() == Some("true");
        let mut client = reqwest::Client::builder()
            .tls_backend_preconfigured(self.tls_config.clone())
            .https_only(!allow_http)
            .connect_timeout(duration_option(options, ClientConfigKey::ConnectTimeout)?.unwrap_or(CONNECT_TIMEOUT))
            .user_agent(concat!("regent/", env!("CARGO_PKG_VERSION")));
        if let Some(proxy) = options.get_config_value(&ClientConfigKey::ProxyUrl) {
            let excludes = options.get_config_value(&ClientConfigKey::ProxyExcludes);
            let excludes = excludes.as_deref().and_then(reqwest::NoProxy::from_string);
            client = client.proxy(reqwest::Proxy::all(proxy).map_err(http_error)?.no_proxy(excludes));
        }
        let timeout = duration_option(options, ClientConfigKey::Timeout)?.unwrap_or(STALL_TIMEOUT);
        let stall = duration_option(options, ClientConfigKey::ReadTimeout)?.unwrap_or(timeout);
        Ok(HttpClient::new(stall_timeout::Client { inner: client.build().map_err(http_error)?, stall_timeout: stall }))
    }
}

fn duration_option(options: &ClientOptions, key: ClientConfigKey) -> object_store::Result<Option<Duration>> {
    let Some(text) = options.get_config_value(&key) else { return Ok(None) };
    let seconds = text.parse().ok().map(Duration::from_secs);
    let parsed = seconds.or_else(|| text.parse::<jiff::SignedDuration>().ok()?.try_into().ok());
    parsed.filter(|duration| !duration.is_zero()).map(Some).ok_or_else(|| object_store::Error::Generic {
        store: "HTTP",
        source: format!("{} = {text} is not a duration such as 90s", key.as_ref()).into(),
    })
}
