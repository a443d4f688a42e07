//! The pod count of a database, which can differ from the desired member count.
//!
//! In a scale-down, the surplus pods may have the only copies of the data, and count toward the quorum until they have left. So
//! they are removed only when all remaining members have the data, and a stopped database restarts with its previous pod count.

use super::kind::Database;
use super::observed::ObservedState;
use super::plan::name;
use super::rollout;

/// The pod count while the database runs.
pub(super) fn pod_count(database: &Database, observed: &ObservedState) -> i32 {
    let (desired, current) = (database.spec.members, observed.set.as_ref().map_or(0, |set| set.members));
    let is_blocked =
        current > 0 && current != desired && (rollout::is_mid_upgrade(database, observed) || !observed.in_the_way.is_empty());
    if is_blocked || first_unsynced(database, observed).is_some() { current } else { desired }
}

/// Why a scale-up is blocked.
pub(super) fn scale_up_blocker(observed: &ObservedState) -> Option<String> {
    let claims = Some(observed.in_the_way.join(", ")).filter(|claims| !claims.is_empty())?;
    Some(format!(
        "a new member would mount {claims}, which does not belong to this Database: scaling up continues once that is gone"
    ))
}

/// Why surplus pods are not removed yet.
pub(super) fn scale_down_blocker(database: &Database, observed: &ObservedState) -> Option<String> {
    let unsynced = first_unsynced(database, observed).filter(|_| database.spec.running)?;
    let (name, members) = (name(database), database.spec.members);
    Some(format!(
        "pods {name}-{members} and higher are removed when all remaining members have caught up: {name}-{unsynced} has not"
    ))
}

/// During a scale-down, the first remaining pod that lacks a copy of the data.
fn first_unsynced(database: &Database, observed: &ObservedState) -> Option<i32> {
    let desired = database.spec.members;
    observed.set.as_ref().filter(|set| set.members > desired)?;
    (0..desired).find(|ordinal| !rollout::is_pod_synced(database, observed, *ordinal))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::plan::plan;
    use super::super::plan::tests::{condition_summary, database, healthy_state};
    use super::*;

    #[test]
    fn scale_down_waits_until_remaining_members_run_and_have_the_data() {
        let mut database = database(json!({ "engine": "postgres", "members": 1 }));
        let mut observed = healthy_state(&database);
        observed.set.as_mut().unwrap().members = 3;
        assert_eq!(pod_count(&database, &observed), 1);
        let view = observed.view.as_mut().unwrap();
        (view.primary, view.members[0].state, view.members[1].state) = (Some(2), "starting".to_owned(), "running".to_owned());
        assert_eq!(pod_count(&database, &observed), 3);
        let planned = plan(&database, &observed, "2026-01-01T00:00:00Z");
        assert!(
            planned.status.says.contains("shop-0 has not"),
            "{} {}",
            condition_summary(&planned, "Settled"),
            planned.status.says
        );
        (observed.view, database.spec.running) = (None, false);
        assert_eq!(pod_count(&database, &observed), 3, "a stopped database is not scaled down");
        database.spec.members = 5;
        assert_eq!(pod_count(&database, &observed), 5);
    }

    #[test]
    fn scale_up_is_blocked_by_an_unrelated_claim_with_a_conflicting_name() {
        let database = database(json!({ "engine": "postgres", "members": 5 }));
        let mut observed = healthy_state(&database);
        observed.set.as_mut().unwrap().members = 3;
        assert_eq!(pod_count(&database, &observed), 5);
        observed.in_the_way = vec!["PersistentVolumeClaim data-shop-4".to_owned()];
        assert_eq!(pod_count(&database, &observed), 3);
        let planned = plan(&database, &observed, "2026-01-01T00:00:00Z");
        assert_eq!(condition_summary(&planned, "Settled"), "False NameTaken", "{}", planned.status.says);
    }
}
