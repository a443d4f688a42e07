//! The state of a standby cluster. Its source server is the primary of the epoch, as [`MemberId::SOURCE`]. Below, `Vacate`
//! records that a primary has stepped down, and `Appoint` promotes.
//!
//! ```text
//!   CreateStandby ──► source serves ──► Vacate{final position}: writes blocked ──► Appoint a member at that position
//!                        ▲                               └──► Appoint the source again: the cutover timed out
//!                        └───────────────────────────────────────┘
//! ```
//!
//! A member's server is writable only under a lease, and no member gets a lease while the source is primary.
//!
//! The source may be another cluster, and the two may swap roles. P is the old primary's final position, and `heir` is the id of
//! the new site's cluster:
//!
//! ```text
//!   old site: m1 serves ── request ──► m1 vacates at P ──► replicas reach P ──► HandOver{heir, P}: standby, in a new epoch
//!   new site: standby ──► Vacate{P} ──► Appoint a member at P ──► the old site commits Settle, which rules out a rollback
//!             └ no candidate ──► the old site is told: Vacate{P} for that same epoch ──► Appoint its own member at P
//! ```

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    Applied, ClusterState, HistoryEntry, Outcome, Phase, Primary, PromotionDecision, PromotionReason, Rejection, Switchover,
    SyncMode,
};
use crate::ids::{Epoch, MemberId};
use crate::position::Position;

/// Records that this cluster has stopped its writes so that another cluster can be promoted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandedOver {
    /// The id of the successor cluster.
    pub heir: String,
    /// The final position, which contains every write that this cluster acknowledged.
    pub held: Position,
}

impl ClusterState {
    /// Whether the current or most recent primary is external.
    #[must_use]
    pub fn is_standby(&self) -> bool {
        self.primary.as_ref().is_some_and(|primary| primary.member.is_source())
    }

    /// Whether this cluster has cut over from an external primary.
    #[must_use]
    pub fn was_standby(&self) -> bool {
        !self.is_standby() && self.history.iter().any(|entry| entry.former == Some(MemberId::SOURCE))
    }

    /// Whether a forced cutover declared the source lost. It has not been fenced, and may return.
    #[must_use]
    pub fn is_source_lost(&self) -> bool {
        let forced = |entry: &HistoryEntry| entry.reason == PromotionReason::Forced && self.settled < Some(entry.epoch);
        !self.is_standby() && last_cutover(&self.history).is_some_and(forced)
    }

    /// Records that the successor cluster serves, or that the lost source is fenced.
    pub(super) fn confirm_cutover(&mut self) -> Applied {
        let handed_over = self.primary.as_mut().and_then(|primary| primary.handed_over.take());
        if handed_over.is_none() && !self.is_source_lost() {
            return Applied::Unchanged;
        }
        self.settled = Some(self.epoch);
        Applied::Changed
    }

    pub(super) fn init_standby(&mut self) -> Applied {
        self.epoch = Epoch(1);
        self.sync.mode = SyncMode::Outside;
        self.sync.required_acks = 0;
        self.primary = Some(external_primary(self.epoch, Phase::Serving));
        Applied::Changed
    }

    /// A cutover requires that the source has stopped writes, and that the candidate has all it acknowledged. Only an operator
    /// may declare the source lost.
    pub(super) fn check_cutover(&self, new: &PromotionDecision) -> Result<(), Rejection> {
        let Some(primary) = self.primary.as_ref().filter(|primary| primary.member.is_source()) else { return Ok(()) };
        match &primary.phase {
            _ if new.forced => Ok(()),
            Phase::Vacated { position: Some(last), .. } if new.floor.contains(last) => Ok(()),
            Phase::Vacated { position: Some(last), .. } => Err(Rejection::BelowFloor(last.to_string())),
            _ => Err(Rejection::UnsafeSync("the source server may still accept writes".to_owned())),
        }
    }

    pub(super) fn request_hand_over(&mut self, epoch: Epoch, heir: String) -> Result<Applied, Rejection> {
        self.check_epoch(epoch)?;
        let is_own = self.created.as_ref().is_some_and(|created| created.cluster_id == heir);
        if self.is_standby() || heir.is_empty() || is_own {
            return Err(Rejection::NoSuchMember(MemberId::SOURCE));
        }
        if self.restoring.is_some() || self.switchover.as_ref().is_some_and(|pending| pending.epoch == epoch) {
            return Err(Rejection::SwitchoverPending);
        }
        self.switchovers += 1;
        let reason = format!("the cluster {heir} takes over");
        let to = Some(MemberId::SOURCE);
        self.switchover = Some(Switchover { id: self.switchovers, epoch, to, allow_data_loss: false, reason, heir });
        Ok(Applied::Changed)
    }

    /// Makes this cluster a standby of the successor cluster, in a new epoch. The primary must have stopped, and the position in
    /// `to` must contain all its writes. Afterwards no member has a lease.
    pub(super) fn hand_over(
        &mut self,
        to: HandedOver,
        at_ms: u64,
        phases_ms: BTreeMap<String, f64>,
    ) -> Result<Applied, Rejection> {
        let not_fenced = || Rejection::UnsafeSync("the primary may still accept writes".to_owned());
        let Some(primary) = &self.primary else { return Err(not_fenced()) };
        match (&primary.phase, &primary.handed_over) {
            (Phase::Vacated { position: Some(last), .. }, None) if !primary.member.is_source() && to.held.contains(last) => {}
            (phase, Some(before)) if *before == to && !matches!(phase, Phase::Vacated { .. }) => {}
            _ => return Err(not_fenced()),
        }
        let former = primary.member;
        self.epoch = self.epoch.next();
        let why = format!("the cluster {} takes over", to.heir);
        self.primary = Some(Primary { handed_over: Some(to), ..external_primary(self.epoch, Phase::Serving) });
        self.sync.version += 1;
        self.restoring = None;
        self.sync.members.clear();
        self.sync.mode = SyncMode::Outside;
        self.sync.required_acks = 0;
        // The other cluster's history may be authoritative from now on, so drop the minimum promotion position.
        self.sync.floor = None;
        self.switchover = None;
        self.record_outcome(Outcome::Failed);
        self.push_history(HistoryEntry {
            epoch: self.epoch,
            member: MemberId::SOURCE,
            former: Some(former),
            reason: PromotionReason::Switchover,
            at_ms,
            outcome: Outcome::Served,
            phases_ms,
            lost: 0,
            why,
            in_vain: 0,
        });
        Ok(Applied::Changed)
    }

    /// Reinstates the source as primary in a new epoch, which voids all decisions of the cutover. No timeline is created.
    pub(super) fn reinstate_source(&mut self, new: PromotionDecision) -> Result<Applied, Rejection> {
        if !self.is_standby() {
            return Err(Rejection::NoSuchMember(new.member));
        }
        self.epoch = self.epoch.next();
        // Keep the hand-over record: the other cluster may not have served yet, and may still roll the hand-over back.
        let handed_over = self.primary.take().and_then(|primary| primary.handed_over);
        self.primary = Some(Primary { handed_over, ..external_primary(self.epoch, Phase::Appointed) });
        self.sync.version += 1;
        self.record_outcome(Outcome::Failed);
        self.push_history(HistoryEntry {
            epoch: self.epoch,
            member: new.member,
            former: Some(new.member),
            reason: PromotionReason::Restart,
            at_ms: new.at_ms,
            outcome: Outcome::Pending,
            phases_ms: new.phases_ms,
            lost: 0,
            why: new.why,
            in_vain: 0,
        });
        Ok(Applied::Changed)
    }
}

impl HistoryEntry {
    /// Whether this cluster became the standby of another site.
    #[must_use]
    pub fn is_handover(&self) -> bool {
        self.member.is_source() && self.former.is_some_and(|former| !former.is_source())
    }
}

/// The latest promotion of a member in place of an external primary.
#[must_use]
pub fn last_cutover<'a>(history: impl IntoIterator<Item = &'a HistoryEntry>) -> Option<&'a HistoryEntry> {
    let cutovers = history.into_iter().filter(|entry| entry.former == Some(MemberId::SOURCE) && !entry.member.is_source());
    cutovers.last()
}

fn external_primary(epoch: Epoch, phase: Phase) -> Primary {
    Primary {
        member: MemberId::SOURCE,
        epoch,
        phase,
        origin: String::new(),
        alone: false,
        longest_lease_ms: 0,
        began_at: None,
        handed_over: None,
    }
}
