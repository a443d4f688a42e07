//! What the router and the proxy both need to forward connections.

mod dns;
mod gauged;
pub mod socket;
pub mod user_timeout;

pub use dns::DnsCache;
pub use gauged::Gauged;
