//! The current serving certificate. New connections use a replacement immediately.

use std::path::Path;
use std::sync::{Arc, RwLock};

use jiff::Timestamp;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use super::certificates;

/// The certificate in use.
#[derive(Debug, Default)]
pub struct Serving {
    current: RwLock<Option<LoadedCertificate>>,
}

#[derive(Debug)]
struct LoadedCertificate {
    pem: (Vec<u8>, Vec<u8>),
    key: Arc<CertifiedKey>,
    expiry: Timestamp,
}

#[derive(Debug, thiserror::Error)]
pub enum ServingError {
    /// Invalid PEM, or the key does not match the certificate.
    #[error("the webhook's certificate and key cannot be used: {0}")]
    Unusable(String),
    #[error("read {path}: {source}")]
    File { path: String, source: std::io::Error },
}

impl Serving {
    /// Replaces the certificate, and returns whether it changed. On an error the previous one stays in use.
    pub fn set(&self, certificate: &[u8], key: &[u8]) -> Result<bool, ServingError> {
        let same = |current: &LoadedCertificate| current.pem.0 == certificate && current.pem.1 == key;
        if self.current.read().is_ok_and(|current| current.as_ref().is_some_and(same)) {
            return Ok(false);
        }
        let unusable = |error: &dyn std::fmt::Display| ServingError::Unusable(error.to_string());
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(certificate).collect();
        let chain = chain.map_err(|error| unusable(&error))?;
        let private = PrivateKeyDer::from_pem_slice(key).map_err(|error| unusable(&error))?;
        let provider = rustls::crypto::ring::default_provider();
        let certified = CertifiedKey::from_der(chain, private, &provider).map_err(|error| unusable(&error))?;
        let validity = certificates::validity(certificate).ok_or_else(|| unusable(&"its dates cannot be read"))?;
        let current =
            LoadedCertificate { pem: (certificate.to_vec(), key.to_vec()), key: Arc::new(certified), expiry: validity.end };
        if let Ok(mut slot) = self.current.write() {
            *slot = Some(current);
        }
        Ok(true)
    }

    /// Like [`Self::set`], with `tls.crt` and `tls.key` of an externally managed directory (cert-manager).
    pub fn load(&self, dir: &Path) -> Result<bool, ServingError> {
        let read = |name: &str| {
            let path = dir.join(name);
            std::fs::read(&path).map_err(|source| ServingError::File { path: path.display().to_string(), source })
        };
        self.set(&read("tls.crt")?, &read("tls.key")?)
    }

    /// The certificate's expiry. `None` until one is set.
    #[must_use]
    pub fn end(&self) -> Option<Timestamp> {
        self.current.read().ok()?.as_ref().map(|current| current.expiry)
    }

    /// The listener's TLS configuration.
    pub fn config(self: &Arc<Self>) -> Result<Arc<ServerConfig>, rustls::Error> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let resolver = Arc::new(Resolver(Arc::clone(self)));
        let mut config = builder.with_no_client_auth().with_cert_resolver(resolver);
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Arc::new(config))
    }
}

#[derive(Debug)]
struct Resolver(Arc<Serving>);

impl ResolvesServerCert for Resolver {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.current.read().ok()?.as_ref().map(|current| Arc::clone(&current.key))
    }
}
