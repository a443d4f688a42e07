//! Errors of peer calls.

use std::time::Duration;

use regent_core::MemberId;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// No connection; nothing was sent.
    #[error("reach {to}: {reason}")]
    Unreachable { to: MemberId, reason: String },
    /// No answer in time; the callee may have acted.
    #[error("no answer from {to} within {} ms", .after.as_millis())]
    Timeout { to: MemberId, after: Duration },
    /// The connection broke after the request was sent; the callee may have acted.
    #[error("connection to {to} broke: {reason}")]
    Broken { to: MemberId, reason: String },
    /// The callee is not the leader; it did nothing.
    #[error("the called member is not the Raft leader{}", .0.map(|leader| format!(", {leader} is")).unwrap_or_default())]
    NotLeader(Option<MemberId>),
    /// The callee rejected the request; it did nothing.
    #[error("{to} refused: {reason}")]
    Refused { to: MemberId, reason: String },
}

impl CallError {
    /// Whether the callee may have acted on the request.
    #[must_use]
    pub fn outcome_unknown(&self) -> bool {
        matches!(self, Self::Timeout { .. } | Self::Broken { .. })
    }
}
