//! Certificate inspection: the CAs in a file, the signing key and the expiry.

use ring::digest::{SHA256, digest};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::certificate::X509Certificate;

use super::CertsError;

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

/// One certificate of a CA, as its file has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ca {
    /// Its text.
    pub pem: String,
    /// The certificate.
    pub certificate: CertificateDer<'static>,
    /// The name of its key: see [`key_of`].
    pub key: String,
}

/// All CA certificates in a text, in their order.
///
/// # Errors
/// There is none, or one cannot be read.
pub fn cas(pem: &str) -> Result<Vec<Ca>, CertsError> {
    let blocks = pem.split_inclusive(END).filter_map(|part| Some(format!("{}\n", &part[part.find(BEGIN)?..])));
    let read = |pem: String| {
        let certificate =
            CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|error| CertsError::Malformed(error.to_string()))?;
        Ok(Ca { key: key_of(&certificate)?, certificate, pem })
    };
    let found = blocks.map(read).collect::<Result<Vec<_>, CertsError>>()?;
    if found.is_empty() { Err(CertsError::Malformed("there is no certificate".to_owned())) } else { Ok(found) }
}

/// Certificates of the first CA by other ones: they are shown behind everything that it signs, for those who do not know it yet.
#[must_use]
pub fn links(cas: &[Ca]) -> Vec<Ca> {
    let Some((first, others)) = cas.split_first() else { return Vec::new() };
    others.iter().filter(|other| other.key == first.key && other.certificate != first.certificate).cloned().collect()
}

/// The name of a certificate's key: the beginning of the SHA-256 of its public part, 16 hexadecimal digits.
///
/// # Errors
/// It is no certificate.
pub fn key_of(certificate: &CertificateDer<'_>) -> Result<String, CertsError> {
    Ok(key_name(parse(certificate)?.public_key().raw))
}

/// When a certificate ends, Unix time in seconds.
///
/// # Errors
/// It is no certificate.
pub fn ends(certificate: &CertificateDer<'_>) -> Result<u64, CertsError> {
    Ok(u64::try_from(parse(certificate)?.validity().not_after.timestamp()).unwrap_or_default())
}

/// The key, by its name, of whichever of `cas` has signed `certificate` itself.
#[must_use]
pub fn signed_by<'a, 'b: 'a>(
    certificate: &CertificateDer<'_>,
    cas: impl IntoIterator<Item = &'a CertificateDer<'b>>,
) -> Option<String> {
    let certificate = parse(certificate).ok()?;
    cas.into_iter().filter_map(|ca| parse(ca).ok()).find_map(|ca| {
        let key = ca.public_key();
        certificate.verify_signature(Some(key)).is_ok().then(|| key_name(key.raw))
    })
}

pub(crate) fn key_name(public_key: &[u8]) -> String {
    hex::encode(&digest(&SHA256, public_key).as_ref()[..8])
}

pub(crate) fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, CertsError> {
    let parsed = x509_parser::parse_x509_certificate(certificate);
    parsed.map(|(_, parsed)| parsed).map_err(|error| CertsError::Malformed(error.to_string()))
}
