//! Decisions on the cutover between a cluster and its standby cluster. Each of the two clusters is a "site". In a "hand-over",
//! the writable site stops its writes so that the other site can be promoted.
//!
//! A planned cutover is ordered by epochs alone. Wall clocks matter only after a forced promotion: see [`OtherSite`].

mod split_brain;
#[cfg(test)]
mod tests;
mod upstream;

pub use split_brain::{OtherSite, Verdict, clock_offset_ms};
pub use upstream::choose_upstream;

pub use crate::compat::names::standby::*;
use crate::state::{Command, HandedOver, Phase};
use crate::view::{ClusterView, MemberView};
use crate::{ClusterState, Epoch, MemberId};

/// The member that takes the writes of a site.
#[must_use]
pub fn serving_primary(view: &ClusterView) -> Option<&MemberView> {
    let primary = view.primary.filter(|primary| !primary.is_source() && view.phase == Some(Phase::Serving))?;
    view.members.iter().find(|member| member.id == primary && !member.database_address.is_empty())
}

/// The epoch in which the other site has stopped its writes for the cluster `successor`.
#[must_use]
pub fn hand_over_epoch(view: &ClusterView, successor: &str) -> Option<Epoch> {
    let is_match = view.handed_over.as_ref().is_some_and(|to| to.heir == successor);
    (is_match && view.primary.is_some_and(MemberId::is_source)).then_some(view.epoch)
}

/// The other site's final position, once it has handed over to the cluster `successor` in an epoch after `epoch`. An older
/// hand-over is ignored, because a request to undo it may still be in flight.
#[must_use]
pub fn final_position<'a>(view: &'a ClusterView, successor: &str, epoch: Epoch) -> Option<&'a HandedOver> {
    view.handed_over.as_ref().filter(|to| to.heir == successor && view.epoch > epoch)
}

/// The pending hand-over, if the other site has not been seen serving yet. While it is pending, this site must neither fence nor
/// unfence the other.
#[must_use]
pub fn unconfirmed_hand_over(state: &ClusterState) -> Option<&HandedOver> {
    state.primary.as_ref()?.handed_over.as_ref()
}

/// The Raft command that stops this site's writes so that the cluster `successor` can be promoted. A repeated request starts a
/// new epoch, which voids every pending [`undo_hand_over`]. `None`: this site has no writes to hand over.
#[must_use]
pub fn hand_over(state: &ClusterState, successor: String, at_ms: u64) -> Option<Command> {
    let epoch = state.epoch;
    if !state.is_standby() {
        return Some(Command::RequestHandOver { epoch, heir: successor });
    }
    let to = unconfirmed_hand_over(state).filter(|to| to.heir == successor)?.clone();
    Some(Command::HandOver { epoch, to, at_ms, phases_ms: Default::default() })
}

/// The command for a request to undo the hand-over of `epoch`. `None`: there is none to undo.
#[must_use]
pub fn undo_hand_over(state: &ClusterState, epoch: Epoch) -> Option<Command> {
    let to = unconfirmed_hand_over(state)?;
    let reason = format!("the cutover to cluster {} was rolled back", to.heir);
    Some(Command::Vacate { member: MemberId::SOURCE, epoch, reason, position: Some(to.held.clone()) })
}
