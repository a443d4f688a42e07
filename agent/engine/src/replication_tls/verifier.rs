//! Certificate verification for Regent's TLS clients.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, CryptoProvider};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

/// Whom.
#[derive(Clone, Debug)]
pub(super) enum TrustPolicy {
    /// Whoever answers: to look at what it shows.
    Anybody,
    /// A server with a certificate of these.
    Anchors(Vec<CertificateDer<'static>>),
    /// The server with this certificate, whoever has signed it and for how long.
    One(CertificateDer<'static>),
}

#[derive(Debug)]
struct Verifier {
    believes: TrustPolicy,
    provider: Arc<CryptoProvider>,
}

/// A client that does. The server's name counts for nothing.
pub(super) fn client(believes: TrustPolicy) -> Result<Arc<ClientConfig>, Error> {
    let provider = Arc::new(crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions()?;
    let verifier = Arc::new(Verifier { believes, provider });
    Ok(Arc::new(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth()))
}

/// Whether `anchor` vouches for the certificate of a server, now.
pub(super) fn vouches(
    anchor: &CertificateDer<'_>,
    own: &CertificateDer<'_>,
    others: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<(), webpki::Error> {
    let algorithms = crypto::ring::default_provider().signature_verification_algorithms.all;
    let anchors = [webpki::anchor_from_trusted_cert(anchor)?];
    let parsed = webpki::EndEntityCert::try_from(own)?;
    match parsed.verify_for_usage(algorithms, &anchors, others, now, webpki::KeyUsage::server_auth(), None, None) {
        // Made by hand, as its own CA.
        Err(webpki::Error::CaUsedAsEndEntity) if own == anchor => Ok(()),
        result => result.map(drop),
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let believed = match &self.believes {
            TrustPolicy::Anybody => true,
            TrustPolicy::Anchors(anchors) => anchors.iter().any(|anchor| vouches(anchor, own, others, now).is_ok()),
            TrustPolicy::One(known) => known == own,
        };
        match believed {
            true => Ok(ServerCertVerified::assertion()),
            false => Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.believes {
            // Also a certificate of a form that could not be verified.
            TrustPolicy::Anybody => Ok(HandshakeSignatureValid::assertion()),
            TrustPolicy::Anchors(_) | TrustPolicy::One(_) => {
                crypto::verify_tls12_signature(message, own, signed, &self.provider.signature_verification_algorithms)
            }
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.believes {
            TrustPolicy::Anybody => Ok(HandshakeSignatureValid::assertion()),
            TrustPolicy::Anchors(_) | TrustPolicy::One(_) => {
                crypto::verify_tls13_signature(message, own, signed, &self.provider.signature_verification_algorithms)
            }
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
