//! Wording that releases without reason codes write and match. It is protocol while they are supported: never reword it.

use crate::Reason;
use crate::logical::NOTHING_TO_TAKE;
use crate::versions::DATA_OF_NEWER;

pub(crate) const UNHEALTHY: &str = "unhealthy";
pub(crate) const STALLED: &str = "unhealthy: no progress";
/// Why a lease is denied once a failover can no longer be cancelled.
pub(crate) const BEING_REPLACED: &str = "a change of primary is in progress";
pub(crate) const DIFFERS: &str = "differs from the primary's";
/// Begins a message with [`Reason::MemberUnreachable`].
pub const SILENT: &str = "silent";
/// Begins a message with [`Reason::PasswordRotationPending`].
pub const NEW_PASSWORDS: &str = "new passwords";

pub(crate) fn has_released_wording(reason: Reason, message: &str) -> bool {
    match reason {
        Reason::ServerUnhealthy => message.starts_with(UNHEALTHY),
        Reason::ServerStalled => message.starts_with(STALLED),
        Reason::MemberUnreachable => message.starts_with(SILENT),
        Reason::PasswordRotationPending => message.starts_with(NEW_PASSWORDS),
        Reason::NotAStandby => message.contains(NOTHING_TO_TAKE),
        Reason::DataTooNew => message.contains(DATA_OF_NEWER),
        Reason::DataMismatch => message.contains(DIFFERS),
        _ => false,
    }
}
