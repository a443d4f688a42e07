//! The data lineage of a member that replicates from another site. That cluster may have been restored to an earlier point in
//! time, or replaced by another at the same addresses. Its servers keep sending, and positions alone do not always reveal the
//! change.

use serde::{Deserialize, Serialize};

use crate::ids::Epoch;
use crate::state::{AppointReason, ClusterState, HistoryEntry, Outcome, taken_over};
use crate::view::ClusterView;

/// Of which cluster they are, and of which of its lives.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    /// The identity of that cluster.
    pub cluster: String,
    /// See [`ClusterState::life`].
    pub life: u64,
    /// Its generation and its epoch when that was known last.
    pub known: (u64, Epoch),
    /// The newest epoch in which the own cluster served: since then its data are of its own line.
    pub served: Epoch,
    /// A person has given up whatever only this member held then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub given_up: bool,
}

/// What the data of a member are to those that the other site has by now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kin {
    /// Nothing but their positions tells whether they have parted.
    Near,
    /// Those of before a restore.
    Past,
    /// Another cluster's: nobody but a person knows which of them count.
    Strange,
}

// === impl Line ===

impl Line {
    /// The data that the cluster of `view` has.
    #[must_use]
    pub fn of(view: &ClusterView) -> Self {
        let (cluster, known) = (view.cluster_id.clone(), (view.generation, view.epoch));
        Self { cluster, life: view.life, known, ..Self::default() }
    }

    /// Whatever the other site has by now is to count.
    #[must_use]
    pub fn given_up() -> Self {
        Self { given_up: true, ..Self::default() }
    }

    /// The same as they come to a member of the cluster `own`.
    #[must_use]
    pub fn at(self, own: &ClusterState) -> Self {
        let served = own.history.iter().rfind(|entry| !entry.member.is_outside() && entry.outcome != Outcome::GivenUp);
        Self { served: served.map(|entry| entry.epoch).unwrap_or_default(), ..self }
    }

    /// Whether this was told after `other`, or by another cluster.
    #[must_use]
    pub fn succeeds(&self, other: &Self) -> bool {
        self.cluster != other.cluster || self.known >= other.known
    }

    /// What these data are to those of `now`.
    #[must_use]
    pub fn kin(&self, now: &Self) -> Kin {
        match self.cluster == now.cluster {
            _ if self.given_up || self.served != now.served => Kin::Near,
            false => Kin::Strange,
            // A member there that was away tells what was long ago.
            true if self.life == now.life || now.known < self.known => Kin::Near,
            true => Kin::Past,
        }
    }
}

/// Whether a copy of the other site's data may take the place of what a member of `own` holds and that site lacks, without a person's word.
/// `theirs`: that site's appointments; `held`: whose data the member is known to have.
///
/// It may if it came from there, or a person has given it up since it served; or if the other site has taken over since in a planned site
/// switchover. A site that was declared lost may hold the only copy of acknowledged writes. And where this one served again while that one was away, too, people may rely on what it wrote then:
///
/// ```text
///   here:   served ──► lost                 served alone ──► lost       back, closed
///   there:            taken over ──► lost                  back ──► serves
/// ```
#[must_use]
pub fn may_be_replaced(own: &ClusterState, held: Option<&Line>, theirs: &[HistoryEntry]) -> bool {
    let reigns = || own.history.iter().filter(|entry| !entry.member.is_outside() && entry.outcome == Outcome::Served);
    let Some(last) = reigns().next_back() else { return true };
    if held.is_some_and(|held| held.served >= last.epoch) {
        return true;
    }
    let Some(over) = taken_over(theirs).filter(|over| over.reason != AppointReason::Forced) else { return false };
    if taken_over(&own.history).is_some_and(|ours| ours.at_ms >= over.at_ms) {
        return false;
    }
    let closed = own.history.iter().rfind(|entry| entry.member.is_outside() && entry.former != Some(entry.member));
    let closed = closed.map_or(u64::MAX, |entry| entry.at_ms);
    let came_back = |since: u64| theirs.iter().any(|entry| (since + 1..closed).contains(&entry.at_ms));
    !reigns().any(|reign| reign.at_ms > over.at_ms && came_back(reign.at_ms))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::slice::from_ref;

    use super::*;
    use crate::ids::MemberId;

    #[test]
    fn a_restore_at_the_other_site_is_told_from_a_failover_and_from_old_news() {
        let line = |cluster: &str, life, epoch, served| Line {
            cluster: cluster.to_owned(),
            life,
            known: (1, Epoch(epoch)),
            served: Epoch(served),
            given_up: false,
        };
        let held = line("a", 0, 5, 0);
        for (now, kin) in [
            (line("a", 0, 9, 0), Kin::Near),
            (line("a", 1, 6, 0), Kin::Past),
            (line("a", 1, 4, 0), Kin::Near),
            (line("b", 0, 1, 0), Kin::Strange),
            // The own cluster has served since: it was followed, and handed over to whoever is there now.
            (line("b", 1, 9, 7), Kin::Near),
        ] {
            assert_eq!(held.kin(&now), kin, "{now:?}");
        }
    }

    /// Who served, by whom that one was followed upon, and when.
    fn reign(member: u64, former: u64, at_ms: u64) -> HistoryEntry {
        HistoryEntry {
            epoch: Epoch(at_ms),
            member: MemberId(member),
            former: Some(MemberId(former)),
            reason: AppointReason::Switchover,
            at_ms,
            outcome: Outcome::Served,
            phases_ms: BTreeMap::new(),
            lost: 0,
            why: String::new(),
            in_vain: 0,
        }
    }

    #[test]
    fn only_what_nobody_relied_on_is_replaced_unasked() {
        let state = |history: &[HistoryEntry]| ClusterState { history: history.to_vec().into(), ..ClusterState::default() };
        let may = |own: &[HistoryEntry], theirs: &[HistoryEntry]| may_be_replaced(&state(own), None, theirs);
        let over = reign(7, 0, 20);
        assert!(may(&[], &[]), "it never served");
        assert!(may(&[reign(1, 2, 10), reign(0, 1, 19)], from_ref(&over)), "a planned change");
        let forced = HistoryEntry { reason: AppointReason::Forced, ..over.clone() };
        assert!(!may(&[reign(1, 2, 10), reign(1, 1, 30), reign(0, 1, 31)], &[forced]), "it was lost with its last writes");
        let alone = [reign(1, 2, 10), reign(1, 1, 30), reign(1, 1, 50), reign(0, 1, 51)];
        assert!(!may(&alone, &[over.clone(), reign(7, 7, 40)]), "it served alone until the other one came back");
        assert!(
            !may(&[over.clone(), reign(7, 7, 40), reign(0, 7, 41)], &[reign(1, 2, 10), reign(1, 1, 30)]),
            "it has stepped aside"
        );
        let given_up = Line::given_up().at(&state(&alone));
        assert!(may_be_replaced(&state(&alone), Some(&given_up), &[over, reign(7, 7, 40)]), "a person has said so");
    }
}
