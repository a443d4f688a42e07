//! TCP router in every agent: read-write connections to the primary of the newest epoch, read-only ones to its replicas.
//!
//! ```text
//!   agent ── set(Route) ──► [ RouterHandle ] ── watch ──► [ connections ]
//!
//!   client ──► read-write port ──► hold until the primary is writable ──► primary
//!   client ──► read-only port  ──► replicas in turn, the primary where there is none
//! ```
//!
//! The router never goes back to an older fencing token. When the primary changes or stops being writable, connections to it
//! are cut by a reset, so that clients notice at once; new ones are held for a bounded time instead of being refused.
//! It is no fence: a server is safe without it.

mod connection;
mod counted;
mod hold;
mod lane;
mod lanes;
mod listener;
mod memory;
mod metrics;
mod origins;
pub mod passing;
mod pending_login;
mod polled;
mod prefetch;
mod relay;
mod route;
mod router;
mod session;
mod table;

pub use memory::connections_that_fit;
pub use metrics::RouterMetrics;
pub use pending_login::Speaks;
pub use route::{Route, Token};
pub use router::{Router, RouterError, RouterHandle, RouterOptions};
