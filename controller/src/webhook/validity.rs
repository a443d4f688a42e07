//! The validity period of a certificate.

use jiff::Timestamp;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// `notBefore`.
    pub begin: Timestamp,
    /// `notAfter`.
    pub end: Timestamp,
}

impl Validity {
    /// Reads a DER certificate. `None` if it is invalid.
    #[must_use]
    pub fn of(der: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let validity = certificate.validity();
        let [begin, end] = [validity.not_before, validity.not_after].map(|time| Timestamp::from_second(time.timestamp()).ok());
        Some(Self { begin: begin?, end: end? })
    }

    /// The remaining fraction of the validity period at `now`, from 0 to 1.
    #[must_use]
    pub fn left(&self, now: Timestamp) -> f64 {
        let total = (self.end.as_second() - self.begin.as_second()).max(1);
        let left = (self.end.as_second() - now.as_second()).clamp(0, total);
        #[allow(clippy::cast_precision_loss, reason = "seconds of some years")]
        let fraction = left as f64 / total as f64;
        fraction
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validity_is_read_from_utc_time_and_generalized_time() {
        for (year, end) in [(2031, "2031-02-03T00:00:00Z"), (2060, "2060-02-03T00:00:00Z")] {
            let mut params = rcgen::CertificateParams::new(vec!["a.example".to_owned()]).unwrap();
            params.not_before = rcgen::date_time_ymd(2026, 1, 2);
            params.not_after = rcgen::date_time_ymd(year, 2, 3);
            let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
            let validity = Validity::of(certificate.der()).unwrap();
            assert_eq!(validity.begin, "2026-01-02T00:00:00Z".parse().unwrap());
            assert_eq!(validity.end, end.parse().unwrap());
        }
    }

    #[test]
    fn malformed_certificate_yields_no_validity_period() {
        for junk in [&b""[..], b"0", b"\x30\x82", b"\x30\x03\x30\x01\x02", &[0xff; 64]] {
            assert_eq!(Validity::of(junk), None);
        }
    }
}
