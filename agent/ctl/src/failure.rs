//! Errors and their exit codes.

use regent_core::Reason;

/// A failed command. The message tells the user what to do.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The cluster refused, or rolled back.
    #[error("{0}")]
    Refused(String),
    /// The cluster refused the request for a reason that may be temporary.
    #[error("{0}")]
    NotReady(String),
    /// Wrong usage or configuration.
    #[error("{0}")]
    Usage(String),
    /// No member responded, or there is no Raft leader.
    #[error("{0}")]
    Unreachable(String),
    /// The token or certificate is missing or invalid.
    #[error("{0}")]
    Denied(String),
    /// The request was sent, its outcome is unknown.
    #[error("{0}")]
    OutcomeUnknown(String),
    /// `doctor` ran and found problems.
    #[error("{summary}")]
    Findings { code: u8, summary: String },
}

impl Failure {
    /// The message with its reason code.
    pub(crate) fn message_with_reason(&self) -> String {
        let (reason, message) = match self {
            Self::Refused(message) => (Reason::RequestRefused, message),
            Self::NotReady(message) => (Reason::NotReady, message),
            Self::Usage(message) => (Reason::InvalidRequest, message),
            Self::Unreachable(message) => (Reason::Unavailable, message),
            Self::Denied(message) => (Reason::AccessDenied, message),
            Self::OutcomeUnknown(message) => (Reason::OutcomeUnknown, message),
            Self::Findings { summary, .. } => return summary.clone(),
        };
        if Reason::of(message).is_some() { message.clone() } else { reason.tag(message) }
    }

    /// Whether the agent has refused the request for this reason.
    pub(crate) fn has(&self, reason: Reason) -> bool {
        regent_core::Reasons::parse(&self.to_string()).has(reason)
    }

    /// `--help` lists these codes.
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::Refused(_) | Self::NotReady(_) => 1,
            Self::Usage(_) => 2,
            Self::Unreachable(_) => 3,
            Self::Denied(_) => 4,
            Self::OutcomeUnknown(_) => 5,
            Self::Findings { code, .. } => *code,
        }
    }
}
