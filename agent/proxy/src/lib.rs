//! `regent proxy`: keeps client sessions open across a switchover.
//!
//! ```text
//!   agents ──► agent_watch ──► topology ──► Route ──┐
//!                                                   ▼
//!   client ◄──► relay + Tracker ◄──► server         session: hold, capture, log in again, restore
//! ```
//!
//! * No request is sent twice, and the proxy never reports an outcome that it does not know.
//! * A session moves only with no open transaction, outstanding reply or partly sent message.
//! * A session whose state cannot be restored is closed with a [`Cause`].
//! * The server decides every login.
//! * The proxy does no fencing. Held sessions time out by the proxy's own clock.
//!
//! The trackers and `topology` do no I/O.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod agent_watch;
mod agents;
mod args;
mod attachment;
mod casualties;
mod catalog_cache;
mod error;
mod maintenance;
mod metrics;
mod mysql;
mod peer;
mod postgres;
mod protocol;
mod relay;
mod route;
mod serve;
mod session;
mod shared;
mod status;
mod tls;
mod topology;
mod tracker;

pub use args::Args;
pub use error::Cause;
pub use serve::run;

/// The parsers, for the fuzzer. Not a stable interface.
#[doc(hidden)]
pub mod fuzzing {
    pub use crate::mysql::{HandshakeResponse, MysqlTracker};
    pub use crate::postgres::{PostgresTracker, ScramServer, Startup};
    pub use crate::tracker::{Gate, Phase, Tracker};
}
