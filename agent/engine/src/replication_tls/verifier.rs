//! Certificate verification for Regent's TLS clients.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, CryptoProvider};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

/// Which server certificates a client accepts.
#[derive(Clone, Debug)]
pub(super) enum TrustPolicy {
    /// Any certificate, for example to inspect it.
    Any,
    /// A certificate that one of these trust anchors verifies.
    Anchors(Vec<CertificateDer<'static>>),
    /// Exactly this certificate, regardless of its issuer and expiry.
    Pinned(CertificateDer<'static>),
}

#[derive(Debug)]
struct Verifier {
    policy: TrustPolicy,
    provider: Arc<CryptoProvider>,
}

/// A client configuration that enforces `policy` and ignores the server's name.
pub(super) fn client_config(policy: TrustPolicy) -> Result<Arc<ClientConfig>, Error> {
    let provider = Arc::new(crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions()?;
    let verifier = Arc::new(Verifier { policy, provider });
    Ok(Arc::new(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth()))
}

/// Verifies a server certificate against `anchor`.
pub(super) fn verify_chain(
    anchor: &CertificateDer<'_>,
    leaf: &CertificateDer<'_>,
    issuers: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<(), webpki::Error> {
    let algorithms = crypto::ring::default_provider().signature_verification_algorithms.all;
    let anchors = [webpki::anchor_from_trusted_cert(anchor)?];
    let parsed = webpki::EndEntityCert::try_from(leaf)?;
    match parsed.verify_for_usage(algorithms, &anchors, issuers, now, webpki::KeyUsage::server_auth(), None, None) {
        // Accept a manually created certificate that is its own CA, although webpki rejects a CA as a server certificate.
        Err(webpki::Error::CaUsedAsEndEntity) if leaf == anchor => Ok(()),
        result => result.map(drop),
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let is_trusted = match &self.policy {
            TrustPolicy::Any => true,
            TrustPolicy::Anchors(anchors) => anchors.iter().any(|anchor| verify_chain(anchor, leaf, issuers, now).is_ok()),
            TrustPolicy::Pinned(pinned) => pinned == leaf,
        };
        match is_trusted {
            true => Ok(ServerCertVerified::assertion()),
            false => Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.policy {
            // Skip the signature check, so that a certificate in an unsupported format (X.509 version 1) is accepted too.
            TrustPolicy::Any => Ok(HandshakeSignatureValid::assertion()),
            TrustPolicy::Anchors(_) | TrustPolicy::Pinned(_) => {
                crypto::verify_tls12_signature(message, leaf, signed, &self.provider.signature_verification_algorithms)
            }
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.policy {
            TrustPolicy::Any => Ok(HandshakeSignatureValid::assertion()),
            TrustPolicy::Anchors(_) | TrustPolicy::Pinned(_) => {
                crypto::verify_tls13_signature(message, leaf, signed, &self.provider.signature_verification_algorithms)
            }
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
