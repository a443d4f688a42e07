//! Permission to fence or unfence the external primary, confirmed by a majority each time.

use std::sync::Arc;

use async_trait::async_trait;
use regent_core::state::Command;
use regent_core::{Epoch, MemberId};
use regent_engine::Permit;

use super::PROPOSE_TIMEOUT;
use crate::shared::Shared;

/// Permits the Raft leader to fence and unfence while `primary` is the primary of `epoch`.
pub(super) struct EpochPermit<'a> {
    pub(super) shared: &'a Shared,
    pub(super) primary: MemberId,
    pub(super) epoch: Epoch,
}

/// Permits this cluster's primary, during its epoch, to fence an external primary that was declared lost and is reachable again.
pub(super) struct PrimaryPermit<'a>(pub(super) &'a Shared, pub(super) Epoch);

#[async_trait]
impl Permit for EpochPermit<'_> {
    async fn is_still_valid(&self) -> bool {
        let consensus = self.shared.consensus();
        let patience = consensus.state().borrow().state.settings.patience();
        if consensus.read_index(patience).await.is_err() {
            return false;
        }
        let state = Arc::clone(&consensus.state().borrow().state);
        state.is_primary_in(self.primary, self.epoch)
    }
}

#[async_trait]
impl Permit for PrimaryPermit<'_> {
    async fn is_still_valid(&self) -> bool {
        let consensus = self.0.consensus();
        // Ask the majority by proposing `Serving`, which succeeds only while this member is the primary. The command changes
        // nothing, because this member already serves.
        let command = Command::Serving { member: self.0.me, epoch: self.1, phases_ms: Default::default() };
        let proposed = consensus.propose(command, PROPOSE_TIMEOUT).await;
        proposed.is_ok_and(|applied| applied.is_done()) && consensus.state().borrow().state.is_source_lost()
    }
}
