//! Raft among the agents: replicated state, leadership and peer transport.
//!
//! ```text
//!   agent ──► Consensus ── propose, read_index, call ──► peers
//!     ▲           │
//!     │           ├── state(), leadership(), failure()    watch channels
//!     └─ PeerHandler ◄── calls of other agents
//!                 └── raft_dir: identity.json, raft.redb
//! ```
//!
//! Architecture invariants: only this crate uses openraft and redb. It makes no decision about databases. It never reports an
//! unknown outcome as applied.

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::unwrap_used))]

mod compat;
#[cfg(test)]
mod compatibility;
pub mod consensus;
pub mod decoders;
pub mod identity;
pub mod peer;
mod quorum_loss;
mod raft;
#[cfg(test)]
mod stalled_disk;
mod store;
pub mod tls;

pub use crate::compat::root::*;
pub use consensus::leadership::Leadership;
pub use consensus::options::{Options, Timings, UnsafeTimings};
pub use consensus::propose::ProposeError;
pub use consensus::view::{PeerRaftView, RaftView};
pub use consensus::{Consensus, InitialiseError, MembershipError, ReadError, StartError};
pub use identity::{DirStatus, Identity, IdentityError};
pub use peer::by_address::call_address;
pub use peer::{CallError, CloneStream, PeerHandler};
pub use quorum_loss::{last_state, recover_quorum};
pub use store::{AppliedState, DiskError};
pub use tls::{Holder, PeerName, Tls, TlsError, certs};
