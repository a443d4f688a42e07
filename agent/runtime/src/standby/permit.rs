//! Permission to fence or unfence the external primary, confirmed by a majority each time.

use std::sync::Arc;

use async_trait::async_trait;
use regent_core::state::Command;
use regent_core::{Epoch, MemberId};
use regent_engine::Permit;

use super::{CONFIRM, PROPOSE};
use crate::shared::Shared;

/// The right to change it in one epoch.
pub(super) struct EpochPermit<'a> {
    pub(super) shared: &'a Shared,
    pub(super) epoch: Epoch,
}

/// The right to close what was given up for lost, and came back: the primary's, in its epoch.
pub(super) struct PrimaryPermit<'a>(pub(super) &'a Shared, pub(super) Epoch);

#[async_trait]
impl Permit for EpochPermit<'_> {
    async fn holds(&self) -> bool {
        let consensus = self.shared.consensus();
        if consensus.read_index(CONFIRM).await.is_err() {
            return false;
        }
        let state = Arc::clone(&consensus.state().borrow().state);
        state.names(MemberId::OUTSIDE, self.epoch)
    }
}

#[async_trait]
impl Permit for PrimaryPermit<'_> {
    async fn holds(&self) -> bool {
        let consensus = self.0.consensus();
        // It serves already, so this changes nothing; and it is agreed on only while this member is the primary.
        let serves = Command::Serving { member: self.0.me, epoch: self.1, phases_ms: Default::default() };
        let agreed = consensus.propose(serves, PROPOSE).await;
        agreed.is_ok_and(|applied| applied.is_done()) && consensus.state().borrow().state.gave_up_outside()
    }
}
