//! The state of a standby cluster. Its source server is the primary of the epoch, as [`MemberId::OUTSIDE`].
//!
//! ```text
//!   CreateStandby ──► it serves ──► Vacate{its last position}: closed for writes ──► Appoint a member that holds that
//!                        ▲                               └──► Appoint it again: nobody took over in time
//!                        └───────────────────────────────────────┘
//! ```
//!
//! A server is writable only under a lease, and no member gets a lease in such an epoch.
//!
//! The source may be another cluster, and the two may swap roles:
//!
//! ```text
//!   here:   m1 serves ── asked by the heir ──► m1 vacates {P} ──► all that count hold P ──► HandOver{heir, P}: it serves, in a new epoch
//!   there:  it served (this one) ──► Vacate{P} ──► Appoint who holds P ──► seen here: Settle, and there is no way back
//!           └ nobody could ──► told here: Vacate{P} of that very epoch ──► Appoint who holds P
//! ```

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    Applied, AppointReason, Appointment, ClusterState, HistoryEntry, Outcome, Phase, Primary, Rejection, Switchover, SyncMode,
};
use crate::ids::{Epoch, MemberId};
use crate::position::Position;

/// That another cluster may take the writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandedOver {
    /// Its identity.
    pub heir: String,
    /// All that was ever acknowledged here.
    pub held: Position,
}

// === impl ClusterState ===

impl ClusterState {
    /// Whether a server outside takes the writes, or did last.
    #[must_use]
    pub fn stands_by(&self) -> bool {
        self.primary.as_ref().is_some_and(|primary| primary.member.is_outside())
    }

    /// Whether it has taken over from one.
    #[must_use]
    pub fn ever_stood_by(&self) -> bool {
        !self.stands_by() && self.history.iter().any(|entry| entry.former == Some(MemberId::OUTSIDE))
    }

    /// Whether that one was given up for lost: nobody has closed it, and it may come back.
    #[must_use]
    pub fn gave_up_outside(&self) -> bool {
        let forced = |entry: &HistoryEntry| entry.reason == AppointReason::Forced && self.settled < Some(entry.epoch);
        !self.stands_by() && taken_over(&self.history).is_some_and(forced)
    }

    /// What was handed over is served; or who was given up is closed.
    pub(super) fn settle(&mut self) -> Applied {
        let handed_over = self.primary.as_mut().and_then(|primary| primary.handed_over.take());
        if handed_over.is_none() && !self.gave_up_outside() {
            return Applied::Unchanged;
        }
        self.settled = Some(self.epoch);
        Applied::Changed
    }

    /// The beginning of such a cluster.
    pub(super) fn stand_by(&mut self) -> Applied {
        self.epoch = Epoch(1);
        self.sync.mode = SyncMode::Outside;
        self.sync.required_acks = 0;
        self.primary = Some(outside(self.epoch, Phase::Serving));
        Applied::Changed
    }

    /// Whoever takes over holds all that the server outside has acknowledged, which has stopped. Only a person may say that it is lost.
    pub(super) fn check_take_over(&self, new: &Appointment) -> Result<(), Rejection> {
        let Some(primary) = self.primary.as_ref().filter(|primary| primary.member.is_outside()) else { return Ok(()) };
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
        if self.stands_by() || heir.is_empty() || is_own {
            return Err(Rejection::NoSuchMember(MemberId::OUTSIDE));
        }
        if self.restoring.is_some() || self.switchover.as_ref().is_some_and(|pending| pending.epoch == epoch) {
            return Err(Rejection::SwitchoverPending);
        }
        self.switchovers += 1;
        let reason = format!("the cluster {heir} takes over");
        let to = Some(MemberId::OUTSIDE);
        self.switchover = Some(Switchover { id: self.switchovers, epoch, to, allow_data_loss: false, reason, heir });
        Ok(Applied::Changed)
    }

    /// Whoever served has stopped, and `to` says all that it wrote. From now on no member has a lease.
    pub(super) fn hand_over(
        &mut self,
        to: HandedOver,
        at_ms: u64,
        phases_ms: BTreeMap<String, f64>,
    ) -> Result<Applied, Rejection> {
        let writes = || Rejection::UnsafeSync("the primary may still accept writes".to_owned());
        let Some(primary) = &self.primary else { return Err(writes()) };
        match (&primary.phase, &primary.handed_over) {
            (Phase::Vacated { position: Some(last), .. }, None) if !primary.member.is_outside() && to.held.contains(last) => {}
            (phase, Some(before)) if *before == to && !matches!(phase, Phase::Vacated { .. }) => {}
            _ => return Err(writes()),
        }
        let former = primary.member;
        self.epoch = self.epoch.next();
        let why = format!("the cluster {} takes over", to.heir);
        self.primary = Some(Primary { handed_over: Some(to), ..outside(self.epoch, Phase::Serving) });
        self.sync.version += 1;
        self.restoring = None;
        self.sync.members.clear();
        self.sync.mode = SyncMode::Outside;
        self.sync.required_acks = 0;
        // Another history may count from now on.
        self.sync.floor = None;
        self.switchover = None;
        self.end_history(Outcome::Failed);
        self.remember(HistoryEntry {
            epoch: self.epoch,
            member: MemberId::OUTSIDE,
            former: Some(former),
            reason: AppointReason::Switchover,
            at_ms,
            outcome: Outcome::Served,
            phases_ms,
            lost: 0,
            why,
            in_vain: 0,
        });
        Ok(Applied::Changed)
    }

    /// It goes on in an epoch of its own, so that nothing that was decided for its end counts any more. It makes no timeline.
    pub(super) fn return_outside(&mut self, new: Appointment) -> Result<Applied, Rejection> {
        if !self.stands_by() {
            return Err(Rejection::NoSuchMember(new.member));
        }
        self.epoch = self.epoch.next();
        // The other cluster may not have served yet, and give them back.
        let handed_over = self.primary.take().and_then(|primary| primary.handed_over);
        self.primary = Some(Primary { handed_over, ..outside(self.epoch, Phase::Appointed) });
        self.sync.version += 1;
        self.end_history(Outcome::Failed);
        self.remember(HistoryEntry {
            epoch: self.epoch,
            member: new.member,
            former: Some(new.member),
            reason: AppointReason::Restart,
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

/// When a member has taken over from a server outside for the last time.
#[must_use]
pub fn taken_over<'a>(history: impl IntoIterator<Item = &'a HistoryEntry>) -> Option<&'a HistoryEntry> {
    let all = history.into_iter().filter(|entry| entry.former == Some(MemberId::OUTSIDE) && !entry.member.is_outside());
    all.last()
}

fn outside(epoch: Epoch, phase: Phase) -> Primary {
    Primary {
        member: MemberId::OUTSIDE,
        epoch,
        phase,
        origin: String::new(),
        alone: false,
        longest_lease_ms: 0,
        began_at: None,
        handed_over: None,
    }
}
