//! The transport between agents: HTTP/1 over mutually authenticated TLS.
//!
//! ```text
//!   Raft ────► Heartbeat link ─┐
//!   Raft ────► Append link ────┼──► one listener of the peer ──► Raft, PeerHandler
//!   agent ───► Control link ───┘
//! ```
//!
//! Each traffic class has its own connections, opened in advance, so that a heartbeat or a command never waits behind an append,
//! a snapshot or a TLS handshake. A connection carries one request at a time. After a failure it is replaced, and no state
//! carries over.

mod address_book;
mod budget;
pub mod by_address;
mod clone_stream;
mod connection;
mod delays;
mod error;
mod inbound;
mod link;
pub(crate) mod network;
mod peers;
mod preconnect;
pub(crate) mod server;
mod socket;

use async_trait::async_trait;
use bytes::Bytes;
use regent_core::MemberId;
use regent_core::message::{PeerReply, PeerRequest};
use tokio::sync::mpsc;

pub use crate::compat::peer::*;
pub(crate) use address_book::AddressBook;
pub(crate) use budget::Budgets;
pub use clone_stream::CloneStream;
pub(crate) use delays::Delays;
pub use error::CallError;
pub(crate) use peers::Peers;
pub(crate) use preconnect::keep_connected;

/// Handles requests from other agents.
#[regent_compat::released_names]
#[async_trait]
pub trait PeerHandler: Send + Sync + 'static {
    /// Answers a request from another agent. `from` is the member ID in the sender's verified certificate. It is 0 for a joining
    /// member, which sends only `Join`. A `Join` for an ID other than `from` comes only from a joining member, or from a member
    /// that forwards it. The future is cancelled at the sender's deadline. `Propose` never arrives here, because this crate
    /// handles it.
    async fn handle(&self, from: MemberId, request: PeerRequest) -> PeerReply;

    /// Answers [`crate::Consensus::call_operation`] from a current member. `None` means that this agent has no such operations.
    async fn handle_operation(&self, _from: MemberId, _request: serde_json::Value) -> Option<serde_json::Value> {
        None
    }

    /// Starts streaming a clone of the data directory to `from`, in chunks of any size. The channel's capacity limits the memory
    /// use. The call is never cancelled, so it needs its own deadline. The channel closes if the receiver disconnects.
    ///
    /// # Errors
    ///
    /// A user-facing reason why this member cannot be the donor.
    #[released_as(donate)]
    async fn serve_clone(&self, from: MemberId) -> Result<mpsc::Receiver<std::io::Result<Bytes>>, String>;
}

/// The traffic class, which selects a message's connection pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TrafficClass {
    /// Heartbeats and leadership transfers.
    Heartbeat,
    /// Log entries and snapshots.
    Append,
    /// Calls between agents, and votes.
    Control,
}

/// A request's timeout in milliseconds, so that the callee stops when the caller has given up.
pub(crate) const TIMEOUT_HEADER: &str = "x-regent-timeout-ms";

/// The size limit of a Raft message. A snapshot is far below 1 MiB. The limit protects a pod's 128 MiB of agent memory, since
/// decoding holds a body twice.
pub(crate) const RAFT_BODY_MAX: usize = 16 << 20;

/// The size limit of a call between agents.
pub(crate) const CONTROL_BODY_MAX: usize = 8 << 20;

impl TrafficClass {
    pub(crate) const ALL: [Self; 3] = [Self::Heartbeat, Self::Append, Self::Control];

    pub(crate) fn body_max(self) -> usize {
        if self == Self::Control { CONTROL_BODY_MAX } else { RAFT_BODY_MAX }
    }
}
