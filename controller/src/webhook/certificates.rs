//! The webhook's own CA and serving certificate, and when they are replaced. Pure: time and what is stored go in, what to store
//! comes out.
//!
//! ```text
//!   Current ── a third of the CA's life is left ──► Announced ── overlap ──► Switched ── overlap ──► Current
//!   bundle: old                                     bundle: old, new         bundle: old, new        bundle: new
//!   serves: by old                                  serves: by old           serves: by new          serves: by new
//! ```
//!
//! So an API server that has seen either bundle can check either certificate, however late it hears of the change.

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

/// What the Secret holds, by key.
pub type Stored = BTreeMap<String, Vec<u8>>;

/// How long things live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lives {
    /// Of a CA.
    pub ca: Duration,
    /// Of a serving certificate.
    pub serving: Duration,
    /// How long old and new are both good, before and after the switch: the time for every API server to hear of a bundle.
    pub overlap: Duration,
}

/// What is served and trusted now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Material {
    /// Certificates of all CAs to trust, PEM.
    pub bundle: Vec<u8>,
    /// The serving certificate, PEM.
    pub certificate: Vec<u8>,
    /// Its key, PEM.
    pub key: Vec<u8>,
    /// When it ends.
    pub end: Timestamp,
}

/// A certificate cannot be made.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// Key or certificate cannot be made.
    #[error("cannot create a certificate: {0}")]
    Crypto(#[from] rcgen::Error),
    /// A time that no calendar holds.
    #[error("cannot create a certificate: {0}")]
    Time(#[from] jiff::Error),
    /// What was just made cannot be read.
    #[error("the certificate that was just made cannot be read back")]
    Unreadable,
}

const CA: &str = "ca.crt";
const CA_KEY: &str = "ca.key";
const NEXT_CA: &str = "next-ca.crt";
const NEXT_CA_KEY: &str = "next-ca.key";
const OLD_CA: &str = "old-ca.crt";
const SERVING: &str = "tls.crt";
const SERVING_KEY: &str = "tls.key";
/// When the phase began: seconds since 1970.
const SINCE: &str = "phase-since";
/// Things are replaced when less than this part of their life is left.
const RENEW_AT: f64 = 1.0 / 3.0;

// === impl Lives ===

impl Default for Lives {
    fn default() -> Self {
        let days = |days: u64| Duration::from_secs(days * 24 * 3600);
        Self { ca: days(365), serving: days(90), overlap: Duration::from_secs(3600) }
    }
}

// === impl Material ===

impl Material {
    /// What `stored` says; `None` if something is missing or cannot be read.
    #[must_use]
    pub fn of(stored: &Stored) -> Option<Self> {
        let bundle = [CA, NEXT_CA, OLD_CA].into_iter().filter_map(|key| stored.get(key)).flatten().copied().collect();
        let (certificate, key) = (stored.get(SERVING)?.clone(), stored.get(SERVING_KEY)?.clone());
        stored.get(CA)?;
        let end = validity(&certificate)?.end;
        Some(Self { bundle, certificate, key, end })
    }
}

/// When a certificate in PEM is valid.
#[must_use]
pub fn validity(pem: &[u8]) -> Option<Validity> {
    Validity::of(&CertificateDer::from_pem_slice(pem).ok()?)
}

/// What to store next, for a server of these host names; `None` when all is well.
///
/// # Errors
/// When a certificate cannot be made.
pub fn next(stored: &Stored, hosts: &[String], lives: &Lives, now: Timestamp) -> Result<Option<Stored>, CertificateError> {
    let ca = stored.get(CA).filter(|_| stored.contains_key(CA_KEY)).and_then(|pem| validity(pem));
    let serving = stored.get(SERVING).filter(|_| stored.contains_key(SERVING_KEY)).and_then(|pem| validity(pem));
    let (Some(ca), Some(serving)) = (ca, serving) else { return fresh(stored, hosts, lives, now).map(Some) };
    if ca.end <= now {
        // Nobody trusts it any more: nothing to overlap.
        return fresh(stored, hosts, lives, now).map(Some);
    }
    let mut after = stored.clone();
    let waited = since(stored).is_none_or(|since| now.duration_since(since) >= signed(lives.overlap));
    if stored.contains_key(NEXT_CA) && stored.contains_key(NEXT_CA_KEY) {
        if !waited && serving.end > now {
            return Ok(None);
        }
        // Switch.
        let old = after.remove(CA);
        let (next, key) = (after.remove(NEXT_CA), after.remove(NEXT_CA_KEY));
        after.extend(
            [(OLD_CA, old), (CA, next), (CA_KEY, key)].into_iter().filter_map(|(name, pem)| Some((name.to_owned(), pem?))),
        );
        serve(&mut after, hosts, lives, now)?;
        begin_phase(&mut after, now);
        return Ok(Some(after));
    }
    if stored.contains_key(OLD_CA) && waited {
        after.remove(OLD_CA);
        begin_phase(&mut after, now);
        return Ok(Some(after));
    }
    if ca.left(now) < RENEW_AT && !stored.contains_key(OLD_CA) {
        let (certificate, key) = authority(lives, now)?;
        after.extend([(NEXT_CA.to_owned(), certificate), (NEXT_CA_KEY.to_owned(), key)]);
        begin_phase(&mut after, now);
        return Ok(Some(after));
    }
    if serving.left(now) < RENEW_AT && serving.end < ca.end {
        serve(&mut after, hosts, lives, now)?;
        return Ok(Some(after));
    }
    Ok(None)
}

/// All of ours anew; what else is in the Secret stays.
fn fresh(before: &Stored, hosts: &[String], lives: &Lives, now: Timestamp) -> Result<Stored, CertificateError> {
    let (certificate, key) = authority(lives, now)?;
    let mut stored = before.clone();
    stored.retain(|name, _| ![NEXT_CA, NEXT_CA_KEY, OLD_CA].contains(&name.as_str()));
    stored.extend([(CA.to_owned(), certificate), (CA_KEY.to_owned(), key)]);
    serve(&mut stored, hosts, lives, now)?;
    begin_phase(&mut stored, now);
    Ok(stored)
}

fn begin_phase(stored: &mut Stored, now: Timestamp) {
    stored.insert(SINCE.to_owned(), now.as_second().to_string().into_bytes());
}

fn since(stored: &Stored) -> Option<Timestamp> {
    let seconds = std::str::from_utf8(stored.get(SINCE)?).ok()?.parse().ok()?;
    Timestamp::from_second(seconds).ok()
}

fn authority(lives: &Lives, now: Timestamp) -> Result<(Vec<u8>, Vec<u8>), CertificateError> {
    let key = KeyPair::generate()?;
    let mut params = authority_params();
    validate(&mut params, now, lives.ca)?;
    let certificate = params.self_signed(&key)?;
    Ok((certificate.pem().into_bytes(), key.serialize_pem().into_bytes()))
}

fn authority_params() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = named("regent webhook CA");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// Puts a new serving certificate of the CA in `stored` there.
fn serve(stored: &mut Stored, hosts: &[String], lives: &Lives, now: Timestamp) -> Result<(), CertificateError> {
    let text = |key: &str| stored.get(key).and_then(|pem| std::str::from_utf8(pem).ok()).ok_or(CertificateError::Unreadable);
    let issuer = Issuer::new(authority_params(), KeyPair::from_pem(text(CA_KEY)?)?);
    let ca = stored.get(CA).and_then(|pem| validity(pem)).ok_or(CertificateError::Unreadable)?;
    let mut params = CertificateParams::new(hosts.to_vec())?;
    params.distinguished_name = named("regent webhook");
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    // Never past its CA.
    let left = Duration::try_from(ca.end.duration_since(now)).unwrap_or_default();
    validate(&mut params, now, lives.serving.min(left))?;
    let key = KeyPair::generate()?;
    let certificate = params.signed_by(&key, &issuer)?;
    stored.insert(SERVING.to_owned(), certificate.pem().into_bytes());
    stored.insert(SERVING_KEY.to_owned(), key.serialize_pem().into_bytes());
    Ok(())
}

fn named(common_name: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    name
}

/// From an hour ago, for clocks that are behind.
fn validate(params: &mut CertificateParams, now: Timestamp, life: Duration) -> Result<(), CertificateError> {
    let at = |second: i64| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(u64::try_from(second).unwrap_or(0));
    params.not_before = at(now.as_second() - 3600);
    params.not_after = at(now.checked_add(signed(life))?.as_second());
    Ok(())
}

fn signed(duration: Duration) -> jiff::SignedDuration {
    jiff::SignedDuration::try_from(duration).unwrap_or(jiff::SignedDuration::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: &str = "hook.regent.svc";

    fn hosts() -> Vec<String> {
        vec![HOST.to_owned()]
    }

    fn at(days: f64) -> Timestamp {
        #[allow(clippy::cast_possible_truncation, reason = "some years of seconds")]
        Timestamp::from_second(1_800_000_000 + (days * 86_400.0) as i64).unwrap()
    }

    /// Whether a client that trusts `bundle` accepts what `stored` serves.
    fn accepts(bundle: &[u8], stored: &Stored, now: Timestamp) -> bool {
        let mut roots = rustls::RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(bundle) {
            roots.add(certificate.unwrap()).unwrap();
        }
        let provider = std::sync::Arc::new(rustls::crypto::ring::default_provider());
        let verifier = rustls::client::WebPkiServerVerifier::builder_with_provider(roots.into(), provider).build().unwrap();
        let leaf = CertificateDer::from_pem_slice(&stored[SERVING]).unwrap();
        let seconds = u64::try_from(now.as_second()).unwrap();
        let now = rustls::pki_types::UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        use rustls::client::danger::ServerCertVerifier;
        verifier.verify_server_cert(&leaf, &[], &HOST.try_into().unwrap(), &[], now).is_ok()
    }

    #[test]
    fn an_empty_secret_is_filled_and_then_left_alone() {
        let lives = Lives::default();
        let stored = next(&Stored::new(), &hosts(), &lives, at(0.0)).unwrap().unwrap();
        assert!(accepts(&Material::of(&stored).unwrap().bundle, &stored, at(1.0)));
        for day in 0..60 {
            assert_eq!(next(&stored, &hosts(), &lives, at(f64::from(day))).unwrap(), None, "day {day}");
        }
    }

    #[test]
    fn for_ten_years_a_client_that_is_late_by_the_overlap_accepts_what_is_served() {
        // Two steps of the loop below.
        let lives = Lives { overlap: Duration::from_secs(86_400), ..Lives::default() };
        let mut stored = next(&Stored::new(), &hosts(), &lives, at(0.0)).unwrap().unwrap();
        let mut late = Material::of(&stored).unwrap().bundle;
        let mut cas = std::collections::BTreeSet::from([stored[CA].clone()]);
        for half_days in 0..(3650 * 2) {
            let now = at(f64::from(half_days) / 2.0);
            let before = Material::of(&stored).unwrap().bundle;
            if let Some(after) = next(&stored, &hosts(), &lives, now).unwrap() {
                stored = after;
            }
            let fresh = Material::of(&stored).unwrap().bundle;
            assert!(accepts(&late, &stored, now) && accepts(&before, &stored, now) && accepts(&fresh, &stored, now), "{now}");
            late = before;
            cas.insert(stored[CA].clone());
        }
        assert!(cas.len() >= 10, "the CA was replaced {} times", cas.len());
    }

    #[test]
    fn a_broken_or_expired_secret_is_made_anew() {
        let lives = Lives::default();
        let good = next(&Stored::new(), &hosts(), &lives, at(0.0)).unwrap().unwrap();
        for key in [CA, CA_KEY, SERVING, SERVING_KEY] {
            let mut broken = good.clone();
            broken.remove(key);
            let mended = next(&broken, &hosts(), &lives, at(1.0)).unwrap().unwrap();
            assert!(accepts(&Material::of(&mended).unwrap().bundle, &mended, at(1.0)), "{key}");
        }
        let late = next(&good, &hosts(), &lives, at(400.0)).unwrap().unwrap();
        assert!(accepts(&Material::of(&late).unwrap().bundle, &late, at(400.0)));
    }

    #[test]
    fn a_serving_certificate_never_outlives_its_ca() {
        let lives = Lives { serving: Duration::from_secs(400 * 86_400), ..Lives::default() };
        let stored = next(&Stored::new(), &hosts(), &lives, at(0.0)).unwrap().unwrap();
        assert!(validity(&stored[SERVING]).unwrap().end <= validity(&stored[CA]).unwrap().end);
    }
}
