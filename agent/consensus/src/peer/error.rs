//! Errors of peer calls.

use std::time::Duration;

use regent_core::MemberId;

/// A call that brought no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// No connection; nothing was sent.
    #[error("reach {to}: {reason}")]
    Unreachable {
        /// Whom.
        to: MemberId,
        /// Why not.
        reason: String,
    },
    /// No answer in time; the callee may have acted.
    #[error("no answer from {to} within {} ms", .after.as_millis())]
    Timeout {
        /// Whom.
        to: MemberId,
        /// The deadline.
        after: Duration,
    },
    /// The connection broke after the request was sent; the callee may have acted.
    #[error("connection to {to} broke: {reason}")]
    Broken {
        /// Whom.
        to: MemberId,
        /// Why.
        reason: String,
    },
    /// The callee is not the leader; it did nothing.
    #[error("the called member is not the Raft leader{}", .0.map(|leader| format!(", {leader} is")).unwrap_or_default())]
    NotLeader(Option<MemberId>),
    /// The callee did not take the request; it did nothing.
    #[error("{to} refused: {reason}")]
    Refused {
        /// Whom.
        to: MemberId,
        /// Why, in its words.
        reason: String,
    },
}

// === impl CallError ===

impl CallError {
    /// Whether the callee may have acted on the request.
    #[must_use]
    pub fn outcome_unknown(&self) -> bool {
        matches!(self, Self::Timeout { .. } | Self::Broken { .. })
    }
}
