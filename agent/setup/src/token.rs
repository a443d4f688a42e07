//! The join token, `SECRET.EXPIRY.PIN`. The pin is the SHA-256 of the CA certificate.

use anyhow::Context as _;
use jiff::Timestamp;
use regent_core::Reason;
use regent_node::random;
use ring::digest::{SHA256, digest};

pub(crate) const RENEW_HINT: &str = "run `regent init` on the first host again, and use the line that it prints";

pub(crate) struct Token {
    pub(crate) secret: String,
    /// Used only to distinguish an expired token from a closed port. The join service enforces the expiry.
    pub(crate) expires: Timestamp,
    pub(crate) pin: String,
}

impl Token {
    pub(crate) fn parse(text: &str) -> anyhow::Result<Self> {
        let parse = || {
            let [secret, expires, pin] = text.trim().split('.').collect::<Vec<_>>()[..] else { return None };
            let expires = Timestamp::from_second(expires.parse().ok()?).ok()?;
            (secret.len() == 32 && pin.len() == 64).then(|| Self { secret: secret.to_owned(), expires, pin: pin.to_owned() })
        };
        parse().with_context(|| Reason::AccessDenied.tag("the join token is malformed: copy all of it from `regent init`"))
    }

    pub(crate) fn reveal(&self) -> String {
        format!("{}.{}.{}", self.secret, self.expires.as_second(), self.pin)
    }
}

/// 128 random bits in 32 characters, the most that MySQL allows in a replication password.
pub(crate) fn random_secret() -> String {
    format!("{:016x}{:016x}", random::number(), random::number())
}

pub(crate) fn sha256(bytes: impl AsRef<[u8]>) -> String {
    hex::encode(digest(&SHA256, bytes.as_ref()))
}
