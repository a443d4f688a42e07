//! Copies the user's certificate into a Secret that the pods mount.
//!
//! Only a valid certificate is copied. With a broken or deleted Secret, no server could restart.

use std::collections::BTreeMap;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use super::Platform;
use crate::database::kind::Database;
use crate::database::observe::secret_value;
use crate::database::plan::name;
use crate::database::problem::Problem;

pub(super) fn secret_name(database: &Database) -> String {
    format!("{}-regent-tls", name(database))
}

/// Appends the CA, by which the members verify each other.
fn checked_chain(certificate: &str, ca: &str, key: &str) -> Result<String, String> {
    let ca = if certificate.contains(ca) { "" } else { ca };
    let chain = format!("{certificate}\n{ca}\n");
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain.as_bytes()).collect();
    let parsed = parsed.ok().filter(|_| certificate.contains("-BEGIN CERTIFICATE-")).ok_or("tls.crt is not a PEM certificate")?;
    for (index, der) in parsed.iter().enumerate() {
        let (_, each) = x509_parser::parse_x509_certificate(der).map_err(|error| format!("invalid certificate: {error}"))?;
        if index == 0 && !each.validity().is_valid() {
            return Err(format!("tls.crt is valid only from {} to {}", each.validity().not_before, each.validity().not_after));
        }
    }
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| "tls.key is not an unencrypted PEM key")?;
    CertifiedKey::from_der(parsed, key, &rustls::crypto::ring::default_provider())
        .map_err(|error| format!("tls.key does not fit tls.crt, or is of an unsupported type ({error})"))?;
    Ok(chain)
}

impl Platform<'_> {
    pub(super) async fn copy_certificate(&self) -> Result<(), Problem> {
        let Some(tls) = &self.spec.tls else { return Ok(()) };
        let source = self.users_secret(&tls.secret, "tls.secret").await?;
        let [certificate, ca, key] = ["tls.crt", "ca.crt", "tls.key"]
            .map(|key| secret_value(&source, key).unwrap_or_default().replace(['\u{feff}', '\r'], "").trim().to_owned());
        let chain = checked_chain(&certificate, &ca, &key).map_err(|cause| {
            Problem::bad_secret(format!("Secret {}: {cause}: correct it; the servers keep their present certificate", tls.secret))
        })?;
        self.write_secret(&secret_name(self.database), BTreeMap::from([("tls.crt", chain), ("tls.key", key + "\n")])).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_current_certificate_with_its_own_key_is_copied() {
        let issue = |year| {
            let (key, mut params) = (rcgen::KeyPair::generate().unwrap(), rcgen::CertificateParams::default());
            params.not_after = rcgen::date_time_ymd(year, 1, 1);
            (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
        };
        let ((certificate, key), (expired, other_key)) = (issue(2100), issue(2001));
        assert_eq!(checked_chain(&certificate, &certificate, &key).unwrap().matches("BEGIN").count(), 1);
        assert!(checked_chain(&certificate, "", &other_key).unwrap_err().contains("does not fit"));
        assert!(checked_chain(&expired, "", &other_key).unwrap_err().contains("valid only"));
        assert!(checked_chain("", &certificate, &key).is_err());
    }
}
