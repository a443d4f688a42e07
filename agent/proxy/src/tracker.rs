//! What the state machines of both wire protocols have in common.

use std::sync::LazyLock;

use bytes::{Buf as _, BytesMut};
use regex::bytes::Regex;

use crate::error::Cause;

/// A tracker buffers at most this much of one message. The rest streams through.
pub(crate) const HEAD_MAX: usize = 1 << 20;
/// The most state that the proxy keeps for one session.
pub(crate) const STATE_BYTES_MAX: usize = 16 << 20;
/// How many follow-ups (requests that read the previous request's result) may pass while new requests are held.
const FOLLOW_UPS_MAX: u8 = 8;

/// Which of a client's requests go to the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gate {
    /// All requests.
    Open,
    /// Only requests of the open transaction.
    FinishTransaction,
    /// Only the rest of a request that has begun.
    FinishRequest,
}

/// How far a session is from a point where it can move to a new primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Between transactions.
    Idle,
    /// Between the requests of a transaction.
    InTransaction,
    /// A request or a reply is incomplete.
    Busy,
    /// A replication connection.
    Replication,
    /// The client has sent its quit message.
    Quitting,
}

/// Tracks the messages of one session. It moves the bytes that may be forwarded from `input` to `output`, and leaves the rest.
#[regent_compat::released_names]
pub trait Tracker {
    /// Handles bytes from the client.
    #[released_as(client_data)]
    fn forward_client_data(&mut self, input: &mut BytesMut, output: &mut BytesMut, gate: Gate) -> Result<(), Cause>;
    /// Handles bytes from the server.
    #[released_as(server_data)]
    fn forward_server_data(&mut self, input: &mut BytesMut, output: &mut BytesMut) -> Result<(), Cause>;
    /// The session's phase after the bytes forwarded so far.
    fn phase(&self) -> Phase;
    /// Whether the next request may read a result of the previous one, as `SELECT lastval()` does.
    fn expects_follow_up(&self) -> bool;
}

impl Gate {
    /// Whether a new request may go to the server. A follow-up reads the previous request's result, which only the old server
    /// has. Up to [`FOLLOW_UPS_MAX`] follow-ups therefore count as part of the transaction that has just ended.
    pub(crate) fn admits(self, phase: Phase, follow_ups: &mut u8, is_follow_up: impl FnOnce() -> bool) -> bool {
        match (self, phase) {
            (Self::Open, _) => *follow_ups = 0,
            (Self::FinishTransaction, Phase::InTransaction) => {}
            (Self::FinishTransaction, Phase::Idle) if *follow_ups < FOLLOW_UPS_MAX && is_follow_up() => *follow_ups += 1,
            _ => return false,
        }
        true
    }

    pub(crate) fn is_reached(self, phase: Phase) -> bool {
        matches!(
            (self, phase),
            (Self::FinishTransaction, Phase::Idle) | (Self::FinishRequest, Phase::Idle | Phase::InTransaction)
        )
    }
}

/// Whether `sql` looks like the start of a transaction.
pub(crate) fn is_begin(sql: &[u8]) -> bool {
    static BEGIN: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"(?is-u)\A(?:\s|/\*(?:[^*]|\*[^/])*\*/)*(?:begin|start|xa|set\s+transaction)\b").expect("a valid pattern")
    });
    BEGIN.is_match(sql)
}

/// Moves up to `remaining` bytes of the current message, and returns them.
pub(crate) fn forward<'a>(remaining: &mut usize, input: &mut BytesMut, output: &'a mut BytesMut) -> &'a [u8] {
    let (count, start) = (input.len().min(*remaining), output.len());
    output.extend_from_slice(&input[..count]);
    input.advance(count);
    *remaining -= count;
    &output[start..]
}

/// Overlapping chunks of a statement that is too long to buffer, so that a search finds text that spans two chunks.
#[derive(Default)]
pub(crate) struct Window(Vec<u8>);

impl Window {
    const OVERLAP: usize = 1024;

    pub(crate) fn slide(&mut self, chunk: &[u8]) -> &[u8] {
        self.0.drain(..self.0.len().saturating_sub(Self::OVERLAP));
        self.0.extend_from_slice(chunk);
        &self.0
    }
}
