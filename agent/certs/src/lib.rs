//! The certificates of a cluster's agents: identities, issuance and CA rotation.
//!
//! ```text
//!   CA of one cluster ──► m1.pem   URI spiffe://regent/<cluster>/1       DNS regent-m1
//!                    ├──► m2.pem   URI spiffe://regent/<cluster>/2       DNS regent-m2
//!                    └──► client.pem  URI spiffe://regent/<cluster>/client
//!
//!   rotation:  old ──► old, new ──► new       the trusted CAs
//!                       └─ new certificates include a cross-certificate signed by the old CA. Peers that trust only the
//!                          old CA accept them too, so members may install the new files in any order
//! ```
//!
//! Architecture invariant: handles only files and text, and does no network I/O.

#![cfg_attr(test, allow(clippy::disallowed_methods))]
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod authority;
mod compat;
mod issuance;
mod name;
mod rotation;
mod system_roots;
mod verifier;

pub use crate::compat::root::*;
pub use authority::{Ca, cross_certs, expires_at, key_fingerprint, parse_cas, signed_by};
#[doc(hidden)]
pub use issuance::create_until;
pub use issuance::{CertsError, Files, Issued, create, files, issue};
pub use name::{Holder, PeerName};
pub use rotation::{NewCa, add_hosts, begin_rotation, drop_old, finish_rotation, new_ca, renew};
pub use system_roots::client_with_system_roots;
pub use verifier::SignedBy;
