//! Encrypts the session state that the browser stores. So replicas share no state, and the page holds no readable Kubernetes token.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hyper::StatusCode;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce};
use ring::hkdf::{HKDF_SHA256, Salt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::rest::problem::Problem;

/// Distinguishes a session from a Kubernetes token.
pub(super) const PREFIX: &str = "regent~";

/// A value decrypts only for the purpose that it was encrypted for.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    Session = 0,
    Renewal = 1,
    LoginAttempt = 2,
}

pub(super) struct SessionCipher(LessSafeKey);

impl SessionCipher {
    pub(super) fn derive(secret: &[u8]) -> Self {
        let extracted = Salt::new(HKDF_SHA256, b"regent console session").extract(secret);
        Self(LessSafeKey::new(extracted.expand(&[], &CHACHA20_POLY1305).expect("HKDF can produce one key").into()))
    }

    pub(super) fn encrypt(&self, purpose: Purpose, value: &impl Serialize, expires_ms: u64) -> String {
        let (nonce, mut bytes) = (rand::random::<[u8; NONCE_LEN]>(), json!([value, expires_ms]).to_string().into_bytes());
        self.0
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from([purpose as u8]), &mut bytes)
            .expect("a token is far below the cipher's size limit");
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode([&nonce[..], &bytes].concat()))
    }

    /// Returns the value and its expiry in Unix milliseconds.
    pub(super) fn decrypt_unexpired<T: DeserializeOwned>(
        &self,
        purpose: Purpose,
        text: &str,
        now_ms: u64,
    ) -> Result<(T, u64), Problem> {
        let valid = self.decrypt(purpose, text).filter(|(_, expires_ms)| now_ms < *expires_ms);
        valid.ok_or_else(|| Problem::new(StatusCode::UNAUTHORIZED, "the login has expired", "log in again"))
    }

    fn decrypt<T: DeserializeOwned>(&self, purpose: Purpose, text: &str) -> Option<(T, u64)> {
        let mut bytes = URL_SAFE_NO_PAD.decode(text.strip_prefix(PREFIX)?).ok()?;
        let (nonce, sealed) = bytes.split_first_chunk_mut()?;
        let plain = self.0.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from([purpose as u8]), sealed).ok()?;
        serde_json::from_slice(plain).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_decrypts_only_if_intact_unexpired_and_with_its_key_and_purpose() {
        let encrypted = SessionCipher::derive(b"a").encrypt(Purpose::Session, &7, 100);
        let decrypt = |key: &[u8], purpose, text: &str, now_ms| {
            SessionCipher::derive(key).decrypt_unexpired::<u8>(purpose, text, now_ms).ok()
        };
        assert_eq!(decrypt(b"a", Purpose::Session, &encrypted, 99), Some((7, 100)));
        assert_eq!(decrypt(b"a", Purpose::Session, &encrypted, 100), None);
        assert_eq!(decrypt(b"a", Purpose::Renewal, &encrypted, 0), None);
        assert_eq!(decrypt(b"b", Purpose::Session, &encrypted, 0), None);
        assert!((0..encrypted.len()).all(|length| decrypt(b"a", Purpose::Session, &encrypted[..length], 0).is_none()));
    }
}
