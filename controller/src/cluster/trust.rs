//! TLS verification of agents against the cluster's CA. Only members have server certificates.
//!
//! The controller writes the CA certificate into the cluster's ConfigMap (the bootstrap record) when it creates the CA, and
//! agents keep it current. It may be missing while a cluster has only older agents. The connection is then encrypted but
//! unverified, so the controller requests only public data and sends no token.

use std::sync::Arc;

pub use crate::compat::cluster_trust::*;
use k8s_openapi::api::core::v1::ConfigMap;
use regent_certs::SignedBy;
use rustls::crypto::ring;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;

/// The key of the CA certificates in the bootstrap record.
pub const CA_CERT: &str = "ca.crt";

/// The TLS client configuration for one cluster's agents.
#[derive(Clone)]
pub struct Trust {
    connector: TlsConnector,
    has_ca: bool,
}

impl Trust {
    /// Trusts the CA in a cluster's bootstrap record.
    #[must_use]
    pub fn of(record: Option<&ConfigMap>) -> Self {
        let pem = record.and_then(|record| record.data.as_ref()?.get(CA_CERT));
        Self::from_pem(pem.map(String::as_str))
    }

    /// Trusts the CA certificates in `pem`. If `pem` contains no certificate, every peer is rejected. `None` skips verification.
    #[must_use]
    pub fn from_pem(pem: Option<&str>) -> Self {
        let provider = Arc::new(ring::default_provider());
        let verifier = match pem {
            Some(pem) => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten());
                // The agents' certificates do not name their pods, so accept any certificate that the cluster's CA has signed.
                SignedBy::new(Arc::new(roots), &provider, |_| true)
            }
            None => SignedBy::insecure(&provider),
        };
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.expect("ring has all that TLS needs");
        let config = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth();
        Self { connector: TlsConnector::from(Arc::new(config)), has_ca: pem.is_some() }
    }

    /// Whether the cluster's CA is known, so that only its agents pass verification.
    #[must_use]
    pub fn has_ca(&self) -> bool {
        self.has_ca
    }

    #[must_use]
    pub fn connector(&self) -> &TlsConnector {
        &self.connector
    }
}
