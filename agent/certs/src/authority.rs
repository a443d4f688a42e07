//! Certificate inspection: the CAs in a file, the signing key and the expiry.

use ring::digest::{SHA256, digest};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::certificate::X509Certificate;

use super::CertsError;

const PEM_BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const PEM_END: &str = "-----END CERTIFICATE-----";

/// One CA certificate of a PEM bundle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ca {
    pub pem: String,
    pub certificate: CertificateDer<'static>,
    /// The key's fingerprint: see [`key_fingerprint`].
    pub key: String,
}

/// Parses all CA certificates of a PEM bundle, in order.
///
/// # Errors
/// The bundle is empty, or a certificate is malformed.
pub fn parse_cas(pem: &str) -> Result<Vec<Ca>, CertsError> {
    let blocks = pem.split_inclusive(PEM_END).filter_map(|part| Some(format!("{}\n", &part[part.find(PEM_BEGIN)?..])));
    let read = |pem: String| {
        let certificate =
            CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|error| CertsError::Malformed(error.to_string()))?;
        Ok(Ca { key: key_fingerprint(&certificate)?, certificate, pem })
    };
    let found = blocks.map(read).collect::<Result<Vec<_>, CertsError>>()?;
    if found.is_empty() { Err(CertsError::Malformed("there is no certificate".to_owned())) } else { Ok(found) }
}

/// The first CA's cross-certificates. They are appended to every certificate that it signs, for peers that do not trust it yet.
#[must_use]
pub fn cross_certs(cas: &[Ca]) -> Vec<Ca> {
    let Some((first, others)) = cas.split_first() else { return Vec::new() };
    others.iter().filter(|other| other.key == first.key && other.certificate != first.certificate).cloned().collect()
}

/// The first 16 hexadecimal digits of the SHA-256 of the certificate's public key.
pub fn key_fingerprint(certificate: &CertificateDer<'_>) -> Result<String, CertsError> {
    Ok(fingerprint(parse(certificate)?.public_key().raw))
}

/// When the certificate expires, as Unix time in seconds.
pub fn expires_at(certificate: &CertificateDer<'_>) -> Result<u64, CertsError> {
    Ok(u64::try_from(parse(certificate)?.validity().not_after.timestamp()).unwrap_or_default())
}

/// The key fingerprint of the CA in `cas` that directly signed `certificate`.
#[must_use]
pub fn signed_by<'a, 'b: 'a>(
    certificate: &CertificateDer<'_>,
    cas: impl IntoIterator<Item = &'a CertificateDer<'b>>,
) -> Option<String> {
    let certificate = parse(certificate).ok()?;
    cas.into_iter().filter_map(|ca| parse(ca).ok()).find_map(|ca| {
        let key = ca.public_key();
        certificate.verify_signature(Some(key)).is_ok().then(|| fingerprint(key.raw))
    })
}

pub(crate) fn fingerprint(public_key: &[u8]) -> String {
    hex::encode(&digest(&SHA256, public_key).as_ref()[..8])
}

pub(crate) fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, CertsError> {
    let parsed = x509_parser::parse_x509_certificate(certificate);
    parsed.map(|(_, parsed)| parsed).map_err(|error| CertsError::Malformed(error.to_string()))
}
