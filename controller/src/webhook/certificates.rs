//! Creates and rotates the webhook's CA and serving certificate. A pure function of the time and the Secret's data.
//!
//! ```text
//!   Current ── a third of the CA's validity left ─► Announced ── overlap ──► Switched ── overlap ──► Current
//!   bundle: old                                     bundle: old, new         bundle: old, new        bundle: new
//!   signer: old                                     signer: old              signer: new             signer: new
//! ```
//!
//! Both CAs are trusted during a rotation, so an API server that loads a new bundle late can still verify the webhook.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::validity::Validity;
pub use crate::compat::webhook_certificates::*;

pub type SecretData = BTreeMap<String, Vec<u8>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lifetimes {
    pub ca: Duration,
    pub serving: Duration,
    /// How long both CAs are trusted, before and after the switch. Every API server must load a new bundle in this time.
    pub overlap: Duration,
}

/// The current serving certificate and trust bundle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Material {
    /// Certificates of all CAs to trust, PEM.
    pub bundle: Vec<u8>,
    /// The serving certificate, PEM.
    pub certificate: Vec<u8>,
    /// Its key, PEM.
    pub key: Vec<u8>,
    /// The serving certificate's expiry.
    pub end: Timestamp,
}

#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    #[error("cannot create a certificate: {0}")]
    Crypto(#[from] rcgen::Error),
    #[error("cannot create a certificate: {0}")]
    Time(#[from] jiff::Error),
    #[error("cannot parse the newly issued certificate")]
    Unreadable,
}

// Names of the Secret's entries.
const CA: &str = "ca.crt";
const CA_KEY: &str = "ca.key";
const NEXT_CA: &str = "next-ca.crt";
const NEXT_CA_KEY: &str = "next-ca.key";
const OLD_CA: &str = "old-ca.crt";
const SERVING_CERT: &str = "tls.crt";
const SERVING_KEY: &str = "tls.key";
/// When the rotation phase started, in Unix seconds.
const PHASE_START: &str = "phase-since";
/// A certificate is renewed when less than this fraction of its lifetime is left.
const RENEWAL_THRESHOLD: f64 = 1.0 / 3.0;

impl Default for Lifetimes {
    fn default() -> Self {
        let days = |days: u64| Duration::from_secs(days * 24 * 3600);
        Self { ca: days(365), serving: days(90), overlap: Duration::from_secs(3600) }
    }
}

impl Material {
    /// Reads the certificates and key from the Secret's data. `None` if an entry is missing or invalid.
    #[must_use]
    pub fn of(stored: &SecretData) -> Option<Self> {
        let bundle = [CA, NEXT_CA, OLD_CA].into_iter().filter_map(|key| stored.get(key)).flatten().copied().collect();
        let (certificate, key) = (stored.get(SERVING_CERT)?.clone(), stored.get(SERVING_KEY)?.clone());
        stored.get(CA)?;
        let end = validity(&certificate)?.end;
        Some(Self { bundle, certificate, key, end })
    }
}

#[must_use]
pub fn validity(pem: &[u8]) -> Option<Validity> {
    Validity::of(&CertificateDer::from_pem_slice(pem).ok()?)
}

/// Advances the rotation for a server named `hosts`. Returns the Secret's new data, or `None` if no change is due.
pub fn next(
    stored: &SecretData,
    hosts: &[String],
    ttl: &Lifetimes,
    now: Timestamp,
) -> Result<Option<SecretData>, CertificateError> {
    let ca = stored.get(CA).filter(|_| stored.contains_key(CA_KEY)).and_then(|pem| validity(pem));
    let serving = stored.get(SERVING_CERT).filter(|_| stored.contains_key(SERVING_KEY)).and_then(|pem| validity(pem));
    let (Some(ca), Some(serving)) = (ca, serving) else { return regenerate(stored, hosts, ttl, now).map(Some) };
    if ca.end <= now {
        // An expired CA is no longer trusted, so no overlap is needed.
        return regenerate(stored, hosts, ttl, now).map(Some);
    }
    let mut updated = stored.clone();
    let overlap_elapsed = phase_start(stored).is_none_or(|since| now.duration_since(since) >= to_signed_duration(ttl.overlap));
    if stored.contains_key(NEXT_CA) && stored.contains_key(NEXT_CA_KEY) {
        if !overlap_elapsed && serving.end > now {
            return Ok(None);
        }
        // Switch to the announced CA.
        let old = updated.remove(CA);
        let (next, key) = (updated.remove(NEXT_CA), updated.remove(NEXT_CA_KEY));
        updated.extend(
            [(OLD_CA, old), (CA, next), (CA_KEY, key)].into_iter().filter_map(|(name, pem)| Some((name.to_owned(), pem?))),
        );
        issue_serving_certificate(&mut updated, hosts, ttl, now)?;
        begin_phase(&mut updated, now);
        return Ok(Some(updated));
    }
    if stored.contains_key(OLD_CA) && overlap_elapsed {
        updated.remove(OLD_CA);
        begin_phase(&mut updated, now);
        return Ok(Some(updated));
    }
    if ca.left(now) < RENEWAL_THRESHOLD && !stored.contains_key(OLD_CA) {
        let (certificate, key) = create_ca(ttl, now)?;
        updated.extend([(NEXT_CA.to_owned(), certificate), (NEXT_CA_KEY.to_owned(), key)]);
        begin_phase(&mut updated, now);
        return Ok(Some(updated));
    }
    if serving.left(now) < RENEWAL_THRESHOLD && serving.end < ca.end {
        issue_serving_certificate(&mut updated, hosts, ttl, now)?;
        return Ok(Some(updated));
    }
    Ok(None)
}

/// Creates a new CA and serving certificate, and keeps the Secret's other entries.
fn regenerate(before: &SecretData, hosts: &[String], ttl: &Lifetimes, now: Timestamp) -> Result<SecretData, CertificateError> {
    let (certificate, key) = create_ca(ttl, now)?;
    let mut stored = before.clone();
    stored.retain(|name, _| ![NEXT_CA, NEXT_CA_KEY, OLD_CA].contains(&name.as_str()));
    stored.extend([(CA.to_owned(), certificate), (CA_KEY.to_owned(), key)]);
    issue_serving_certificate(&mut stored, hosts, ttl, now)?;
    begin_phase(&mut stored, now);
    Ok(stored)
}

fn begin_phase(stored: &mut SecretData, now: Timestamp) {
    stored.insert(PHASE_START.to_owned(), now.as_second().to_string().into_bytes());
}

fn phase_start(stored: &SecretData) -> Option<Timestamp> {
    let seconds = std::str::from_utf8(stored.get(PHASE_START)?).ok()?.parse().ok()?;
    Timestamp::from_second(seconds).ok()
}

fn create_ca(ttl: &Lifetimes, now: Timestamp) -> Result<(Vec<u8>, Vec<u8>), CertificateError> {
    let key = KeyPair::generate()?;
    let mut params = ca_params();
    set_validity(&mut params, now, ttl.ca)?;
    let certificate = params.self_signed(&key)?;
    Ok((certificate.pem().into_bytes(), key.serialize_pem().into_bytes()))
}

fn ca_params() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = subject("regent webhook CA");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// Stores a new serving certificate, signed by the CA in `stored`.
fn issue_serving_certificate(
    stored: &mut SecretData,
    hosts: &[String],
    ttl: &Lifetimes,
    now: Timestamp,
) -> Result<(), CertificateError> {
    let text = |key: &str| stored.get(key).and_then(|pem| std::str::from_utf8(pem).ok()).ok_or(CertificateError::Unreadable);
    let issuer = Issuer::new(ca_params(), KeyPair::from_pem(text(CA_KEY)?)?);
    let ca = stored.get(CA).and_then(|pem| validity(pem)).ok_or(CertificateError::Unreadable)?;
    let mut params = CertificateParams::new(hosts.to_vec())?;
    params.distinguished_name = subject("regent webhook");
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    // Cap the lifetime, so that the serving certificate does not outlive its CA.
    let left = Duration::try_from(ca.end.duration_since(now)).unwrap_or_default();
    set_validity(&mut params, now, ttl.serving.min(left))?;
    let key = KeyPair::generate()?;
    let certificate = params.signed_by(&key, &issuer)?;
    stored.insert(SERVING_CERT.to_owned(), certificate.pem().into_bytes());
    stored.insert(SERVING_KEY.to_owned(), key.serialize_pem().into_bytes());
    Ok(())
}

fn subject(common_name: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    name
}

/// Makes the certificate expire `lifetime` after `now`. Its start is backdated by an hour, for clients whose clocks are behind.
fn set_validity(params: &mut CertificateParams, now: Timestamp, lifetime: Duration) -> Result<(), CertificateError> {
    let to_date_time = |second: i64| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(u64::try_from(second).unwrap_or(0));
    params.not_before = to_date_time(now.as_second() - 3600);
    params.not_after = to_date_time(now.checked_add(to_signed_duration(lifetime))?.as_second());
    Ok(())
}

fn to_signed_duration(duration: Duration) -> jiff::SignedDuration {
    jiff::SignedDuration::try_from(duration).unwrap_or(jiff::SignedDuration::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: &str = "hook.regent.svc";

    fn hosts() -> Vec<String> {
        vec![HOST.to_owned()]
    }

    fn at_day(days: f64) -> Timestamp {
        #[allow(clippy::cast_possible_truncation, reason = "some years of seconds")]
        Timestamp::from_second(1_800_000_000 + (days * 86_400.0) as i64).unwrap()
    }

    /// Whether a client that trusts `bundle` accepts the serving certificate in `stored`.
    fn accepts(bundle: &[u8], stored: &SecretData, now: Timestamp) -> bool {
        let mut roots = rustls::RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(bundle) {
            roots.add(certificate.unwrap()).unwrap();
        }
        let provider = std::sync::Arc::new(rustls::crypto::ring::default_provider());
        let verifier = rustls::client::WebPkiServerVerifier::builder_with_provider(roots.into(), provider).build().unwrap();
        let leaf = CertificateDer::from_pem_slice(&stored[SERVING_CERT]).unwrap();
        let seconds = u64::try_from(now.as_second()).unwrap();
        let now = rustls::pki_types::UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        use rustls::client::danger::ServerCertVerifier;
        verifier.verify_server_cert(&leaf, &[], &HOST.try_into().unwrap(), &[], now).is_ok()
    }

    #[test]
    fn empty_secret_gets_certificates_that_are_not_renewed_early() {
        let ttl = Lifetimes::default();
        let stored = next(&SecretData::new(), &hosts(), &ttl, at_day(0.0)).unwrap().unwrap();
        assert!(accepts(&Material::of(&stored).unwrap().bundle, &stored, at_day(1.0)));
        for day in 0..60 {
            assert_eq!(next(&stored, &hosts(), &ttl, at_day(f64::from(day))).unwrap(), None, "day {day}");
        }
    }

    #[test]
    fn client_with_a_day_old_ca_bundle_trusts_the_webhook_through_ten_years_of_rotations() {
        // The client's bundle is up to two half-day steps old, so the overlap must be one day.
        let ttl = Lifetimes { overlap: Duration::from_secs(86_400), ..Lifetimes::default() };
        let mut stored = next(&SecretData::new(), &hosts(), &ttl, at_day(0.0)).unwrap().unwrap();
        let mut stale = Material::of(&stored).unwrap().bundle;
        let mut cas = std::collections::BTreeSet::from([stored[CA].clone()]);
        for half_days in 0..(3650 * 2) {
            let now = at_day(f64::from(half_days) / 2.0);
            let before = Material::of(&stored).unwrap().bundle;
            if let Some(after) = next(&stored, &hosts(), &ttl, now).unwrap() {
                stored = after;
            }
            let fresh = Material::of(&stored).unwrap().bundle;
            assert!(accepts(&stale, &stored, now) && accepts(&before, &stored, now) && accepts(&fresh, &stored, now), "{now}");
            stale = before;
            cas.insert(stored[CA].clone());
        }
        assert!(cas.len() >= 10, "the CA was replaced {} times", cas.len());
    }

    #[test]
    fn broken_or_expired_secret_is_regenerated() {
        let ttl = Lifetimes::default();
        let good = next(&SecretData::new(), &hosts(), &ttl, at_day(0.0)).unwrap().unwrap();
        for key in [CA, CA_KEY, SERVING_CERT, SERVING_KEY] {
            let mut broken = good.clone();
            broken.remove(key);
            let repaired = next(&broken, &hosts(), &ttl, at_day(1.0)).unwrap().unwrap();
            assert!(accepts(&Material::of(&repaired).unwrap().bundle, &repaired, at_day(1.0)), "{key}");
        }
        let renewed = next(&good, &hosts(), &ttl, at_day(400.0)).unwrap().unwrap();
        assert!(accepts(&Material::of(&renewed).unwrap().bundle, &renewed, at_day(400.0)));
    }

    #[test]
    fn a_serving_certificate_never_outlives_its_ca() {
        let ttl = Lifetimes { serving: Duration::from_secs(400 * 86_400), ..Lifetimes::default() };
        let stored = next(&SecretData::new(), &hosts(), &ttl, at_day(0.0)).unwrap().unwrap();
        assert!(validity(&stored[SERVING_CERT]).unwrap().end <= validity(&stored[CA]).unwrap().end);
    }
}
