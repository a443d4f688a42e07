//! TLS verification of agents against the cluster's CA. Only members have server certificates.
//!
//! The controller writes the CA certificate into the bootstrap record when it creates the CA, and agents keep it current. It may
//! be missing while a cluster has only older agents. The connection is then encrypted but unverified, so the controller requests
//! only public data and sends no token.

use std::sync::Arc;

use k8s_openapi::api::core::v1::ConfigMap;
use regent_certs::SignedBy;
use rustls::crypto::ring;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;

/// Key of the founding record: certificates of the cluster's CA.
pub const AUTHORITY: &str = "ca.crt";

/// Whom to believe in one cluster.
#[derive(Clone)]
pub struct Trust {
    connector: TlsConnector,
    /// Whoever answers is one of the cluster's agents.
    knows: bool,
}

// === impl Trust ===

impl Trust {
    /// As the founding record of a cluster says.
    #[must_use]
    pub fn of(record: Option<&ConfigMap>) -> Self {
        let pem = record.and_then(|record| record.data.as_ref()?.get(AUTHORITY));
        Self::by(pem.map(String::as_str))
    }

    /// By these certificates; a text without any lets nobody be believed.
    #[must_use]
    pub fn by(pem: Option<&str>) -> Self {
        let provider = Arc::new(ring::default_provider());
        let verifier = match pem {
            Some(pem) => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten());
                // Pods have no names of their own in certificates: that the CA is the cluster's says enough.
                SignedBy::new(Arc::new(roots), &provider, |_| true)
            }
            None => SignedBy::anybody(&provider),
        };
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.expect("ring has all that TLS needs");
        let config = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth();
        Self { connector: TlsConnector::from(Arc::new(config)), knows: pem.is_some() }
    }

    /// Whether the cluster's CA is known, and nobody else than its agents is believed.
    #[must_use]
    pub fn knows(&self) -> bool {
        self.knows
    }

    /// For connections to agents.
    #[must_use]
    pub fn connector(&self) -> &TlsConnector {
        &self.connector
    }
}
