//! The names that renamed items had in release `0207943d`. They stay for programs written against it.

use rustls::crypto::CryptoProvider;

use crate::SignedBy;

pub(crate) mod root {
    pub use crate::{
        begin_rotation as begin, cross_certs as links, expires_at as ends, finish_rotation as end, key_fingerprint as key_of,
        parse_cas as cas,
    };
}

#[doc(hidden)]
impl SignedBy {
    pub fn anybody(provider: &CryptoProvider) -> Self {
        Self::insecure(provider)
    }
}
