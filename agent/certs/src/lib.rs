//! The certificates of a cluster's agents: identities, issuance and CA rotation.
//!
//! ```text
//!   CA of one cluster ──► m1.pem   URI spiffe://regent/<cluster>/1       DNS regent-m1
//!                    ├──► m2.pem   URI spiffe://regent/<cluster>/2       DNS regent-m2
//!                    └──► client.pem  URI spiffe://regent/<cluster>/client
//!
//!   a change:  old ──► old, new ──► new       what is trusted
//!                       └─ new's certificates are shown with a link, which old has signed: whoever trusts only old
//!                          trusts them too, so that members may take the new files in any order
//! ```
//!
//! Architecture invariant: handles only files and text, and does no network I/O.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod authority;
mod make;
mod name;
mod replace;
mod signed;

pub use authority::{Ca, cas, ends, key_of, links, signed_by};
#[doc(hidden)]
pub use make::create_until;
pub use make::{CertsError, Files, Issued, create, files, issue};
pub use name::{Holder, PeerName};
pub use replace::{NewCa, add_hosts, begin, drop_old, end, new_ca, renew};
pub use signed::SignedBy;
