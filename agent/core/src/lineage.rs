//! Tracks where the data of a member that replicates from another site come from (their lineage). The remote cluster may have
//! been restored to an earlier point in time, or replaced by another at the same addresses. Replication then continues, and
//! positions alone do not always reveal the change.

use serde::{Deserialize, Serialize};

pub use crate::compat::names::lineage::*;
use crate::ids::Epoch;
use crate::state::{ClusterState, HistoryEntry, Outcome, PromotionReason, last_cutover};
use crate::view::ClusterView;

/// The cluster that a member's data come from, and which version of that cluster's data they are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// The ID of the originating cluster.
    pub cluster: String,
    /// The data version, which changes with each in-place restore: see [`ClusterState::life`].
    pub life: u64,
    /// The originating cluster's generation and epoch when this lineage was last confirmed.
    pub known: (u64, Epoch),
    /// The newest epoch in which the local cluster had its own primary, and so started its own lineage.
    pub served: Epoch,
    /// The operator has agreed to discard the writes that only this member had as of the epoch `served`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub given_up: bool,
}

/// How a member's data relate to the other site's current data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineageRelation {
    /// The same lineage. Only the positions show whether they have diverged.
    Near,
    /// The member's data predate a restore.
    Past,
    /// The data belong to another cluster. The operator must choose which to keep.
    Strange,
}

impl Lineage {
    /// The lineage of the cluster that `view` describes.
    #[must_use]
    pub fn of(view: &ClusterView) -> Self {
        let (cluster, known) = (view.cluster_id.clone(), (view.generation, view.epoch));
        Self { cluster, life: view.life, known, ..Self::default() }
    }

    /// The lineage of data that the operator has given up, which any data of the other site may replace.
    #[must_use]
    pub fn discarded() -> Self {
        Self { given_up: true, ..Self::default() }
    }

    /// This lineage as recorded by a member of the cluster `own`.
    #[must_use]
    pub fn in_cluster(self, own: &ClusterState) -> Self {
        let served = own.history.iter().rfind(|entry| !entry.member.is_source() && entry.outcome != Outcome::GivenUp);
        Self { served: served.map(|entry| entry.epoch).or_else(|| last_handed_over(own)).unwrap_or_default(), ..self }
    }

    /// Whether this is at least as recent as `other`, or comes from another cluster.
    #[must_use]
    pub fn supersedes(&self, other: &Self) -> bool {
        self.cluster != other.cluster || self.known >= other.known
    }

    #[must_use]
    pub fn relation_to(&self, current: &Self) -> LineageRelation {
        match self.cluster == current.cluster {
            _ if self.given_up || self.served != current.served => LineageRelation::Near,
            false => LineageRelation::Strange,
            // A remote member that was down may report stale information, so ignore a status older than the recorded one.
            true if self.life == current.life || current.known < self.known => LineageRelation::Near,
            true => LineageRelation::Past,
        }
    }
}

/// Whether a reclone from the other site may discard a member's extra writes without the operator's consent. `remote` is that
/// site's promotion history, and `lineage` is the member's.
///
/// The reclone is allowed if the data came from the other site, the operator has given them up since this site was last primary,
/// or a planned cutover has since promoted the other site. It is refused if this site was declared lost, because it may hold the
/// only copy of acknowledged writes. It is also refused if this site took writes while the other was down:
///
/// ```text
///   here:   primary ──► lost                sole primary ──► lost       back, fenced
///   there:              promoted ──► lost                  back ──► primary
/// ```
#[must_use]
pub fn may_be_replaced(own: &ClusterState, lineage: Option<&Lineage>, remote: &[HistoryEntry]) -> bool {
    if !may_hold_own_writes(own, lineage) {
        return true;
    }
    let Some(cutover) = last_cutover(remote).filter(|cutover| cutover.reason != PromotionReason::Forced) else { return false };
    if last_cutover(&own.history).is_some_and(|local| local.at_ms >= cutover.at_ms) {
        return false;
    }
    let fenced = own.history.iter().rfind(|entry| entry.member.is_source() && entry.former != Some(entry.member));
    let fenced = fenced.map_or(u64::MAX, |entry| entry.at_ms);
    let came_back = |since: u64| remote.iter().any(|entry| (since + 1..fenced).contains(&entry.at_ms));
    !served(own).any(|entry| entry.at_ms > cutover.at_ms && came_back(entry.at_ms))
}

/// Whether the cluster `own` has had a primary since its member, whose data have `lineage`, last replicated from the other site.
#[must_use]
pub fn may_hold_own_writes(own: &ClusterState, lineage: Option<&Lineage>) -> bool {
    let last = served(own).next_back().map(|entry| entry.epoch).or_else(|| last_handed_over(own));
    last.is_some_and(|last| lineage.is_none_or(|lineage| lineage.served < last))
}

fn served(own: &ClusterState) -> impl DoubleEndedIterator<Item = &HistoryEntry> {
    own.history.iter().filter(|entry| !entry.member.is_source() && entry.outcome == Outcome::Served)
}

/// The epoch that the last handover ended. Refused handovers can push that epoch's promotion out of the bounded history.
fn last_handed_over(own: &ClusterState) -> Option<Epoch> {
    own.history.iter().rfind(|entry| entry.is_handover()).map(|entry| Epoch(entry.epoch.0.saturating_sub(1)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::slice::from_ref;

    use super::*;
    use crate::ids::MemberId;

    #[test]
    fn restore_of_the_remote_cluster_is_distinguished_from_failover_and_stale_status() {
        let lineage = |cluster: &str, life, epoch, served| Lineage {
            cluster: cluster.to_owned(),
            life,
            known: (1, Epoch(epoch)),
            served: Epoch(served),
            given_up: false,
        };
        let local = lineage("a", 0, 5, 0);
        for (remote, relation) in [
            (lineage("a", 0, 9, 0), LineageRelation::Near),
            (lineage("a", 1, 6, 0), LineageRelation::Past),
            (lineage("a", 1, 4, 0), LineageRelation::Near),
            (lineage("b", 0, 1, 0), LineageRelation::Strange),
            // The local cluster has been primary since, and handed over to the current remote cluster.
            (lineage("b", 1, 9, 7), LineageRelation::Near),
        ] {
            assert_eq!(local.relation_to(&remote), relation, "{remote:?}");
        }
    }

    fn promotion(member: u64, former: u64, at_ms: u64) -> HistoryEntry {
        HistoryEntry {
            epoch: Epoch(at_ms),
            member: MemberId(member),
            former: Some(MemberId(former)),
            reason: PromotionReason::Switchover,
            at_ms,
            outcome: Outcome::Served,
            phases_ms: BTreeMap::new(),
            lost: 0,
            why: String::new(),
            in_vain: 0,
        }
    }

    #[test]
    fn automatic_reclone_discards_only_writes_no_client_relied_on() {
        let state = |history: &[HistoryEntry]| ClusterState { history: history.to_vec().into(), ..ClusterState::default() };
        let replaceable = |own: &[HistoryEntry], remote: &[HistoryEntry]| may_be_replaced(&state(own), None, remote);
        let cutover = promotion(7, 0, 20);
        assert!(replaceable(&[], &[]), "the site never had a primary");
        assert!(
            replaceable(&[promotion(1, 2, 10), promotion(0, 1, 19)], from_ref(&cutover)),
            "a planned cutover leaves no unreplicated writes"
        );
        let forced = HistoryEntry { reason: PromotionReason::Forced, ..cutover.clone() };
        assert!(
            !replaceable(&[promotion(1, 2, 10), promotion(1, 1, 30), promotion(0, 1, 31)], &[forced]),
            "the lost site may have unreplicated writes"
        );
        let sole_primary = [promotion(1, 2, 10), promotion(1, 1, 30), promotion(1, 1, 50), promotion(0, 1, 51)];
        assert!(
            !replaceable(&sole_primary, &[cutover.clone(), promotion(7, 7, 40)]),
            "the site had the only primary until the other returned"
        );
        assert!(
            !replaceable(
                &[cutover.clone(), promotion(7, 7, 40), promotion(0, 7, 41)],
                &[promotion(1, 2, 10), promotion(1, 1, 30)]
            ),
            "the site's writes are kept after it steps down"
        );
        let discarded = Lineage::discarded().in_cluster(&state(&sole_primary));
        assert!(
            may_be_replaced(&state(&sole_primary), Some(&discarded), &[cutover, promotion(7, 7, 40)]),
            "an operator chose to discard the writes"
        );
    }

    #[test]
    fn writes_are_kept_if_their_promotion_has_left_the_history() {
        let refused = HistoryEntry { outcome: Outcome::GivenUp, ..promotion(1, 1, 30) };
        let own = ClusterState { history: [refused, promotion(0, 1, 31)].into(), ..ClusterState::default() };
        let forced = [HistoryEntry { reason: PromotionReason::Forced, ..promotion(7, 0, 20) }];
        assert!(!may_be_replaced(&own, None, &forced));
        assert!(may_be_replaced(&own, Some(&Lineage::discarded().in_cluster(&own)), &forced));
    }
}
