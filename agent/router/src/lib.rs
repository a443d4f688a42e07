//! TCP router in every agent: read-write connections to the primary of the newest epoch, read-only ones to its replicas.
//!
//! ```text
//!   agent ── set(Route) ──► [ RouterHandle ] ── watch ──► [ connections ]
//!
//!   client ──► read-write port ──► hold until the primary is writable ──► primary
//!   client ──► read-only port  ──► replicas (round robin), or the primary if there is none
//! ```
//!
//! The router never returns to an older fencing token. When the primary changes or stops being writable, its connections are
//! reset, so that clients notice at once. New connections are held for a bounded time instead of being refused. Fencing does not
//! depend on the router.

mod compat;
mod connection;
mod counting_stream;
pub mod fuzzing;
mod hold;
mod listener;
mod memory;
mod metrics;
mod pending_login;
mod polled_socket;
mod prefetch;
mod proxy_protocol;
mod relay;
mod route;
mod router;
mod session;
mod table;
mod worker;
mod worker_pool;

pub use crate::compat::root::*;
pub use memory::connections_that_fit;
pub use metrics::RouterMetrics;
pub use pending_login::FirstSender;
pub use route::{Route, Token};
pub use router::{Router, RouterError, RouterHandle, RouterOptions};
