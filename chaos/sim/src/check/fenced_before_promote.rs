//! When a server becomes writable, no other server can acknowledge writes any more.

use regent_core::{Epoch, MemberId};

use super::one_writer::Writer;

/// Called when `member` becomes writable in `epoch`. Fails if `writers` contains another member.
pub fn check(member: MemberId, epoch: Epoch, writers: &[Writer]) -> Result<(), String> {
    match writers.iter().find(|other| other.member != member) {
        Some(other) => Err(format!("{member} opens in {epoch} while {} can acknowledge in {}", other.member, other.epoch)),
        None => Ok(()),
    }
}
