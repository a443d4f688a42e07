//! How agents talk to each other: HTTP/1 over mutually authenticated TLS.
//!
//! ```text
//!   Raft ────────► Pulse  link ─┐
//!   Raft ────────► Append link ─┼──► one listener of the peer ──► Raft, PeerHandler
//!   agent ───────► Control link ┘
//! ```
//!
//! Each class has connections of its own, dialled in advance, so that a heartbeat or an order never waits behind an append, a
//! snapshot or a TLS handshake. A connection carries one exchange at a time; one that fails or times out is dropped and
//! another is dialled: no state outlives its connection.

mod address_book;
pub mod ask;
mod budget;
mod connection;
mod donation;
mod error;
mod link;
pub(crate) mod network;
mod peers;
mod served;
pub(crate) mod server;
mod socket;
mod warm;

use async_trait::async_trait;
use bytes::Bytes;
use regent_core::MemberId;
use regent_core::message::{PeerReply, PeerRequest};
use tokio::sync::mpsc;

pub(crate) use address_book::AddressBook;
pub(crate) use budget::Budgets;
pub use donation::Donation;
pub use error::CallError;
pub(crate) use peers::Peers;
pub(crate) use warm::keep_warm;

/// What an agent does with the calls of others.
#[async_trait]
pub trait PeerHandler: Send + Sync + 'static {
    /// Answers a call. `from` is taken from the caller's verified certificate; 0 for a newcomer, who sends `Join` only. Dropped when the caller's deadline has passed.
    /// `Join` for another id than `from` comes from members, who hand it on, and newcomers alone.
    /// `Propose` never arrives here: this crate answers it.
    async fn handle(&self, from: MemberId, request: PeerRequest) -> PeerReply;

    /// Starts to give a copy of the data directory to `from`, in chunks of any size. The channel's bound bounds the memory.
    /// It is never dropped half-way, so it needs a deadline of its own; a receiver that has hung up shows as a closed channel.
    ///
    /// # Errors
    ///
    /// Why there is none, for people.
    async fn donate(&self, from: MemberId) -> Result<mpsc::Receiver<std::io::Result<Bytes>>, String>;
}

/// Which connections a message takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    /// A leader's heartbeats, and its word that it hands the leadership on.
    Pulse,
    /// Log entries and snapshots.
    Append,
    /// Calls between agents, and votes.
    Control,
}

/// A request's deadline in milliseconds, so that the callee stops when nobody waits any more.
pub(crate) const TIMEOUT_HEADER: &str = "x-regent-timeout-ms";

/// Largest body of a Raft message: a snapshot of the replicated state is far below 1 MiB. In a pod an agent has 128 MiB, and a body is
/// held twice while it is decoded.
pub(crate) const RAFT_BODY_MAX: usize = 16 << 20;

/// Largest body of a call.
pub(crate) const CONTROL_BODY_MAX: usize = 8 << 20;

// === impl Class ===

impl Class {
    pub(crate) const ALL: [Self; 3] = [Self::Pulse, Self::Append, Self::Control];

    pub(crate) fn body_max(self) -> usize {
        if self == Self::Control { CONTROL_BODY_MAX } else { RAFT_BODY_MAX }
    }
}
