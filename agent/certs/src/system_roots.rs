//! The CAs that Regent trusts for services outside the cluster: object stores, webhooks and identity providers.

use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};

/// Where distributions keep the certificates that they trust.
const CA_BUNDLES: [&str; 5] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
];

/// A TLS client configuration that trusts `roots` and the system's CAs.
pub fn client_with_system_roots(mut roots: RootCertStore) -> Result<ClientConfig, rustls::Error> {
    let env_bundle = std::env::var("SSL_CERT_FILE").ok();
    add_first_bundle(&mut roots, env_bundle.iter().map(String::as_str).chain(CA_BUNDLES));
    // Always uses the ring provider, whatever the process default is.
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    Ok(builder.with_safe_default_protocol_versions()?.with_root_certificates(roots).with_no_client_auth())
}

fn add_first_bundle<'a>(roots: &mut RootCertStore, bundles: impl IntoIterator<Item = &'a str>) {
    let system = bundles.into_iter().find_map(|bundle| {
        let certificates = CertificateDer::pem_file_iter(bundle).ok()?;
        Some(roots.add_parsable_certificates(certificates.filter_map(Result::ok)).0).filter(|count| *count > 0)
    });
    if system.is_none() {
        // Fall back to the built-in roots, because small container images have no CA bundle.
        roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_usable_bundle_is_trusted_or_else_the_built_in_roots() {
        let dir = tempfile::tempdir().unwrap();
        crate::create(dir.path(), "shop", &[(1, "db1".to_owned())]).unwrap();
        let [missing, key, ca] = ["missing", "ca.key", "ca.pem"].map(|name| dir.path().join(name).display().to_string());
        let (mut expected, mut found, mut built_in) = (RootCertStore::empty(), RootCertStore::empty(), RootCertStore::empty());
        expected.add(CertificateDer::from_pem_file(&ca).unwrap()).unwrap();
        add_first_bundle(&mut found, [&*missing, &key, &ca]);
        add_first_bundle(&mut built_in, [&*missing, &key]);
        assert_eq!((found.roots, &built_in.roots[..]), (expected.roots, webpki_roots::TLS_SERVER_ROOTS));
    }
}
