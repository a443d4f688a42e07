//! The HTTP client for remote repositories: trusted CAs and timeouts.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use object_store::ClientConfigKey;
use object_store::client::{ClientOptions, HttpClient, HttpConnector};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};

use super::progress;
use crate::error::Error;

/// Where distributions keep the certificates that they trust.
const BUNDLES: [&str; 5] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
];
/// The client options that [`Connector`] applies.
pub(super) const APPLIED: [ClientConfigKey; 7] = [
    ClientConfigKey::AllowHttp,
    ClientConfigKey::ConnectTimeout,
    ClientConfigKey::DefaultContentType,
    ClientConfigKey::ProxyExcludes,
    ClientConfigKey::ProxyUrl,
    ClientConfigKey::ReadTimeout,
    ClientConfigKey::Timeout,
];
const CONNECTS: Duration = Duration::from_secs(5);
/// Without a byte sent or received.
const STALL: Duration = Duration::from_secs(30);

/// Makes the clients of all stores.
#[derive(Clone, Debug)]
pub(super) struct Connector {
    trust: ClientConfig,
    plain: bool,
}

// === impl Connector ===

impl Connector {
    /// `own`: a file with certificates that are trusted besides; `plain`: HTTP without TLS may be spoken.
    pub(super) fn new(own: Option<&Path>, plain: bool) -> Result<Self, Error> {
        Ok(Self { trust: system_trust(own)?, plain })
    }
}

/// Trusts the CAs of the system, and those in the file `own`.
pub fn system_trust(own: Option<&Path>) -> Result<ClientConfig, Error> {
    let mut roots = RootCertStore::empty();
    if let Some(own) = own {
        let read = CertificateDer::pem_file_iter(own).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        let certificates = read.map_err(|error| Error::Invalid(format!("ca_file: {}: {error}", own.display())))?;
        if roots.add_parsable_certificates(certificates).0 == 0 {
            return Err(Error::Invalid(format!("ca_file: {} holds no certificate", own.display())));
        }
    }
    let given = std::env::var("SSL_CERT_FILE").ok();
    let system = given.iter().map(String::as_str).chain(BUNDLES).find_map(|bundle| {
        let certificates = CertificateDer::pem_file_iter(bundle).ok()?;
        Some(roots.add_parsable_certificates(certificates.filter_map(Result::ok)).0).filter(|many| *many > 0)
    });
    if system.is_none() {
        // Small images have no bundle.
        roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    }
    trust(roots)
}

/// TLS by ring, whatever else the process uses.
pub(crate) fn trust(roots: RootCertStore) -> Result<ClientConfig, Error> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let versions = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let trust = versions.map_err(|error| Error::Invalid(format!("TLS: {error}")))?;
    Ok(trust.with_root_certificates(roots).with_no_client_auth())
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let failed = |error: reqwest::Error| object_store::Error::Generic { store: "HTTP", source: Box::new(error) };
        let plain = self.plain || options.get_config_value(&ClientConfigKey::AllowHttp).as_deref() == Some("true");
        let mut client = reqwest::Client::builder()
            .tls_backend_preconfigured(self.trust.clone())
            .https_only(!plain)
            .connect_timeout(duration(options, ClientConfigKey::ConnectTimeout)?.unwrap_or(CONNECTS))
            .user_agent(concat!("regent/", env!("CARGO_PKG_VERSION")));
        if let Some(proxy) = options.get_config_value(&ClientConfigKey::ProxyUrl) {
            let excludes = options.get_config_value(&ClientConfigKey::ProxyExcludes);
            let excludes = excludes.as_deref().and_then(reqwest::NoProxy::from_string);
            client = client.proxy(reqwest::Proxy::all(proxy).map_err(failed)?.no_proxy(excludes));
        }
        let timeout = duration(options, ClientConfigKey::Timeout)?.unwrap_or(STALL);
        let stall = duration(options, ClientConfigKey::ReadTimeout)?.unwrap_or(timeout);
        Ok(HttpClient::new(progress::Client { inner: client.build().map_err(failed)?, stall }))
    }
}

fn duration(options: &ClientOptions, key: ClientConfigKey) -> object_store::Result<Option<Duration>> {
    let Some(text) = options.get_config_value(&key) else { return Ok(None) };
    let seconds = text.parse().ok().map(Duration::from_secs);
    let parsed = seconds.or_else(|| text.parse::<jiff::SignedDuration>().ok()?.try_into().ok());
    parsed.filter(|duration| !duration.is_zero()).map(Some).ok_or_else(|| object_store::Error::Generic {
        store: "HTTP",
        source: format!("{} = {text} is not a duration such as 90s", key.as_ref()).into(),
    })
}
