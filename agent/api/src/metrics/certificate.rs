//! The member's own certificate.

use prometheus::{Error, IntGauge, Registry};
use regent_core::view::MemberView;

use super::register::int_gauge;

/// The member's own certificate.
#[derive(Clone, Debug)]
pub struct CertificateMetrics {
    ends: IntGauge,
}

// === impl CertificateMetrics ===

impl CertificateMetrics {
    /// Makes the figure and registers it.
    ///
    /// # Errors
    /// When the name is registered already.
    pub fn register(registry: &Registry) -> Result<Self, Error> {
        let help = "Expiry of the member's certificate or its CA, Unix time.";
        Ok(Self { ends: int_gauge(registry, "regent_certificate_expiry_timestamp_seconds", help)? })
    }

    /// Takes the figure from the view.
    pub fn observe(&self, member: &MemberView) {
        if let Some(certificate) = &member.certificate {
            self.ends.set(i64::try_from(certificate.ends).unwrap_or(i64::MAX));
        }
    }
}
