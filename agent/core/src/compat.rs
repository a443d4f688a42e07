//! Message texts that are part of the protocol. Older releases have no reason codes ([`Reason`]), so they write these texts and
//! recognize a condition by them. Do not reword them while those releases are supported.

pub(crate) mod cdc_steps;
pub(crate) mod names;

use crate::Reason;
pub use crate::compat::names::compat::*;
use crate::logical::NOT_A_STANDBY;
use crate::versions::DATA_TOO_NEW;

pub(crate) const UNHEALTHY: &str = "unhealthy";
pub(crate) const STALLED: &str = "unhealthy: no progress";
/// Why a lease is denied once a failover can no longer be cancelled.
pub(crate) const BEING_REPLACED: &str = "a change of primary is in progress";
pub(crate) const DATA_MISMATCH: &str = "differs from the primary's";
/// Begins a message with [`Reason::MemberUnreachable`].
pub const UNREACHABLE: &str = "silent";
/// Begins a message with [`Reason::PasswordRotationPending`].
pub const NEW_PASSWORDS: &str = "new passwords";
/// Begins the refusal of an API path that the agent's release does not have.
pub const NO_SUCH_PATH: &str = "no such path";

/// Begins a problem of a primary whose test write fails. Newer agents also send a [`crate::serving::WriteBlocker`].
pub const WRITE_PROBE: &str = "write probe: ";
/// Begins the cause of a restore's promotion, which has no [`crate::state::PromotionReason`] of its own.
pub(crate) const RESTORED: &str = "restored: ";
/// Precedes the cause of a failed start.
pub(crate) const DID_NOT_START: &str = "it did not start: ";
/// Precedes a process's exit code and its last output.
pub const EXITED_WITH: &str = " exited with ";

/// Whether a promotion with this `why` was that of a restore.
#[must_use]
pub fn is_restore(why: &str) -> bool {
    why.starts_with(RESTORED)
}

pub(crate) fn reports_failed_write(why_not: &str) -> bool {
    why_not.contains(WRITE_PROBE)
}

/// The exit code and the last output of a server that did not start, or could not create its data.
#[must_use]
pub fn failed_start_output(why_not: &str) -> Option<&str> {
    let (context, output) = why_not.split_once(EXITED_WITH)?;
    (context.contains(DID_NOT_START) || context.contains("initialise")).then_some(output)
}

pub(crate) fn reasons_by_wording(message: &str) -> impl Iterator<Item = Reason> {
    let found = [
        (Reason::ServerUnhealthy, message.starts_with(UNHEALTHY)),
        (Reason::ServerStalled, message.starts_with(STALLED)),
        (Reason::MemberUnreachable, message.starts_with(UNREACHABLE)),
        (Reason::PasswordRotationPending, message.starts_with(NEW_PASSWORDS)),
        (Reason::NotAStandby, message.contains(NOT_A_STANDBY)),
        (Reason::DataTooNew, message.contains(DATA_TOO_NEW)),
        (Reason::DataMismatch, message.contains(DATA_MISMATCH)),
    ];
    found.into_iter().filter_map(|(reason, is_found)| is_found.then_some(reason))
}
