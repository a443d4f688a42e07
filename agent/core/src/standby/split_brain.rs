//! Decides which of two writable sites is fenced.
//!
//! The sites share no Raft log that could order their promotions. An epoch of the other site that this site has replicated is
//! certainly older than this site's promotion. Other events are ordered by wall clocks, corrected by their present offset.

use std::time::Duration;

use super::serving_primary;
use crate::health::Health;
use crate::lineage::{self, Lineage};
use crate::state::{HistoryEntry, Outcome, PromotionReason, last_cutover};
use crate::view::ClusterView;
use crate::{ClusterState, MemberId, Reason};

/// A site has just restarted if its primary was promoted within this time.
const RECENT_PROMOTION_MS: u64 = 60_000;
/// To count as just restarted, the primary's agent must also have started within this time before the promotion began.
const RECENT_START_MS: u64 = 600_000;
/// A clock offset up to this size may be a measurement error, so it is treated as 0.
const OFFSET_ERROR_MS: u64 = 2000;

/// One observation of the other site.
#[derive(Clone, Debug)]
pub struct OtherSite {
    /// The other site's cluster status.
    pub view: ClusterView,
    /// Whether its Raft leader sent the status. A status from another member may be stale.
    pub is_from_leader: bool,
    /// How far its clock is ahead: see [`clock_offset_ms`].
    pub clock_offset_ms: i64,
    /// The cluster, data version and epoch that this member last replicated from the other site.
    pub replicated: Option<Lineage>,
}

/// What the primary of a promoted site does about the other site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The other site takes no writes.
    Idle,
    /// The lost site has rejoined as a standby. Clear its lost flag, which ends automatic fencing.
    Settle,
    /// The other site was promoted after this one. Warn, and promote no member.
    Superseded,
    /// Another cluster has the address of the other site. Warn only.
    Foreign,
    /// The other site served while this one was down, and no client relies on this one yet. Stop the writes here.
    StepDown,
    /// Clients may rely on both sites. The operator decides.
    SplitBrain,
    /// The site that was declared lost has returned. Stop the writes there.
    Fence,
}

/// How far the remote clock is ahead of the local one. `remote_ms` is truncated to whole seconds, and was read at most a second
/// before `local_ms`.
#[must_use]
pub fn clock_offset_ms(remote_ms: u64, local_ms: u64) -> i64 {
    let offset = remote_ms.saturating_add(500).wrapping_sub(local_ms).cast_signed();
    if offset.unsigned_abs() > OFFSET_ERROR_MS { offset } else { 0 }
}

impl OtherSite {
    /// Decides what this site's primary does about the other site. `state` is this site's state. `started_ms` is when the
    /// primary's agent started.
    #[must_use]
    pub fn verdict(&self, state: &ClusterState, started_ms: u64, now_ms: u64) -> Verdict {
        let (view, declared_lost) = (self.clock_corrected_view(), state.is_source_lost());
        let is_standby = view.primary.is_some_and(MemberId::is_source);
        // It has seen this site serve, and promotes no member until it is fenced.
        if declared_lost && !is_standby && view.problems().has(Reason::SiteSuperseded) && !self.is_foreign() {
            return Verdict::Fence;
        }
        // The operator must learn of this before a failover waits for it.
        if self.has_replaced(state) {
            return Verdict::Superseded;
        }
        let Some(primary) = serving_primary(&view) else {
            return if declared_lost && self.is_from_leader && is_standby { Verdict::Settle } else { Verdict::Idle };
        };
        // Both sites have started together, so no client relies on the lost one, even if it was promoted first.
        let started_together = has_restarted(state, started_ms, now_ms) && !promoted_before(&view, started_ms);
        if self.was_promoted_later(state) {
            Verdict::Superseded
        } else if self.is_foreign() {
            Verdict::Foreign
        } else if declared_lost && self.is_from_leader && primary.writable && just_restarted(&view, state, started_ms, now_ms) {
            Verdict::StepDown
        } else if declared_lost && (started_together || !remote_served_since_cutover(&view, state)) {
            Verdict::Fence
        } else if self.is_from_leader || primary.writable {
            Verdict::SplitBrain
        } else {
            // A member that is alone may have missed the handover.
            Verdict::Idle
        }
    }

    /// Whether the other site is a standby with a member that receives and applies this site's writes.
    #[must_use]
    pub fn is_replicating(&self) -> bool {
        let mut members = self.view.members.iter().filter(|member| !member.id.is_source());
        self.view.primary.is_some_and(MemberId::is_source)
            && members.any(|member| Health::of(member, &self.view).has_all_data.is_yes())
    }

    /// Whether a reclone from the other site may discard this site's data. The clock offset may have arisen after the promotions,
    /// so the check must pass both with and without correcting for it.
    #[must_use]
    pub fn may_overwrite_local_data(&self, state: &ClusterState) -> bool {
        [&self.view, &self.clock_corrected_view()]
            .iter()
            .all(|view| lineage::may_be_replaced(state, self.replicated.as_ref(), &view.history))
    }

    /// Whether the other site was promoted without a handover, after this one. It counts even without a quorum or a primary,
    /// because it may be starting too.
    pub(crate) fn has_replaced(&self, state: &ClusterState) -> bool {
        let is_active = !self.view.stopped && self.view.primary.is_some_and(|primary| !primary.is_source());
        let was_forced = last_cutover(&self.view.history).is_some_and(|cutover| cutover.reason == PromotionReason::Forced);
        is_active && was_forced && self.was_promoted_later(state)
    }

    fn was_promoted_later(&self, state: &ClusterState) -> bool {
        !self.has_replicated_remote_cutover() && promoted_later(&self.clock_corrected_view(), last_cutover(&state.history))
    }

    fn is_foreign(&self) -> bool {
        self.replicated.as_ref().is_some_and(|lineage| !lineage.cluster.is_empty() && lineage.cluster != self.view.cluster_id)
    }

    fn has_replicated_remote_cutover(&self) -> bool {
        let lineage = self.replicated.as_ref().filter(|lineage| lineage.cluster == self.view.cluster_id);
        lineage.zip(last_cutover(&self.view.history)).is_some_and(|(lineage, promotion)| promotion.epoch <= lineage.known.1)
    }

    fn clock_corrected_view(&self) -> ClusterView {
        let mut view = self.view.clone();
        view.history.iter_mut().for_each(|entry| entry.at_ms = entry.at_ms.saturating_sub_signed(self.clock_offset_ms));
        view
    }
}

/// Whether the other site was promoted after this one.
pub(super) fn promoted_later(view: &ClusterView, local: Option<&HistoryEntry>) -> bool {
    last_cutover(&view.history).is_some_and(|remote| local.is_none_or(|local| remote.at_ms > local.at_ms))
}

/// Whether the other site got a primary after this site's cutover and before this site's latest promotion.
fn remote_served_since_cutover(view: &ClusterView, state: &ClusterState) -> bool {
    let remote = view.history.iter().rfind(|entry| entry.outcome == Outcome::Served);
    remote.is_some_and(|remote| {
        last_cutover(&state.history).is_some_and(|cutover| cutover.at_ms < remote.at_ms)
            && state.last_promotion().is_some_and(|newest| remote.at_ms < newest.at_ms)
    })
}

/// Whether this site has just restarted, and the other site got a primary while this one was down.
pub(super) fn just_restarted(view: &ClusterView, state: &ClusterState, started_ms: u64, now_ms: u64) -> bool {
    remote_served_since_cutover(view, state) && has_restarted(state, started_ms, now_ms) && promoted_before(view, started_ms)
}

fn promoted_before(view: &ClusterView, at_ms: u64) -> bool {
    view.history.iter().rfind(|entry| entry.outcome == Outcome::Served).is_some_and(|remote| remote.at_ms < at_ms)
}

/// A recent promotion alone does not prove a restart, since a failover or switchover also causes a promotion.
fn has_restarted(state: &ClusterState, started_ms: u64, now_ms: u64) -> bool {
    state.last_promotion().is_some_and(|newest| {
        // Crash recovery can delay the promotion indefinitely, so compare the agent's start with the start of the outage.
        let waited = Duration::try_from_secs_f64(newest.until_writable_ms() / 1000.0).unwrap_or_default();
        let outage_start = newest.at_ms.saturating_sub(u64::try_from(waited.as_millis()).unwrap_or(u64::MAX));
        newest.reason != PromotionReason::Switchover
            && now_ms.saturating_sub(newest.at_ms) < RECENT_PROMOTION_MS
            && outage_start.saturating_sub(started_ms) < RECENT_START_MS
    })
}
