//! At any instant at most one server can acknowledge a write, and only under a lease that its supervisor enforces.

use regent_core::{Clocks, Deadline, Epoch, MemberId};

/// A server that could acknowledge a client's write now: it is writable, not hung, and has enough acknowledging replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Writer {
    pub member: MemberId,
    pub epoch: Epoch,
}

/// Fails if two servers can acknowledge writes at the same time.
pub fn check(writers: &[Writer]) -> Result<(), String> {
    match writers {
        [one, other, ..] => {
            Err(format!("{} in {} and {} in {} can acknowledge at once", one.member, one.epoch, other.member, other.epoch))
        }
        _ => Ok(()),
    }
}

/// Fails unless the supervisor holds a lease deadline (`armed`) for `epoch` that is unexpired on both `CLOCK_BOOTTIME` and
/// `CLOCK_MONOTONIC_RAW`. Called when a server becomes writable or acknowledges a write.
pub fn check_lease(member: MemberId, epoch: Epoch, armed: Option<(Epoch, Deadline)>, now: Clocks) -> Result<(), String> {
    match armed {
        Some((armed_for, deadline)) if armed_for == epoch && !deadline.over_for_holder(now) => Ok(()),
        Some((armed_for, deadline)) if armed_for == epoch => {
            Err(format!("{member} writes in {epoch} past its deadline {deadline:?}"))
        }
        other => Err(format!("{member} writes in {epoch}, its switch is armed with {:?}", other.map(|(armed_for, _)| armed_for))),
    }
}
