//! Decisions between a cluster and its standby cluster.
//!
//! A planned cutover is ordered by epochs alone. Wall clocks matter only after a forced promotion: see [`OtherSite`].

mod split_brain;
#[cfg(test)]
mod tests;
mod upstream;

pub use split_brain::{OtherSite, Verdict, clock_offset_ms};
pub use upstream::choose_upstream;

use crate::state::{Command, HandedOver, Phase};
use crate::view::{ClusterView, MemberView};
use crate::{ClusterState, Epoch, MemberId};

/// The member that takes the writes of a site.
#[must_use]
pub fn serving(view: &ClusterView) -> Option<&MemberView> {
    let primary = view.primary.filter(|primary| !primary.is_outside() && view.phase == Some(Phase::Serving))?;
    view.members.iter().find(|member| member.id == primary && !member.database_address.is_empty())
}

/// The epoch in which the other site has stopped its writes for the cluster `heir`.
#[must_use]
pub fn stopped_for(view: &ClusterView, heir: &str) -> Option<Epoch> {
    let ours = view.handed_over.as_ref().is_some_and(|to| to.heir == heir);
    (ours && view.primary.is_some_and(MemberId::is_outside)).then_some(view.epoch)
}

/// The other site's final position, once it has ended the epoch `ends` for `heir`. An earlier stop does not count: a request to undo
/// it may still be on its way.
#[must_use]
pub fn final_position<'a>(view: &'a ClusterView, heir: &str, ends: Epoch) -> Option<&'a HandedOver> {
    view.handed_over.as_ref().filter(|to| to.heir == heir && view.epoch > ends)
}

/// Set from this site's hand-over until it has seen the other site serve. Meanwhile it must neither fence nor reopen that site.
#[must_use]
pub fn unconfirmed_hand_over(state: &ClusterState) -> Option<&HandedOver> {
    state.primary.as_ref()?.handed_over.as_ref()
}

/// The command for a request to stop all writes for `heir`. A repeated request starts a new epoch, which voids every pending
/// [`take_back`]. `None`: this site has no writes to hand over.
#[must_use]
pub fn hand_over(state: &ClusterState, heir: String, at_ms: u64) -> Option<Command> {
    let epoch = state.epoch;
    if !state.stands_by() {
        return Some(Command::RequestHandOver { epoch, heir });
    }
    let to = unconfirmed_hand_over(state).filter(|to| to.heir == heir)?.clone();
    Some(Command::HandOver { epoch, to, at_ms, phases_ms: Default::default() })
}

/// The command for a request to undo the hand-over of `epoch`. `None`: there is none to undo.
#[must_use]
pub fn take_back(state: &ClusterState, epoch: Epoch) -> Option<Command> {
    let to = unconfirmed_hand_over(state)?;
    let reason = format!("the cutover to cluster {} was rolled back", to.heir);
    Some(Command::Vacate { member: MemberId::OUTSIDE, epoch, reason, position: Some(to.held.clone()) })
}
