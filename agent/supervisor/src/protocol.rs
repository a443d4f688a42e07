//! The protocol between agent and supervisor: one JSON object per line over a unix socket.
//!
//! The agent sends [`Request`]s, each with an id of its choice; the supervisor answers each with one [`Event::Reply`] and
//! sends other events as they happen. One agent at a time: a new connection replaces the old one.

mod job;
mod reply;
mod rpc;
mod start;

use serde::{Deserialize, Serialize};

pub use crate::compat::protocol::*;
pub use job::{ExternalDir, Job, Tool};
pub use reply::{Exited, Hello, LogPoint, OldLog, OldLogs, Refusal, RefusalKind, RpcReply, Usage};
pub use rpc::{DataRead, Expiry, Rpc, StopMode};
pub use start::{FileContent, FormerPrimary, Start, StartRepair};

/// The version that both sides must have.
pub const PROTOCOL_VERSION: u32 = 6;

/// A line longer than this is an error, and ends the connection.
pub const LINE_MAX: usize = 1 << 20;

/// From the agent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Request {
    /// Chosen by the agent, returned in the reply.
    pub id: u64,
    /// The requested operation.
    pub what: Rpc,
}

/// From the supervisor.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// The reply to the request with this id.
    Reply { id: u64, result: Result<RpcReply, Refusal> },
    /// The server is certain to exit, and [`Event::Exited`] follows. Sent if the exit is slow, because the kernel is still
    /// releasing memory and I/O, or because other server processes remain. Until then, the server counts as running.
    Dying {
        /// Identifies which start of the server this belongs to.
        run: u64,
    },
    /// The server has ended, and its whole process tree is verified empty.
    Exited(Exited),
    /// A line that the running job wrote to standard error.
    Progress {
        /// The line, at most 4096 bytes.
        line: String,
    },
    /// The supervisor received SIGTERM or SIGINT. The agent should switch over and stop.
    ShutdownRequested,
}
