//! The state of an in-place restore. The primary replaces its data directory with the restored one and is promoted again. That
//! starts a new version of the data, called an incarnation (`life`). Members that hold another incarnation are recloned.
//!
//! ```text
//!   Restore ──► the primary steps down ──► swaps its directories ──► it is promoted again ──► new incarnation
//!                 └ timed out or refused ──► EndRestore ──► normal promotion of a member that has all the old data
//! ```
//!
//! Positions alone cannot distinguish incarnations, because a restored MariaDB server reuses sequence numbers.

use serde::{Deserialize, Serialize};

use super::{Applied, ClusterState, Phase, PromotionDecision, Rejection, SyncMode};
use crate::ids::{Epoch, MemberId};

/// An in-place restore in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restoring {
    /// The primary. No other member is promoted during the restore, unless an operator accepts data loss.
    pub member: MemberId,
    /// The resulting data incarnation: a new one, or the previous one for a rollback.
    pub life: u64,
    /// The unique id of this restore.
    pub number: u64,
    /// Whether this is a rollback to the pre-restore data.
    pub back: bool,
    /// Describes the new data.
    pub why: String,
    /// Set for a major upgrade or its rollback: the timeout in seconds. The new data then have another major version, and thus
    /// another system identifier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<u32>,
}

/// The retained data that a restore replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreRestoreData {
    /// The member that has the data.
    pub member: MemberId,
    /// The data incarnation.
    pub life: u64,
}

impl ClusterState {
    pub(super) fn begin_restore(
        &mut self,
        member: MemberId,
        epoch: Epoch,
        back: bool,
        why: String,
    ) -> Result<Applied, Rejection> {
        if self.primary.as_ref().is_none_or(|primary| primary.member != member || primary.epoch != epoch) {
            return Err(Rejection::NotPrimary { member, epoch });
        }
        // The server may never start on restored data, so a rollback does not require a serving primary.
        if !back && self.phase_of(epoch) != Some(&Phase::Serving) {
            return Err(Rejection::Vacated(epoch));
        }
        if self.restoring.is_some() || self.switchover.as_ref().is_some_and(|pending| pending.epoch == epoch) {
            return Err(Rejection::SwitchoverPending);
        }
        let number = self.lives.max(self.life) + 1;
        let life = match self.before.filter(|before| before.member == member) {
            _ if !back => number,
            Some(before) => before.life,
            None => return Err(Rejection::UnsafeSync(format!("{member} has no pre-restore data"))),
        };
        self.lives = number;
        self.restoring = Some(Restoring { member, life, number, back, why, upgrade: None });
        Ok(Applied::Changed)
    }

    pub(super) fn begin_upgrade(
        &mut self,
        member: MemberId,
        epoch: Epoch,
        back: bool,
        why: String,
        timeout_s: u32,
    ) -> Result<Applied, Rejection> {
        let applied = self.begin_restore(member, epoch, back, why)?;
        if let Some(restoring) = &mut self.restoring {
            restoring.upgrade = Some(timeout_s);
        }
        Ok(applied)
    }

    fn system_id_of(&self, incarnation: u64) -> &str {
        self.systems.range(incarnation..).next().map_or(self.system_id.as_str(), |(_, system_id)| system_id)
    }

    /// Whether `member` may hold data with this system identifier. The cluster's current identifier is accepted, and so are those
    /// that its data had under other major versions. While `member` runs an upgrade, any identifier is accepted.
    #[must_use]
    pub fn accepts_system_id(&self, member: MemberId, system_id: &str) -> bool {
        let is_new =
            || self.restoring.as_ref().is_some_and(|restoring| restoring.member == member && restoring.upgrade.is_some());
        let known = [&self.system_id].into_iter().chain(self.systems.values()).any(|known| known == system_id);
        system_id.is_empty() || self.system_id.is_empty() || known || is_new()
    }

    /// Whether `incarnation` has a different major version than the current data.
    #[must_use]
    pub fn is_of_other_version(&self, incarnation: u64) -> bool {
        self.system_id_of(incarnation) != self.system_id
    }

    /// Checks and records the promoted member's system identifier. It must match the one recorded for the member's incarnation,
    /// except in a major upgrade. `incarnation` is set if this promotion starts a new incarnation.
    pub(super) fn record_system_id(&mut self, found: String, incarnation: Option<u64>) -> Result<(), Rejection> {
        let is_upgrade =
            |restoring: &Restoring| restoring.upgrade.is_some() && !restoring.back && Some(restoring.life) == incarnation;
        let expected = self.system_id_of(incarnation.unwrap_or(self.life));
        let is_match = found.is_empty() || expected.is_empty() || found == expected;
        if !is_match && !self.restoring.as_ref().is_some_and(is_upgrade) {
            return Err(Rejection::ForeignDatabase { expected: expected.to_owned(), found });
        }
        if self.system_id.is_empty() {
            self.system_id = found;
        } else if !found.is_empty() && found != self.system_id {
            let former = std::mem::replace(&mut self.system_id, found);
            self.systems.insert(self.life, former);
        }
        Ok(())
    }

    pub(super) fn end_restore(&mut self, number: u64) -> Applied {
        let ended = self.restoring.take_if(|restoring| restoring.number == number);
        if ended.is_some() { Applied::Changed } else { Applied::Unchanged }
    }

    /// The data incarnation that this promotion starts, if it differs from the current one.
    pub(super) fn next_incarnation(&self, new: &PromotionDecision) -> Result<Option<u64>, Rejection> {
        let incarnation = new.life.unwrap_or(self.life);
        match &self.restoring {
            Some(restoring) if restoring.member == new.member && restoring.life == incarnation => return Ok(Some(incarnation)),
            Some(restoring) if !new.forced => {
                return Err(Rejection::UnsafeSync(format!("{} is replacing its data", restoring.member)));
            }
            _ => {}
        }
        match incarnation == self.life {
            true => Ok(None),
            // A forced failover may promote the only surviving member, so that member's incarnation becomes the current one.
            false if new.forced => Ok(Some(incarnation)),
            false => Err(Rejection::UnsafeSync(format!("{} holds another data incarnation of this cluster", new.member))),
        }
    }

    /// Ends any restore when `member` is promoted, and makes `incarnation` current if it is set. No replica is known to have a
    /// new incarnation's data, so in that case commits stop waiting for replicas.
    pub(super) fn start_incarnation(&mut self, member: MemberId, incarnation: Option<u64>) {
        let restored = self.restoring.take().filter(|restoring| Some(restoring.life) == incarnation);
        let Some(next) = incarnation else { return };
        self.before = restored.is_some().then_some(PreRestoreData { member, life: self.life });
        self.rolled_back = restored.filter(|restoring| restoring.back).map_or(self.rolled_back, |rollback| rollback.number);
        self.life = next;
        if self.sync.mode == SyncMode::Sync {
            self.sync.mode = SyncMode::Degraded;
        }
        self.sync.required_acks = 0;
        self.sync.recalled.clear();
    }
}
