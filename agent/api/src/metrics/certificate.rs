//! The expiry of the member's certificate.

use prometheus::{Error, IntGauge, Registry};
use regent_core::view::MemberView;

use super::register::int_gauge;

#[derive(Clone, Debug)]
pub struct CertificateMetrics {
    expiry: IntGauge,
}

impl CertificateMetrics {
    pub fn register(registry: &Registry) -> Result<Self, Error> {
        let help = "Expiry of the member's certificate or its CA, Unix time.";
        Ok(Self { expiry: int_gauge(registry, "regent_certificate_expiry_timestamp_seconds", help)? })
    }

    pub fn observe(&self, member: &MemberView) {
        if let Some(certificate) = &member.certificate {
            self.expiry.set(i64::try_from(certificate.ends).unwrap_or(i64::MAX));
        }
    }
}
