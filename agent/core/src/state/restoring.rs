//! The state of an in-place restore. The primary swaps in the prepared data and is promoted again. That starts a new data
//! incarnation (`life`), and members that hold another incarnation are recloned.
//!
//! ```text
//!   Restore ──► the primary vacates its epoch ──► exchanges its directories ──► Appoint it again, with their number ──► a new life
//!                 └ not in time, or refused ──► EndRestore ──► whoever holds all is appointed, as ever
//! ```
//!
//! Positions alone cannot distinguish incarnations, because a restored MariaDB server reuses sequence numbers.

use serde::{Deserialize, Serialize};

use super::{Applied, Appointment, ClusterState, Phase, Rejection, SyncMode};
use crate::ids::{Epoch, MemberId};

/// A restore in place that has not ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restoring {
    /// By whom: the primary. Until this has ended nobody else is appointed, unless a person accepts the loss.
    pub member: MemberId,
    /// The life whose data count then: a new one, or the one before.
    pub life: u64,
    /// No other restore has this number.
    pub number: u64,
    /// Back to the data that the last restore has replaced.
    pub back: bool,
    /// What they are, for people.
    pub why: String,
    /// Set where they are of another major version, and so have another identity: it may take so long, s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<u32>,
}

/// Data that a restore has replaced, and that are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Before {
    /// By whom.
    pub member: MemberId,
    /// Their life.
    pub life: u64,
}

// === impl ClusterState ===

impl ClusterState {
    pub(super) fn restore(&mut self, member: MemberId, epoch: Epoch, back: bool, why: String) -> Result<Applied, Rejection> {
        if self.primary.as_ref().is_none_or(|primary| primary.member != member || primary.epoch != epoch) {
            return Err(Rejection::NotPrimary { member, epoch });
        }
        // Restored data may never serve: the way back does not wait for that.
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

    pub(super) fn upgrade(
        &mut self,
        member: MemberId,
        epoch: Epoch,
        back: bool,
        why: String,
        limit_s: u32,
    ) -> Result<Applied, Rejection> {
        let applied = self.restore(member, epoch, back, why)?;
        if let Some(restoring) = &mut self.restoring {
            restoring.upgrade = Some(limit_s);
        }
        Ok(applied)
    }

    /// The identity that the data had in this life.
    fn system_of(&self, life: u64) -> &str {
        self.systems.range(life..).next().map_or(self.system_id.as_str(), |(_, system_id)| system_id)
    }

    /// Whether the database of this identity that `member` has is the cluster's, was so in another version, or is about to be.
    #[must_use]
    pub fn knows_system(&self, member: MemberId, system_id: &str) -> bool {
        let is_new =
            || self.restoring.as_ref().is_some_and(|restoring| restoring.member == member && restoring.upgrade.is_some());
        let known = [&self.system_id].into_iter().chain(self.systems.values()).any(|known| known == system_id);
        system_id.is_empty() || self.system_id.is_empty() || known || is_new()
    }

    /// Whether the data of `life` are of another major version than those that count.
    #[must_use]
    pub fn is_of_other_version(&self, life: u64) -> bool {
        self.system_of(life) != self.system_id
    }

    /// An appointed member's database has this identity: the one that its life had, or a new one with data of another version. `begins`: the
    /// life that begins with it.
    pub(super) fn take_system(&mut self, found: String, begins: Option<u64>) -> Result<(), Rejection> {
        let anew = |restoring: &Restoring| restoring.upgrade.is_some() && !restoring.back && Some(restoring.life) == begins;
        let expected = self.system_of(begins.unwrap_or(self.life));
        let fits = found.is_empty() || expected.is_empty() || found == expected;
        if !fits && !self.restoring.as_ref().is_some_and(anew) {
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

    /// The life whose data count from this appointment on, if it is another one than now.
    pub(super) fn begins_life(&self, new: &Appointment) -> Result<Option<u64>, Rejection> {
        let life = new.life.unwrap_or(self.life);
        match &self.restoring {
            Some(restoring) if restoring.member == new.member && restoring.life == life => return Ok(Some(life)),
            Some(restoring) if !new.forced => {
                return Err(Rejection::UnsafeSync(format!("{} is replacing its data", restoring.member)));
            }
            _ => {}
        }
        match life == self.life {
            true => Ok(None),
            // Nobody else may be left: its data go on.
            false if new.forced => Ok(Some(life)),
            false => Err(Rejection::UnsafeSync(format!("{} holds another data incarnation of this cluster", new.member))),
        }
    }

    /// The appointment is made. No replica is known to hold anything of a life that begins: nobody's acknowledgement counts yet.
    pub(super) fn live(&mut self, member: MemberId, begins: Option<u64>) {
        let restored = self.restoring.take().filter(|restoring| Some(restoring.life) == begins);
        let Some(life) = begins else { return };
        self.before = restored.is_some().then_some(Before { member, life: self.life });
        self.rolled_back = restored.filter(|restoring| restoring.back).map_or(self.rolled_back, |rollback| rollback.number);
        self.life = life;
        if self.sync.mode == SyncMode::Sync {
            self.sync.mode = SyncMode::Degraded;
        }
        self.sync.required_acks = 0;
        self.sync.recalled.clear();
    }
}
