//! The protocol between agent and supervisor: one JSON object per line over a unix socket.
//!
//! The agent sends [`Request`]s, each with an id of its choice; the supervisor answers each with one [`Event::Reply`] and
//! sends other events as they happen. One agent at a time: a new connection replaces the old one.

mod ask;
mod done;
mod job;
mod start;

use serde::{Deserialize, Serialize};

pub use ask::{Ask, Expiry, StopMode};
pub use done::{Done, Exited, Hello, Refusal, RefusalKind, Usage};
pub use job::{Home, Job, Tool};
pub use start::{FileContent, Mend, Replaced, Start};

/// The version that both sides must have.
pub const PROTOCOL_VERSION: u32 = 6;

/// A line longer than this is an error, and ends the connection.
pub const LINE_MAX: usize = 1 << 20;

/// From the agent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Request {
    /// Chosen by the agent, returned in the reply.
    pub id: u64,
    /// What to do.
    pub what: Ask,
}

/// From the supervisor.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// To one request.
    Reply {
        /// Its id.
        id: u64,
        /// How it went.
        result: Result<Done, Refusal>,
    },
    /// The server can do nothing any more but end; [`Event::Exited`] follows. Comes where that takes a while: memory and I/O of the
    /// process are cleared away, or others of its tree still live. Not proof that anything has ended.
    Dying {
        /// Which run.
        run: u64,
    },
    /// The server has ended, and its whole process tree is verified empty.
    Exited(Exited),
    /// A line that the running job wrote to standard error.
    Progress {
        /// The line, at most 4096 bytes.
        line: String,
    },
    /// Somebody sent SIGTERM or SIGINT to the supervisor: the agent should hand over and stop.
    ShutdownRequested,
}
