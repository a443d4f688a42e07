//! A test CA, the certificates that it signs, and the API's TLS configuration.
#![allow(dead_code, reason = "not every test binary needs all of it")]

use std::sync::{Arc, Mutex};

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use regent_api::Certificates;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};

/// A certificate authority.
pub(crate) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pub(crate) pem: String,
    pub(crate) roots: Arc<RootCertStore>,
}

/// A certificate and its key.
#[derive(Clone)]
pub(crate) struct Identity {
    pub(crate) certificate: CertificateDer<'static>,
    pub(crate) certificate_pem: String,
    pub(crate) key_pem: String,
    key: Vec<u8>,
}

/// A replaceable TLS configuration. The `unprivileged` client certificate may not change the cluster.
#[derive(Debug)]
pub(crate) struct ApiCerts {
    config: Mutex<Arc<ServerConfig>>,
    unprivileged: Option<CertificateDer<'static>>,
}

impl Authority {
    pub(crate) fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).expect("params");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("key");
        let certificate = params.self_signed(&key).expect("signed");
        let mut roots = RootCertStore::empty();
        roots.add(certificate.der().clone()).expect("root");
        Self { issuer: Issuer::new(params, key), pem: certificate.pem(), roots: Arc::new(roots) }
    }

    /// Issues a certificate for `name` that expires on 1 January of `expiry_year`.
    pub(crate) fn issue(&self, name: &str, expiry_year: i32) -> Identity {
        let key = KeyPair::generate().expect("key");
        let mut params = CertificateParams::new(vec![name.to_owned()]).expect("params");
        params.not_before = rcgen::date_time_ymd(2020, 1, 1);
        params.not_after = rcgen::date_time_ymd(expiry_year, 1, 1);
        let certificate = params.signed_by(&key, &self.issuer).expect("signed");
        Identity {
            certificate: certificate.der().clone(),
            certificate_pem: certificate.pem(),
            key_pem: key.serialize_pem(),
            key: key.serialize_der(),
        }
    }

    /// A server configuration that presents `identity` and verifies client certificates.
    pub(crate) fn server_config(&self, identity: &Identity) -> Arc<ServerConfig> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&self.roots), Arc::clone(&provider))
            .allow_unauthenticated()
            .build()
            .expect("verifier");
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_client_cert_verifier(verifier)
            .with_single_cert(vec![identity.certificate.clone()], identity.key())
            .expect("config");
        Arc::new(config)
    }
}

impl Identity {
    pub(crate) fn key(&self) -> PrivateKeyDer<'static> {
        PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(self.key.clone()))
    }
}

impl ApiCerts {
    pub(crate) fn new(config: Arc<ServerConfig>, unprivileged: Option<&Identity>) -> Arc<Self> {
        Arc::new(Self { config: Mutex::new(config), unprivileged: unprivileged.map(|identity| identity.certificate.clone()) })
    }

    pub(crate) fn renew(&self, config: Arc<ServerConfig>) {
        *self.config.lock().expect("lock") = config;
    }
}

impl Certificates for ApiCerts {
    fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.config.lock().expect("lock"))
    }

    fn is_admin_certificate(&self, verified: &[CertificateDer<'_>]) -> bool {
        verified.first().is_some_and(|leaf| Some(leaf.as_ref()) != self.unprivileged.as_ref().map(AsRef::as_ref))
    }
}
