//! Challenge-response logins without the password.
//!
//! In each method the client masks a key that it derives from its password. The server's verifier removes the mask. With that
//! key, the proxy can answer the challenge of another server that has the same verifier.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest as _, Md5};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use ring::hmac;
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq as _;

/// An authentication method.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Method {
    /// PostgreSQL's SCRAM-SHA-256. The challenge is the `AuthMessage` of RFC 5802.
    Scram,
    /// PostgreSQL's `md5`.
    Md5,
    /// `mysql_native_password`.
    NativePassword,
    /// The fast path of `caching_sha2_password`.
    CachingSha2,
}

/// A client's response to an authentication challenge.
#[derive(Clone, Serialize, Deserialize)]
pub struct Proof {
    pub method: Method,
    pub challenge: Vec<u8>,
    pub response: Vec<u8>,
}

/// What a server stores in place of a password.
#[derive(Clone, Serialize, Deserialize)]
pub struct Verifier {
    method: Method,
    stored: Vec<u8>,
    /// SCRAM's `ServerKey`.
    server_key: Vec<u8>,
}

impl Method {
    /// The response that proves knowledge of `key`.
    #[must_use]
    pub fn respond(self, key: &[u8], challenge: &[u8]) -> Vec<u8> {
        match self {
            Self::Md5 => format!("md5{}", hex::encode(self.hash(&[key, challenge].concat()))).into_bytes(),
            _ => self.mask(key, &self.hash(key), challenge),
        }
    }

    fn hash(self, bytes: &[u8]) -> Vec<u8> {
        match self {
            Self::Md5 => Md5::digest(bytes).to_vec(),
            Self::NativePassword => digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes).as_ref().to_vec(),
            Self::Scram | Self::CachingSha2 => digest(&SHA256, bytes).as_ref().to_vec(),
        }
    }

    /// Turns a key into a response, and a response into the key.
    fn mask(self, bytes: &[u8], stored: &[u8], challenge: &[u8]) -> Vec<u8> {
        let mask = match self {
            Self::Scram => sign(stored, challenge),
            Self::NativePassword => self.hash(&[challenge, stored].concat()),
            Self::CachingSha2 | Self::Md5 => self.hash(&[stored, challenge].concat()),
        };
        bytes.iter().zip(mask).map(|(byte, mask)| byte ^ mask).collect()
    }
}

impl Verifier {
    /// Parses `pg_authid.rolpassword`, or the `authentication_string` of `mysql_native_password`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (method, stored, server_key) = if let Some(scram) = text.strip_prefix("SCRAM-SHA-256$") {
            let (stored, server) = scram.split_once('$')?.1.split_once(':')?;
            (Method::Scram, STANDARD.decode(stored).ok()?, STANDARD.decode(server).ok()?)
        } else if let Some(hash) = text.strip_prefix("md5") {
            (Method::Md5, hash.into(), Vec::new())
        } else {
            (Method::NativePassword, hex::decode(text.strip_prefix('*')?).ok()?, Vec::new())
        };
        Some(Self { method, stored, server_key })
    }

    /// The entry that MySQL keeps for `password` in its `caching_sha2_password` cache.
    #[must_use]
    pub fn caching_sha2(password: &[u8]) -> Self {
        let method = Method::CachingSha2;
        Self { method, stored: method.hash(&method.hash(password)), server_key: Vec::new() }
    }

    /// The client's key, if the proof is valid.
    #[must_use]
    pub fn recover_key(&self, proof: &Proof) -> Option<Vec<u8>> {
        let key = match self.method {
            Method::Md5 => self.stored.clone(),
            method => Some(method.mask(&proof.response, &self.stored, &proof.challenge))
                .filter(|key| method.hash(key).ct_eq(&self.stored).into())?,
        };
        let matches = self.method.respond(&key, &proof.challenge).ct_eq(&proof.response);
        (proof.method == self.method && bool::from(matches)).then_some(key)
    }

    /// SCRAM's `ServerSignature`.
    #[must_use]
    pub fn server_signature(&self, auth_message: &[u8]) -> Vec<u8> {
        sign(&self.server_key, auth_message)
    }
}

fn sign(key: &[u8], message: &[u8]) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), message).as_ref().to_vec()
}
