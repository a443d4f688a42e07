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
//! Architecture invariants: only this crate names openraft and redb; it makes no decision about databases; it never says that a
//! command was applied when it is not known to be.

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::unwrap_used))]

#[cfg(test)]
mod compatibility;
pub mod consensus;
pub mod identity;
pub mod passing;
pub mod peer;
mod quorum_loss;
mod raft;
#[cfg(test)]
mod stalled_disk;
mod store;
pub mod tls;

pub use consensus::leadership::Leadership;
pub use consensus::options::{Options, Timings, UnsafeTimings};
pub use consensus::propose::ProposeError;
pub use consensus::view::{PeerRaftView, RaftView};
pub use consensus::{Consensus, InitialiseError, MembershipError, ReadError, StartError};
pub use identity::{Identity, IdentityError, Standing};
pub use peer::ask::ask;
pub use peer::{CallError, Donation, PeerHandler};
pub use quorum_loss::{go_on_alone, last_state};
pub use store::{Agreed, DiskError};
pub use tls::{Holder, PeerName, Tls, TlsError, certs};
