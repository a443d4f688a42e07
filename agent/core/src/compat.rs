//! Message texts that are part of the protocol. Older releases have no reason codes ([`Reason`]), so they write these texts and
//! recognize a condition by them. Do not reword them while those releases are supported.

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

pub(crate) fn has_released_wording(reason: Reason, message: &str) -> bool {
    match reason {
        Reason::ServerUnhealthy => message.starts_with(UNHEALTHY),
        Reason::ServerStalled => message.starts_with(STALLED),
        Reason::MemberUnreachable => message.starts_with(UNREACHABLE),
        Reason::PasswordRotationPending => message.starts_with(NEW_PASSWORDS),
        Reason::NotAStandby => message.contains(NOT_A_STANDBY),
        Reason::DataTooNew => message.contains(DATA_TOO_NEW),
        Reason::DataMismatch => message.contains(DATA_MISMATCH),
        _ => false,
    }
}
