//! The pod count of a database, which can differ from the desired member count.
//!
//! Surplus pods may have the only copies, and the old members form the quorum until they have left. So they are removed only when
//! all remaining members have the data, and a stopped database restarts with its previous pod count.

use super::kind::Database;
use super::observed::ObservedState;
use super::plan::{copies_of, name};
use super::rollout;

/// The number of its pods while it runs.
pub(super) fn pods(database: &Database, seen: &ObservedState) -> i32 {
    let (wanted, has) = (database.spec.members, seen.set.as_ref().map_or(0, |set| set.members));
    let waits = has > 0 && has != wanted && (rollout::is_between(database, seen) || !seen.in_the_way.is_empty());
    if waits || lacking(database, seen).is_some() { has } else { wanted }
}

/// Why there are not more of them.
pub(super) fn in_the_way(seen: &ObservedState) -> Option<String> {
    let claims = Some(seen.in_the_way.join(", ")).filter(|claims| !claims.is_empty())?;
    Some(format!(
        "a new member would mount {claims}, which does not belong to this Database: scaling up continues once that is gone"
    ))
}

/// Why pods stay that are not wanted any more.
pub(super) fn waits(database: &Database, seen: &ObservedState) -> Option<String> {
    let lacking = lacking(database, seen).filter(|_| database.spec.running)?;
    let (name, members) = (name(database), database.spec.members);
    Some(format!(
        "pods {name}-{members} and higher are removed when all remaining members have caught up: {name}-{lacking} has not"
    ))
}

/// The first pod that stays without a copy, while others shall go.
fn lacking(database: &Database, seen: &ObservedState) -> Option<i32> {
    let wanted = database.spec.members;
    seen.set.as_ref().filter(|set| set.members > wanted)?;
    let has_copy = |number: &i32| {
        let pod = format!("{}-{number}", name(database));
        seen.view.as_ref().is_some_and(|view| copies_of(view).any(|copy| copy == pod))
    };
    (0..wanted).find(|number| !has_copy(number))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::plan::plan;
    use super::super::plan::tests::{database, healthy, reason};
    use super::*;

    #[test]
    fn pods_go_when_all_who_stay_have_the_data_and_wake_before_they_go() {
        let mut database = database(json!({ "engine": "postgres", "members": 1 }));
        let mut seen = healthy(&database);
        seen.set.as_mut().unwrap().members = 3;
        assert_eq!(pods(&database, &seen), 1);
        let view = seen.view.as_mut().unwrap();
        (view.primary, view.members[0].state, view.members[1].state) = (Some(2), "starting".to_owned(), "running".to_owned());
        assert_eq!(pods(&database, &seen), 3);
        let told = plan(&database, &seen, "2026-01-01T00:00:00Z");
        assert!(told.status.says.contains("shop-0 has not"), "{} {}", reason(&told, "Settled"), told.status.says);
        (seen.view, database.spec.running) = (None, false);
        assert_eq!(pods(&database, &seen), 3, "asleep");
        database.spec.members = 5;
        assert_eq!(pods(&database, &seen), 5);
    }

    #[test]
    fn no_member_is_added_upon_a_volume_of_somebody_else() {
        let database = database(json!({ "engine": "postgres", "members": 5 }));
        let mut seen = healthy(&database);
        seen.set.as_mut().unwrap().members = 3;
        assert_eq!(pods(&database, &seen), 5);
        seen.in_the_way = vec!["PersistentVolumeClaim data-shop-4".to_owned()];
        assert_eq!(pods(&database, &seen), 3);
        let told = plan(&database, &seen, "2026-01-01T00:00:00Z");
        assert_eq!(reason(&told, "Settled"), "False NameTaken", "{}", told.status.says);
    }
}
