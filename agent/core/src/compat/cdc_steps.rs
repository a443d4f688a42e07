//! Released items of [`crate::capture`] that Regent itself does not use: a rolling restart enables CDC.

use crate::ids::MemberId;

/// A database member's state while CDC is being enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RolloutState {
    pub member: MemberId,
    /// Whether the member is the primary.
    pub serves: bool,
    /// Whether the member is healthy: it is the primary or streams from the primary.
    pub well: bool,
    /// Whether its server already writes the WAL that logical decoding needs.
    pub logical: bool,
}

/// A member's next step in enabling CDC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// CDC is enabled on its server.
    Done,
    /// Its server needs a restart, but these members go first or are unhealthy.
    Wait(Vec<MemberId>),
    Restart,
    /// Switch over, and restart the server as a replica.
    HandOver,
}

/// The next step for member `me` in enabling CDC. Replicas restart one at a time, because commits may wait for them. The primary
/// restarts last. `all` lists every database member.
#[must_use]
pub fn next_step(me: MemberId, all: &[RolloutState]) -> Step {
    let Some(own) = all.iter().find(|state| state.member == me) else { return Step::Done };
    if own.logical {
        return Step::Done;
    }
    let blocks = |other: &&RolloutState| {
        let comes_first = !other.logical && !other.serves && (own.serves || other.member < me);
        other.member != me && (!other.well || comes_first)
    };
    let blockers: Vec<MemberId> = all.iter().filter(blocks).map(|other| other.member).collect();
    match (blockers.is_empty(), own.serves && all.len() > 1) {
        (false, _) => Step::Wait(blockers),
        (true, true) => Step::HandOver,
        (true, false) => Step::Restart,
    }
}
