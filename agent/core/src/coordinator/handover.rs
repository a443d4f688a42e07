//! Makes the active site a standby of another cluster: for a planned cutover, or to fence a site that was declared lost.
//!
//! ```text
//!   a primary serves ──► Demote ──► Vacate{its final position} ──► the replicas reach it ──► HandOver
//!   none does ──► a failover selects a member ──► Vacate{that member's position} ──► HandOver, in place of its promotion
//! ```

use std::collections::BTreeSet;

use super::Coordinator;
use super::choice::enough_answers;
use super::replacement::Stage;
use super::standby::CATCH_UP_TIMEOUT;
use crate::ids::MemberId;
use crate::position::Position;
use crate::state::{Command, HandedOver, Phase, SyncMode};
use crate::time::Clocks;

impl Coordinator {
    /// The ID of the cluster that has asked for a handover.
    pub(super) fn requested_successor(&self) -> Option<String> {
        self.pending_switchover().map(|request| request.heir.clone()).filter(|successor| !successor.is_empty())
    }

    /// Whether the primary has no replica by design, so that a handover has none to wait for.
    pub(super) fn is_only_database(&self) -> bool {
        self.state.databases().count() == 1
    }

    /// Hands the writes over once local replicas have the final position. Returns `false` if no handover is in progress or there is
    /// no final position, in which case a member is selected as in any change of primary.
    pub(super) fn drive_handover(&mut self, now: Clocks) -> bool {
        let Some(replacement) = self.replacement.as_ref().filter(|each| each.target == Some(MemberId::SOURCE)) else {
            return false;
        };
        let (waited, timeout) = (now.at_least_since(replacement.freezing_since), self.deadline(CATCH_UP_TIMEOUT));
        let in_time = replacement.stepped_down && waited < timeout;
        let (Some(successor), Some(position), true) = (self.requested_successor(), replacement.final_position.clone(), in_time)
        else {
            if let Some(replacement) = self.replacement.as_mut() {
                replacement.target = None;
            }
            return false;
        };
        let candidates = self.candidates(now, replacement);
        let caught_up = candidates.iter().filter(|(_, candidate)| candidate.unfit.is_none() && !candidate.forgot);
        let holders: BTreeSet<MemberId> = caught_up.map(|(id, _)| *id).collect();
        let is_replicated = match self.state.sync.mode {
            SyncMode::Sync if self.state.sync.required_acks > 0 => enough_answers(&self.state, &holders),
            SyncMode::Degraded => true,
            // No commit has waited for a replica, and there may be none.
            _ => !holders.is_empty() || self.is_only_database() || waited > timeout / 2,
        };
        let to = HandedOver { heir: successor, held: position };
        if self.record_step_down(&to) && is_replicated {
            self.propose_handover(to);
        }
        true
    }

    /// Hands over at `position` in place of the promotion of `member`, which would accept writes until the other site asked again.
    /// Returns `false` if the promotion must go ahead.
    pub(super) fn hand_over_without_primary(&mut self, now: Clocks, member: MemberId, position: &Position) -> bool {
        let Some((replacement, successor)) = self.replacement.as_ref().zip(self.requested_successor()) else { return false };
        // This promotion rolls back a handover whose replicas did not reach the final position.
        if replacement.final_position.is_some() {
            return false;
        }
        // Only a promotion records a loss, and a planned cutover must not hide one. A paused cluster promotes no member by itself,
        // and neither does one that the other site has replaced.
        let may_lose = self.state.sync.mode == SyncMode::Async && member != replacement.former_primary;
        if may_lose && !self.state.paused && self.obstacle_in(&self.state).is_none() {
            return false;
        }
        let held = match self.state.phase_of(replacement.epoch) {
            Some(Phase::Vacated { position: Some(last), .. }) if position.contains(last) => position,
            // The selection has changed since this coordinator recorded the step-down.
            Some(Phase::Vacated { position: Some(last), .. }) if replacement.step_down_proposed => last,
            Some(Phase::Vacated { .. }) => return false,
            _ => position,
        };
        let to = HandedOver { heir: successor, held: held.clone() };
        // A recorded step-down tells every later coordinator that no lease is left.
        if (replacement.stepped_down || self.lease_expired(now)) && self.record_step_down(&to) {
            self.propose_handover(to);
        }
        true
    }

    /// Proposes the end of the primary's epoch, once. Returns whether Raft has committed it.
    fn record_step_down(&mut self, to: &HandedOver) -> bool {
        "the standby cluster takes over".clone_into(&mut self.status);
        let Some(replacement) = self.replacement.as_mut() else { return false };
        let (member, epoch) = (replacement.former_primary, replacement.epoch);
        let is_vacated = matches!(self.state.phase_of(epoch), Some(Phase::Vacated { .. }));
        if !is_vacated && !std::mem::replace(&mut replacement.step_down_proposed, true) {
            let reason = format!("the cluster {} takes over", to.heir);
            self.propose_with_retry(Command::Vacate { member, epoch, reason, position: Some(to.held.clone()) });
        }
        is_vacated
    }

    fn propose_handover(&mut self, to: HandedOver) {
        let Some(replacement) = self.replacement.as_ref() else { return };
        let (epoch, phases_ms) = (replacement.epoch, replacement.phases_ms.clone());
        self.log(format!("handing {epoch} over to the cluster {}, at {}", to.heir, to.held));
        let id = self.propose_with_retry(Command::HandOver { epoch, to, at_ms: self.wall_ms, phases_ms });
        if let Some(replacement) = self.replacement.as_mut() {
            replacement.stage = Stage::Promoting { id, member: MemberId::SOURCE };
        }
    }
}
