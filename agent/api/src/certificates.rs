//! The interface through which the API port gets its TLS certificates.

use std::fmt::Debug;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;

/// Queried for each connection, so that renewed certificates take effect immediately.
pub trait Certificates: Debug + Send + Sync {
    /// Client certificates are optional, but are verified if presented.
    fn config(&self) -> Arc<ServerConfig>;

    /// Whether the holder of this certificate, which was verified, may change the cluster. The leaf comes first.
    fn may_change(&self, verified: &[CertificateDer<'_>]) -> bool;

    /// The holder's name for the audit log.
    fn holder(&self, _verified: &[CertificateDer<'_>]) -> String {
        "client certificate".to_owned()
    }
}
