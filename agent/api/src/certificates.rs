//! The interface through which the API port gets its TLS certificates.

use std::fmt::Debug;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;

/// Provides the API port's TLS configuration. The API asks for it on each connection, so that renewed certificates take effect
/// immediately.
#[regent_compat::released_names]
pub trait Certificates: Debug + Send + Sync {
    /// The TLS configuration for a new connection. Client certificates are optional, but are verified if presented.
    fn config(&self) -> Arc<ServerConfig>;

    /// Whether this verified client certificate chain (leaf first) grants the admin role.
    #[released_as(may_change)]
    fn is_admin_certificate(&self, verified: &[CertificateDer<'_>]) -> bool;

    /// The certificate holder's name for the audit log.
    fn holder(&self, _verified: &[CertificateDer<'_>]) -> String {
        "client certificate".to_owned()
    }
}
