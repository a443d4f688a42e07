//! Sequences a restore in place or a major upgrade, on the member that has prepared the new data directory.
//!
//! ```text
//!   become primary ──► save a ticket ──► propose the swap ──► the member swaps its directories ──► it serves the new data
//! ```
//!
//! The "swap" replaces the member's data directory with the prepared one. The "ticket" is a saved ID of that swap. Each step
//! follows from the replicated state and the ticket, so a restarted agent continues where it stopped and never swaps twice.

use crate::backup::{RestoreAction, UpgradeStep};
pub use crate::compat::names::restore::*;
use crate::settings::Durability;
use crate::state::{Command, Phase, SyncMode};
use crate::{ClusterState, MemberId};

/// The minimum timeout of an upgrade or its rollback.
pub const UPGRADE_MIN_TIMEOUT_S: u32 = 600;

/// A request to swap the data directory.
#[derive(Clone, Debug)]
pub struct Swap {
    /// The member that has the new data.
    pub member: MemberId,
    /// Return to the data that the last swap has replaced.
    pub undo: bool,
    /// Set for a major upgrade: its time limit in seconds.
    pub upgrade_limit_s: Option<u32>,
    /// The new data, described for the history.
    pub description: String,
}

/// Identifies one swap. It must be durable before the swap is proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    /// The number of swaps that the cluster had begun before this one.
    pub since: u64,
    /// The cluster's data version ([`ClusterState::life`]) after a successful swap.
    pub life: u64,
}

/// The agent's next action.
#[derive(Clone, Debug, PartialEq)]
pub enum Next {
    /// Nothing to do yet. The agent asks for the next action again later.
    Wait,
    /// Propose this command to Raft, then ask for the next action.
    Propose(Box<Command>),
    /// This phase is complete.
    Done,
    /// The cluster has cancelled the swap, and keeps its data.
    Cancelled,
    /// The swap cannot begin, for this reason.
    Refused(String),
}

/// Why `member` cannot carry out `request` now.
#[must_use]
pub fn obstacle(state: &ClusterState, member: MemberId, request: &RestoreAction) -> Option<&'static str> {
    if *request == RestoreAction::Done {
        return None;
    }
    // A rehearsal does not change the cluster, so it is allowed under `strict` durability.
    if state.settings.durability == Durability::Strict && *request != RestoreAction::Upgrade(UpgradeStep::Rehearse) {
        return Some(
            "durability is strict, but no replica can acknowledge writes until it has cloned the restored data: run \
             `regentctl config set durability=sync` first, and set strict again afterwards",
        );
    }
    let is_tagged = state.members.get(&member).is_some_and(|info| info.tags.nofailover);
    let is_candidate = !is_tagged && (state.sync.mode == SyncMode::Async || state.sync.members.contains(&member));
    (!is_candidate && !is_primary(state, member))
        .then_some("the restoring member must become primary, and this one cannot now: choose another with --member")
}

/// Whether the last swap was a rollback. Another one would bring the restored data back.
#[must_use]
pub fn is_undone(state: &ClusterState) -> bool {
    state.before.is_some_and(|retained| retained.life > state.life)
}

/// Whether `member` is to run `pg_upgrade` on its stopped data now.
#[must_use]
pub fn is_upgrade_due(state: &ClusterState, member: MemberId) -> bool {
    state.restoring.as_ref().is_some_and(|restoring| restoring.member == member && restoring.upgrade.is_some() && !restoring.back)
}

fn is_primary(state: &ClusterState, member: MemberId) -> bool {
    state.primary.as_ref().is_some_and(|primary| primary.member == member)
}

impl Swap {
    /// The first phase: a switchover to the restoring member. Only the primary has every write, so only its retained data allow a
    /// lossless rollback.
    #[must_use]
    pub fn become_primary(&self, state: &ClusterState) -> Next {
        if self.may_begin(state) {
            return Next::Done;
        }
        if state.switchover.as_ref().is_some_and(|pending| pending.epoch == state.epoch) {
            return Next::Wait;
        }
        let (to, reason) = (Some(self.member), format!("preparing to replace the data with {}", self.description));
        Next::Propose(Box::new(Command::RequestSwitchover { epoch: state.epoch, to, allow_data_loss: false, reason }))
    }

    /// Creates the ticket that identifies this swap. `None` if a rollback is requested and the member retains no pre-restore
    /// data.
    #[must_use]
    pub fn ticket(&self, state: &ClusterState) -> Option<Ticket> {
        let retained = state.before.filter(|before| before.member == self.member);
        let life = if self.undo { retained?.life } else { state.lives.max(state.life) + 1 };
        Some(Ticket { since: state.lives, life })
    }

    /// The second phase: proposes the swap, and waits until the member serves the new data.
    #[must_use]
    pub fn advance(&self, state: &ClusterState, ticket: Ticket) -> Next {
        let has_ended = state.lives > ticket.since;
        match &state.restoring {
            Some(restoring) if restoring.member != self.member => Next::Refused(format!("{} is restoring", restoring.member)),
            Some(_) => Next::Wait,
            None if has_ended && state.life != ticket.life => Next::Cancelled,
            None if has_ended && self.is_serving_primary(state) => Next::Done,
            None if has_ended => Next::Wait,
            None if self.may_begin(state) => Next::Propose(Box::new(self.command(state, ticket))),
            None => Next::Refused("another member has become primary meanwhile: try again".to_owned()),
        }
    }

    fn command(&self, state: &ClusterState, ticket: Ticket) -> Command {
        let (member, epoch, back, why) =
            (self.member, state.epoch, self.undo, crate::compat::RESTORED.to_owned() + &self.description);
        // Rolling back an upgrade also changes the major version, so it needs `Upgrade` too.
        match self.upgrade_limit_s.or_else(|| state.is_of_other_version(ticket.life).then_some(UPGRADE_MIN_TIMEOUT_S)) {
            Some(limit_s) => Command::Upgrade { member, epoch, back, why, limit_s },
            None => Command::Restore { member, epoch, back, why },
        }
    }

    fn is_serving_primary(&self, state: &ClusterState) -> bool {
        state.is_primary_in(self.member, state.epoch) && state.phase_of(state.epoch) == Some(&Phase::Serving)
    }

    /// Whether the swap may be proposed: the member must be the serving primary. For a rollback it only has to be the primary,
    /// because its server may fail to start on the restored data.
    fn may_begin(&self, state: &ClusterState) -> bool {
        self.is_serving_primary(state) || (self.undo && is_primary(state, self.member))
    }
}
