//! Verification by CA only: accepts any certificate that the CA signed, regardless of its name.

use std::fmt;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

/// An additional check of the certificate.
type Condition = fn(&CertificateDer<'_>) -> bool;

/// A certificate verifier that checks everything but the DNS name, which is unknown when the caller has only an address.
pub struct SignedBy {
    roots: Option<Arc<RootCertStore>>,
    condition: Condition,
    algorithms: WebPkiSupportedAlgorithms,
}

impl SignedBy {
    /// Accepts any certificate that these CAs signed and that satisfies `condition`.
    #[must_use]
    pub fn new(roots: Arc<RootCertStore>, provider: &CryptoProvider, condition: Condition) -> Self {
        Self { roots: Some(roots), condition, algorithms: provider.signature_verification_algorithms }
    }

    /// Accepts any certificate. The connection is encrypted, but the peer is not authenticated.
    #[must_use]
    pub fn insecure(provider: &CryptoProvider) -> Self {
        Self { roots: None, condition: |_| true, algorithms: provider.signature_verification_algorithms }
    }
}

impl fmt::Debug for SignedBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SignedBy").field("roots", &self.roots).finish_non_exhaustive()
    }
}

impl ServerCertVerifier for SignedBy {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(roots) = &self.roots else { return Ok(ServerCertVerified::assertion()) };
        let parsed = ParsedCertificate::try_from(end_entity)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, self.algorithms.all)?;
        if (self.condition)(end_entity) {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(Error::InvalidCertificate(CertificateError::NotValidForName))
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
