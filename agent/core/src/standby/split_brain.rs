//! Decides which of two writable sites is fenced.
//!
//! The sites share no log. An epoch of the other site that this one has replicated is certainly older than this site's promotion.
//! Other events are ordered by wall clocks, corrected by their present offset.

use std::time::Duration;

use super::serving;
use crate::line::{self, Line};
use crate::state::{AppointReason, HistoryEntry, Outcome, taken_over};
use crate::view::ClusterView;
use crate::{ClusterState, MemberId};

/// A site has just restarted if its primary was promoted within this time.
const JUST_BACK_MS: u64 = 60_000;
/// Its agent must have started within this time before the promotion began.
const RECOVERS_MS: u64 = 600_000;
/// A smaller offset may be an error of the measurement.
const OFFSET_ERROR_MS: u64 = 2000;

/// One observation of the other site.
#[derive(Clone, Debug)]
pub struct OtherSite {
    /// Its status.
    pub view: ClusterView,
    /// Its Raft leader sent the status. Another member's may be stale.
    pub is_from_leader: bool,
    /// How far its clock is ahead: see [`clock_offset_ms`].
    pub clock_offset_ms: i64,
    /// What this member has last replicated from it.
    pub replicated: Option<Line>,
}

/// What the primary of a promoted site does about the other site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The other site takes no writes.
    Idle,
    /// The site that was given up is a standby now. Record that, so that it is fenced only once for each loss.
    Settle,
    /// The other site was promoted after this one. Warn only.
    Superseded,
    /// Another cluster has the address of the other site. Warn only.
    Foreign,
    /// The other site served while this one was down, and no client relies on this one yet. Stop the writes here.
    StepDown,
    /// Clients may rely on both sites. The operator decides.
    SplitBrain,
    /// The site that was given up has returned. Stop the writes there.
    Fence,
}

/// The offset of a clock that showed `theirs_ms`, rounded down to the second, at most a second before ours showed `ours_ms`.
#[must_use]
pub fn clock_offset_ms(theirs_ms: u64, ours_ms: u64) -> i64 {
    let offset = theirs_ms.saturating_add(500).wrapping_sub(ours_ms).cast_signed();
    if offset.unsigned_abs() > OFFSET_ERROR_MS { offset } else { 0 }
}

impl OtherSite {
    /// The verdict of the primary of `state`, whose agent started at `began_ms`.
    #[must_use]
    pub fn verdict(&self, state: &ClusterState, began_ms: u64, now_ms: u64) -> Verdict {
        let (view, gave_up) = (self.by_our_clock(), state.gave_up_outside());
        let Some(primary) = serving(&view) else {
            let is_standby = self.is_from_leader && view.primary.is_some_and(MemberId::is_outside);
            return if gave_up && is_standby { Verdict::Settle } else { Verdict::Idle };
        };
        if !self.has_replicated_its_promotion() && is_later(&view, taken_over(&state.history)) {
            Verdict::Superseded
        } else if self.replicated.as_ref().is_some_and(|held| !held.cluster.is_empty() && held.cluster != view.cluster_id) {
            Verdict::Foreign
        } else if gave_up && self.is_from_leader && primary.writable && has_come_back(&view, state, began_ms, now_ms) {
            Verdict::StepDown
        } else if gave_up && !was_alone(&view, state) {
            Verdict::Fence
        } else {
            Verdict::SplitBrain
        }
    }

    /// Whether a reclone from the other site may discard this site's data. The offset may be newer than the events, so the clocks must
    /// allow it both with and without the correction.
    #[must_use]
    pub fn may_replace(&self, state: &ClusterState) -> bool {
        [&self.view, &self.by_our_clock()]
            .iter()
            .all(|view| line::may_be_replaced(state, self.replicated.as_ref(), &view.history))
    }

    fn has_replicated_its_promotion(&self) -> bool {
        let held = self.replicated.as_ref().filter(|held| held.cluster == self.view.cluster_id);
        held.zip(taken_over(&self.view.history)).is_some_and(|(held, promotion)| promotion.epoch <= held.known.1)
    }

    fn by_our_clock(&self) -> ClusterView {
        let mut view = self.view.clone();
        view.history.iter_mut().for_each(|entry| entry.at_ms = entry.at_ms.saturating_sub_signed(self.clock_offset_ms));
        view
    }
}

/// Whether the other site was promoted after this one.
pub(super) fn is_later(view: &ClusterView, ours: Option<&HistoryEntry>) -> bool {
    taken_over(&view.history).is_some_and(|theirs| ours.is_none_or(|ours| theirs.at_ms > ours.at_ms))
}

/// Whether the other site got a primary between the promotion of this site and its newest primary.
fn was_alone(view: &ClusterView, state: &ClusterState) -> bool {
    let theirs = view.history.iter().rfind(|entry| entry.outcome == Outcome::Served);
    theirs.is_some_and(|theirs| {
        taken_over(&state.history).is_some_and(|over| over.at_ms < theirs.at_ms)
            && state.newest_appointment().is_some_and(|newest| theirs.at_ms < newest.at_ms)
    })
}

/// Whether this site has just restarted. A site that ran all the time may have a new primary too, after a failover or a switchover.
pub(super) fn has_come_back(view: &ClusterView, state: &ClusterState, began_ms: u64, now_ms: u64) -> bool {
    let theirs = view.history.iter().rfind(|entry| entry.outcome == Outcome::Served);
    let is_back = |newest: &HistoryEntry| {
        // Nobody serves while servers recover, however long that takes.
        let waited = Duration::try_from_secs_f64(newest.until_writable_ms() / 1000.0).unwrap_or_default();
        let begun = newest.at_ms.saturating_sub(u64::try_from(waited.as_millis()).unwrap_or(u64::MAX));
        newest.reason != AppointReason::Switchover
            && now_ms.saturating_sub(newest.at_ms) < JUST_BACK_MS
            && begun.saturating_sub(began_ms) < RECOVERS_MS
    };
    was_alone(view, state)
        && state.newest_appointment().is_some_and(is_back)
        && theirs.is_some_and(|theirs| theirs.at_ms < began_ms)
}
