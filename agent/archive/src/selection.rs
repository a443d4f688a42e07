//! Selects the backup history for a recovery target when a repository has several under one cluster name. Each in-place restore
//! starts a new data incarnation with its own history. Does no I/O.
//!
//! ```text
//!   shop/4f0c…     first data incarnation       ├──────────────┤ restored in place     ├ restore undone: current again ─►
//!   shop/4f0c…-1   second data incarnation                     ├──── replaced again ───┤
//!   shop/91ab…     another cluster of that name: a rehearsal, or one that was lost
//! ```
//!
//! The newest history is not always the current one, and a wrong choice would be noticed too late. So if two histories could be
//! meant, the operator must choose.

use std::collections::BTreeMap;

use jiff::Timestamp;
use regent_core::Reason;

use crate::catalogue::{AmbiguousTime, BaseBackup, Catalogue, Plan, RecoveryTarget, Refusal};
pub use crate::compat::selection::*;
use crate::layout::{HistoryRecord, history_id, split_history_id};

/// Which backup histories a restore may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HistorySelector {
    /// The histories of any cluster with this name, provided that only one such cluster existed at a time.
    Named,
    /// The histories of one cluster ID, with the number of its current data incarnation if known.
    Own(String, Option<u64>),
    /// Exactly the backup history with this ID.
    Founding(String),
}

/// The result of planning a restore in one backup history.
#[derive(Clone, Debug)]
pub struct HistoryPlan {
    /// The backup history.
    pub founding: HistoryRecord,
    /// The time of the last known write to that history.
    pub last: Option<Timestamp>,
    /// The plan and its base backup.
    pub found: Result<(Plan, BaseBackup), Refusal>,
    /// Set if the primaries' clocks showed the target time twice in that history, for example because a clock was set back.
    pub twice: Option<AmbiguousTime>,
}

impl HistorySelector {
    /// Whether a history is a candidate. Incarnations after the current one come from undone restores, and must be selected by ID.
    #[must_use]
    pub fn matches(&self, history: &str) -> bool {
        match self {
            Self::Named => true,
            Self::Own(cluster, current) => {
                let (owner, incarnation) = split_history_id(history);
                owner == cluster && current.is_none_or(|current| incarnation <= current)
            }
            Self::Founding(id) => id == history,
        }
    }

    /// Whether this is the history of the current incarnation, which takes precedence.
    #[must_use]
    pub fn is_current(&self, history: &str) -> bool {
        matches!(self, Self::Own(cluster, Some(incarnation)) if history_id(cluster, *incarnation) == crate::fork::root(history))
    }
}

impl HistoryPlan {
    #[must_use]
    pub fn of(history: HistoryRecord, catalogue: &Catalogue, target: &RecoveryTarget) -> Self {
        let with_base = |plan: Plan| {
            let base = catalogue.bases().iter().find(|base| base.id == plan.base).cloned();
            base.map(|base| (plan, base)).ok_or_else(|| Refusal {
                why: Reason::NoBaseBackup.tag("its base backup no longer exists"),
                before: None,
                after: None,
            })
        };
        let ambiguity = if let RecoveryTarget::At(at) = target { catalogue.ambiguity(*at) } else { None };
        Self {
            founding: history,
            last: catalogue.last_written(),
            found: catalogue.plan_restore(target).and_then(with_base),
            twice: ambiguity,
        }
    }

    /// The facts by which an operator tells backup histories apart.
    fn describe(&self) -> String {
        let version = self.found.as_ref().map(|(_, base)| format!(", version {}", base.manifest.server_version));
        let last = self.last.map(|last| format!(", last written {last}"));
        format!("{} (since {}{}{})", self.founding.id, self.founding.at, last.unwrap_or_default(), version.unwrap_or_default())
    }

    fn incarnation(&self) -> u64 {
        split_history_id(&self.founding.id).1
    }
}

/// Selects the history that covers the recovery target.
///
/// # Errors
///
/// No history covers the target (the error has the nearest restorable times), or several do (the error lists them).
pub fn choose(plans: Vec<HistoryPlan>, selector: &HistorySelector, target: &RecoveryTarget) -> Result<HistoryPlan, Refusal> {
    let mut clusters: BTreeMap<String, Vec<HistoryPlan>> = BTreeMap::new();
    for plan in plans {
        clusters.entry(split_history_id(&plan.founding.id).0.to_owned()).or_default().push(plan);
    }
    let incarnation = if let HistorySelector::Own(_, incarnation) = selector { *incarnation } else { None };
    let (mut found, mut refusals) = (Vec::new(), Vec::new());
    for histories in clusters.into_values() {
        let started = histories.iter().map(|plan| plan.founding.at).min();
        let ended = histories.iter().filter_map(|plan| plan.last).max();
        let chosen = if matches!(selector, HistorySelector::Founding(_)) {
            choose_single(histories)
        } else {
            choose_incarnation(histories, incarnation, target)
        };
        match chosen {
            Ok(plan) => found.push((started, ended, plan)),
            Err(refusal) => refusals.push(refusal),
        }
    }
    found.sort_by_key(|(started, ..)| *started);
    let Some((started, _, newest)) = found.pop() else { return Err(merge_refusals(refusals)) };
    // A cluster that ended before the newest one started is its predecessor, and causes no ambiguity.
    let concurrent: Vec<HistoryPlan> =
        found.into_iter().filter(|(_, ended, _)| *ended >= started).map(|(.., plan)| plan).collect();
    if concurrent.is_empty() { Ok(newest) } else { Err(ambiguity_refusal(concurrent.iter().chain([&newest]))) }
}

/// Prefers the current incarnation, and falls back to earlier ones for a time or transaction that it does not cover. Later
/// incarnations were undone, and are ignored.
fn choose_incarnation(
    mut histories: Vec<HistoryPlan>,
    incarnation: Option<u64>,
    target: &RecoveryTarget,
) -> Result<HistoryPlan, Refusal> {
    let newest = || histories.iter().max_by_key(|plan| (plan.last, plan.incarnation())).map_or(0, HistoryPlan::incarnation);
    let current = incarnation.unwrap_or_else(newest);
    histories.retain(|plan| plan.incarnation() == current || (plan.incarnation() < current && *target != RecoveryTarget::Latest));
    histories.sort_by_key(HistoryPlan::incarnation);
    match histories.iter().position(|plan| plan.incarnation() == current && plan.found.is_ok()) {
        Some(index) => Ok(histories.swap_remove(index)),
        None => choose_single(histories),
    }
}

/// The only history that covers the target.
fn choose_single(plans: Vec<HistoryPlan>) -> Result<HistoryPlan, Refusal> {
    let (mut covering, refused): (Vec<HistoryPlan>, Vec<HistoryPlan>) = plans.into_iter().partition(|plan| plan.found.is_ok());
    match covering.pop() {
        Some(plan) if covering.is_empty() => Ok(plan),
        Some(plan) => Err(ambiguity_refusal(covering.iter().chain([&plan]))),
        None => Err(merge_refusals(refused.into_iter().filter_map(|plan| plan.found.err()).collect())),
    }
}

fn ambiguity_refusal<'a>(plans: impl Iterator<Item = &'a HistoryPlan>) -> Refusal {
    let names: Vec<String> = plans.map(HistoryPlan::describe).collect();
    let why = Reason::TargetAmbiguous
        .tag(format!("more than one backup history covers the target, select one with --backup-history: {}", names.join(", ")));
    Refusal { why, before: None, after: None }
}

/// Combines the reason of the newest history with the nearest restorable times of all.
fn merge_refusals(mut refusals: Vec<Refusal>) -> Refusal {
    let before = refusals.iter().filter_map(|refusal| refusal.before).max();
    let after = refusals.iter().filter_map(|refusal| refusal.after).min();
    // Prefer a refusal that has restorable times, because "no finished backup" would be wrong for the other histories.
    let index = refusals.iter().rposition(|refusal| refusal.before.is_some() || refusal.after.is_some());
    let chosen = index.map(|index| refusals.swap_remove(index)).or_else(|| refusals.pop());
    let why = chosen.map_or_else(
        || Reason::NoBaseBackup.tag("there is no backup of the current data yet: take one with `regentctl backup now`"),
        |chosen| chosen.why,
    );
    Refusal { why, before, after }
}

#[cfg(test)]
mod tests {
    use regent_core::EngineKind;
    use regent_core::position::Position;

    use super::*;
    use crate::layout::{BaseId, Manifest};

    const OWN_CLUSTER_ID: &str = "4f0c0000-0000-4000-8000-000000000001";
    const OTHER_CLUSTER_ID: &str = "91ab0000-0000-4000-8000-000000000002";

    fn timestamp(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("a valid timestamp")
    }

    /// A data incarnation that can restore every time between `from` and `to`, in seconds.
    fn incarnation(cluster: &str, number: u64, (from, to): (i64, i64), target: &RecoveryTarget) -> HistoryPlan {
        let position = Position::empty(EngineKind::Mysql);
        let manifest = Manifest::new(EngineKind::Mysql, position.clone(), timestamp(from));
        let base = BaseBackup { id: BaseId::new(timestamp(from), 1), manifest, verified: None };
        let plan = Plan {
            base: base.id.clone(),
            position: position.clone(),
            pieces: Vec::new(),
            cuts: BTreeMap::new(),
            wish: target.clone(),
            reaches: position,
        };
        let wanted = if let RecoveryTarget::At(time) = target { *time } else { timestamp(to) };
        let is_covered = (timestamp(from)..=timestamp(to)).contains(&wanted);
        let (before, after) =
            (Some(timestamp(to)).filter(|to| *to <= wanted), Some(timestamp(from)).filter(|from| *from >= wanted));
        let refusal = Refusal { why: "not there".to_owned(), before, after };
        let id = history_id(cluster, number);
        let history = HistoryRecord { cluster: "shop".to_owned(), id, engine: EngineKind::Mysql, at: timestamp(from) };
        HistoryPlan {
            founding: history,
            last: Some(timestamp(to)),
            found: if is_covered { Ok((plan, base)) } else { Err(refusal) },
            twice: None,
        }
    }

    fn chosen_history_id(
        histories: &[(&str, u64, (i64, i64))],
        selector: &HistorySelector,
        target: &RecoveryTarget,
    ) -> Result<String, String> {
        let plans = histories.iter().filter(|(cluster, number, _)| selector.matches(&history_id(cluster, *number)));
        let plans = plans.map(|(cluster, number, span)| incarnation(cluster, *number, *span, target)).collect();
        choose(plans, selector, target).map(|plan| plan.founding.id).map_err(|refusal| refusal.to_string())
    }

    #[test]
    fn backup_history_of_an_undone_restore_is_selected_only_by_id() {
        // Restored at 100, undone at 200. The first backup of the restored data is newer than all others.
        let histories = [(OWN_CLUSTER_ID, 0, (0, 300)), (OWN_CLUSTER_ID, 1, (110, 200))];
        for current in [Some(0), None] {
            let selector = HistorySelector::Own(OWN_CLUSTER_ID.to_owned(), current);
            assert_eq!(chosen_history_id(&histories, &selector, &RecoveryTarget::Latest).as_deref(), Ok(OWN_CLUSTER_ID));
            assert_eq!(
                chosen_history_id(&histories, &selector, &RecoveryTarget::At(timestamp(150))).as_deref(),
                Ok(OWN_CLUSTER_ID)
            );
        }
        // The undone incarnation can still be selected by ID.
        let named = HistorySelector::Founding(history_id(OWN_CLUSTER_ID, 1));
        assert_eq!(chosen_history_id(&histories, &named, &RecoveryTarget::Latest), Ok(history_id(OWN_CLUSTER_ID, 1)));
    }

    #[test]
    fn restore_to_latest_never_uses_a_backup_history_that_an_earlier_restore_replaced() {
        let selector = HistorySelector::Own(OWN_CLUSTER_ID.to_owned(), Some(1));
        let before = [(OWN_CLUSTER_ID, 0, (0, 100))];
        assert!(
            chosen_history_id(&before, &selector, &RecoveryTarget::Latest)
                .is_err_and(|error| error.contains("no backup of the current data"))
        );
        assert_eq!(
            chosen_history_id(&before, &selector, &RecoveryTarget::At(timestamp(50))).as_deref(),
            Ok(OWN_CLUSTER_ID),
            "an older incarnation covers earlier targets"
        );
        // Two incarnations cover that time, because one of them was undone.
        let histories = [(OWN_CLUSTER_ID, 0, (0, 300)), (OWN_CLUSTER_ID, 1, (110, 200)), (OWN_CLUSTER_ID, 2, (310, 400))];
        let selector = HistorySelector::Own(OWN_CLUSTER_ID.to_owned(), Some(2));
        let error = chosen_history_id(&histories, &selector, &RecoveryTarget::At(timestamp(150))).expect_err("ambiguous");
        assert!(error.contains("--backup-history") && error.contains(&history_id(OWN_CLUSTER_ID, 1)), "{error}");
        assert_eq!(chosen_history_id(&histories, &selector, &RecoveryTarget::At(timestamp(50))).as_deref(), Ok(OWN_CLUSTER_ID));
    }

    #[test]
    fn another_cluster_with_the_same_name_never_overrides_own_backups() {
        let concurrent = [(OWN_CLUSTER_ID, 0, (0, 300)), (OTHER_CLUSTER_ID, 0, (200, 290))];
        let own = HistorySelector::Own(OWN_CLUSTER_ID.to_owned(), None);
        assert_eq!(chosen_history_id(&concurrent, &own, &RecoveryTarget::Latest).as_deref(), Ok(OWN_CLUSTER_ID));
        assert_eq!(
            chosen_history_id(&concurrent, &HistorySelector::Named, &RecoveryTarget::At(timestamp(100))).as_deref(),
            Ok(OWN_CLUSTER_ID),
            "only one history covers the target"
        );
        for target in [RecoveryTarget::Latest, RecoveryTarget::At(timestamp(250))] {
            let error = chosen_history_id(&concurrent, &HistorySelector::Named, &target).expect_err("ambiguous");
            assert!(error.contains(OWN_CLUSTER_ID) && error.contains(OTHER_CLUSTER_ID), "{error}");
        }
        // A new cluster that replaced a lost one is its successor.
        let lost = [(OWN_CLUSTER_ID, 0, (0, 100)), (OTHER_CLUSTER_ID, 0, (200, 290))];
        assert_eq!(chosen_history_id(&lost, &HistorySelector::Named, &RecoveryTarget::Latest).as_deref(), Ok(OTHER_CLUSTER_ID));
        assert_eq!(
            chosen_history_id(&lost, &HistorySelector::Named, &RecoveryTarget::At(timestamp(50))).as_deref(),
            Ok(OWN_CLUSTER_ID)
        );
    }

    #[test]
    fn nearest_restorable_times_come_from_all_backup_histories() {
        let histories = [(OWN_CLUSTER_ID, 0, (0, 100)), (OWN_CLUSTER_ID, 1, (200, 300))];
        let selector = HistorySelector::Own(OWN_CLUSTER_ID.to_owned(), Some(1));
        let error = chosen_history_id(&histories, &selector, &RecoveryTarget::At(timestamp(150))).expect_err("in a gap");
        assert!(error.contains(&format!("{} and {}", timestamp(100), timestamp(200))), "{error}");
    }
}
