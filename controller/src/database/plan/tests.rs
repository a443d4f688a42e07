use serde_json::json;

use super::*;
use crate::cluster::members::Member;
use crate::database::observed::{Claim, Set};

const GIB: u64 = 1 << 30;
const NOW: &str = "2026-01-01T00:00:00Z";

/// One that shall have no backups, unless `spec` says where they go.
pub(in crate::database) fn database(mut spec: serde_json::Value) -> Database {
    if spec["backup"].is_null() {
        spec["backup"] = json!({ "store": "none" });
    }
    let mut database = Database::new("shop", serde_json::from_value(spec).unwrap());
    database.metadata.generation = Some(4);
    database.metadata.namespace = Some("prod".to_owned());
    database
}

fn told(account: Account) -> Told {
    Told { user: account.user().to_owned(), password: "secret".to_owned(), ..Told::default() }
}

/// Three members of PostgreSQL 17 that are as `database` wants them.
pub(in crate::database) fn healthy(database: &Database) -> ObservedState {
    let member =
        |id: u64, state: &str| Member { id, name: format!("shop-{}", id - 1), state: state.to_owned(), ..Member::default() };
    let members = vec![member(1, "running"), member(2, "streaming"), member(3, "streaming")];
    let claim =
        |number: i32| Claim { name: format!("data-shop-{number}"), number, wanted: 10 * GIB, has: 10 * GIB, ..Claim::default() };
    let set = Set { version: "17".to_owned(), storage: "10Gi".to_owned(), rolled_out: true, ..Set::default() };
    let mut seen = ObservedState {
        set: Some(set),
        claims: (0..3).map(claim).collect(),
        renewed: (0..3).collect(),
        view: Some(View {
            leader: Some(2),
            primary: Some(1),
            members,
            life: 0,
            kept_by: None,
            history: Vec::new(),
            serving: None,
        }),
        password: Some("secret".to_owned()),
        told: Account::ALL.map(|account| (account, told(account))).into(),
        ..ObservedState::default()
    };
    seen.set.as_mut().unwrap().made_of = made_of(database, &seen);
    seen
}

/// What its objects are made of, if they are as `database` wants them.
pub(in crate::database) fn made_of(database: &Database, seen: &ObservedState) -> String {
    Made::new(database, &shape(database, seen, &seen.set.as_ref().unwrap().version)).of
}

pub(in crate::database) fn reason(plan: &Plan, which: &str) -> String {
    let condition = plan.status.conditions.iter().find(|condition| condition.type_ == which).unwrap();
    format!("{} {}", condition.status, condition.reason)
}

#[test]
fn a_new_database_gets_its_objects_and_an_old_one_is_left_alone() {
    let postgres = database(json!({ "engine": "postgres" }));
    let first = plan(&postgres, &ObservedState::default(), NOW);
    let made = |step: &Step| match step {
        Step::Apply(object) | Step::Publish(object) => format!("{} {}", object.kind.as_str(), object.name),
        other => format!("{other:?}"),
    };
    let made: Vec<String> = first.steps.iter().map(made).collect();
    assert_eq!(made, ["Secret shop-owner", "Secret shop-read", "ServiceAccount shop", "NetworkPolicy shop", "StatefulSet shop"]);
    assert_eq!((first.status.version.as_str(), first.status.serving.as_str(), first.again), ("17", "none", SOON));
    let later = plan(&postgres, &healthy(&postgres), NOW);
    assert_eq!((later.steps, later.again), (vec![], LATER));
    assert_eq!((later.status.serving.as_str(), later.status.copies.as_str(), later.status.says.as_str()), ("shop-0", "3/3", ""));
}

#[test]
fn a_database_is_not_settled_until_its_replicas_are_in_their_service() {
    let database = database(json!({ "engine": "postgres" }));
    let seen = ObservedState { unlabelled: vec!["shop-1".to_owned()], ..healthy(&database) };
    assert_eq!(reason(&plan(&database, &seen, NOW), "Settled"), "False RollingOut");
}

#[test]
fn who_has_no_backups_hears_of_it_unless_that_is_meant() {
    let mut database = database(json!({ "engine": "postgres" }));
    let says = |database: &Database| plan(database, &healthy(database), NOW).status.says;
    assert_eq!(says(&database), "");
    database.spec.backup = None;
    assert!(says(&database).starts_with("backups are not configured"));
}

#[test]
fn agents_of_a_new_database_have_a_user_of_their_own_and_those_of_an_old_one_keep_theirs() {
    let postgres = database(json!({ "engine": "postgres" }));
    let user = |seen: &ObservedState| {
        let steps = plan(&postgres, seen, NOW).steps;
        let set = steps.iter().find_map(|step| match step {
            Step::Apply(object) if object.kind.as_str() == "StatefulSet" => Some(&object.body),
            _ => None,
        });
        set.unwrap()["spec"]["template"]["metadata"]["annotations"]["regent.dev/agent-user"].as_str().map(str::to_owned)
    };
    assert_eq!(user(&ObservedState::default()).as_deref(), Some("prefer-own"), "whatever its volumes are");
    let mut seen = healthy(&postgres);
    seen.set.as_mut().unwrap().made_of.clear();
    assert_eq!(user(&seen), None);
    seen.set.as_mut().unwrap().own_user = true;
    assert_eq!(user(&seen).as_deref(), Some("prefer-own"));
}

#[test]
fn what_somebody_else_made_is_never_touched() {
    let seen = ObservedState { taken: vec!["StatefulSet shop".to_owned()], ..ObservedState::default() };
    let plan = plan(&database(json!({ "engine": "mysql" })), &seen, NOW);
    assert_eq!((plan.steps, reason_of(&plan.status)), (vec![], "NameTaken"));
}

fn reason_of(status: &DatabaseStatus) -> &str {
    &status.conditions[2].reason
}

#[test]
fn each_thing_that_is_wrong_is_said() {
    type Change = fn(&mut ObservedState);
    let table: [(&str, Change, &str); 6] = [
        ("Serving", |seen| seen.view = None, "False Starting"),
        ("Serving", |seen| seen.view.as_mut().unwrap().primary = None, "False NoPrimary"),
        ("Redundant", |seen| drop(seen.view.as_mut().unwrap().members.pop()), "False MemberMissing"),
        ("Settled", |seen| seen.set.as_mut().unwrap().rolled_out = false, "False RollingOut"),
        ("Settled", |seen| seen.claims[1].has = GIB, "False Growing"),
        ("Settled", |seen| seen.set.as_mut().unwrap().made_of.clear(), "False Changing"),
    ];
    let database = database(json!({ "engine": "postgres" }));
    for (which, change, expected) in table {
        let mut seen = healthy(&database);
        change(&mut seen);
        let plan = plan(&database, &seen, NOW);
        assert_eq!(reason(&plan, which), expected);
        assert!(!plan.status.says.is_empty() && plan.again == SOON, "{expected}");
    }
}

#[test]
fn a_version_that_cannot_be_is_refused_and_the_servers_stay_as_they_are() {
    for (engine, has, wanted, gets, why) in [
        ("postgres", "17", "18", "17", "MajorVersion"),
        ("postgres", "17.4", "17.6", "17.6", "Changing"),
        ("mysql", "9.7", "8.4", "9.7", "VersionTooLow"),
        ("mysql", "8.4", "9.7", "9.7", "RollingOut"),
        ("mysql", "8.0", "9.7", "8.0", "VersionTooFar"),
        ("mariadb", "11.8", "10.11", "11.8", "VersionTooLow"),
        ("mariadb", "11.8", "11", "11.8", "VersionUnclear"),
        ("mariadb", "11", "11", "11", "Changing"),
        ("postgres", "17.60", "17.6", "17.6", "Changing"),
    ] {
        let database = database(json!({ "engine": engine, "version": wanted }));
        let mut seen = healthy(&database);
        seen.set.as_mut().unwrap().version = has.to_owned();
        if has == "17.60" {
            // A tag that does not exist: the servers have another version.
            seen.view.as_mut().unwrap().members[0].version = "17.5 (Debian 17.5-1)".to_owned();
        }
        let plan = plan(&database, &seen, NOW);
        assert_eq!((plan.status.version.as_str(), reason_of(&plan.status)), (gets, why), "{engine} {has} to {wanted}");
    }
}

#[test]
fn volumes_grow_before_anything_else_is_done() {
    let larger = database(json!({ "engine": "postgres", "storage": "20Gi" }));
    let mut seen = healthy(&larger);
    seen.set.as_mut().unwrap().made_of.clear();
    let plan = plan(&larger, &seen, NOW);
    assert_eq!(plan.steps[0], Step::Grow { claim: "data-shop-0".to_owned(), to: "20Gi".to_owned() });
    let Some(Step::Apply(set)) = plan.steps.last() else { panic!("{plan:?}") };
    let template = &set.body["spec"]["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"];
    assert_eq!(template, "10Gi", "Kubernetes refuses a StatefulSet that says anything else than before");
}

#[test]
fn a_size_that_was_a_mistake_is_taken_back_where_no_volume_has_it() {
    let mut database = database(json!({ "engine": "postgres", "storage": "20Gi" }));
    let mut seen = healthy(&database);
    seen.claims[1].wanted = 200 * GIB;
    let taken_back = plan(&database, &seen, NOW);
    let lower = Step::Lower { claim: "data-shop-1".to_owned(), to: "20Gi".to_owned() };
    assert_eq!((taken_back.steps.get(1), taken_back.status.volumes.as_deref()), (Some(&lower), Some("10Gi")));
    // An older Kubernetes refuses that each time.
    seen.claims.iter_mut().filter(|claim| claim.number != 1).for_each(|claim| (claim.wanted, claim.has) = (20 * GIB, 20 * GIB));
    let refused = plan(&database, &seen, NOW);
    assert_eq!((refused.steps, reason_of(&refused.status)), (vec![lower], "Growing"));
    assert!(refused.status.says.contains("1.32 or newer"), "{}", refused.status.says);
    // Nothing else is wanted than what they have.
    database.spec.storage = "10Gi".to_owned();
    assert_eq!(reason(&plan(&database, &seen, NOW), "Settled"), "True AsWanted");
}

#[test]
fn applications_are_told_a_password_as_soon_as_it_is_another() {
    let database = database(json!({ "engine": "postgres" }));
    let seen = ObservedState { password: Some("new".to_owned()), ..healthy(&database) };
    let plan = plan(&database, &seen, NOW);
    let [Step::Publish(secret)] = plan.steps.as_slice() else { panic!("{plan:?}") };
    assert_eq!((&secret.body["metadata"]["name"], &secret.body["data"]["password"]), (&json!("shop-app"), &json!("bmV3")));
}

#[test]
fn a_condition_remembers_since_when_it_is_so() {
    let mut database = database(json!({ "engine": "postgres" }));
    database.status = Some(plan(&database, &healthy(&database), NOW).status);
    let later = plan(&database, &healthy(&database), "2027-01-01T00:00:00Z");
    assert_eq!(Some(later.status.clone()), database.status);
    let failed = later.with_failure("storage: quota exceeded", "2027-01-01T00:00:00Z");
    assert_eq!(
        (failed.status.conditions[2].last_transition_time.as_str(), failed.status.says.as_str()),
        ("2027-01-01T00:00:00Z", "storage: quota exceeded")
    );
}

#[test]
fn what_has_not_changed_for_long_is_looked_at_less_often() {
    let mut database = database(json!({ "engine": "postgres" }));
    let down = ObservedState { view: None, ..healthy(&database) };
    database.status = Some(plan(&database, &down, NOW).status);
    for (now, seconds) in [("00:00:30", 5), ("00:05:00", 15), ("03:00:00", 60)] {
        assert_eq!(plan(&database, &down, &format!("2026-01-01T{now}Z")).again.as_secs(), seconds, "{now}");
    }
}

#[test]
fn the_first_pod_that_does_not_come_back_stops_a_roll_out() {
    let database = database(json!({ "engine": "postgres", "settings": { "max_conections": "500" } }));
    let mut seen = healthy(&database);
    let made_of = made_of(&database, &seen);
    let partition = |seen: &ObservedState| rollout::partition(&database, seen, &made_of, NOW);
    assert_eq!(partition(&seen), 0);
    seen.set.as_mut().unwrap().made_of.clear();
    assert_eq!(partition(&seen), 2, "the last pod tries it");
    seen.set.as_mut().unwrap().made_of.clone_from(&made_of);
    seen.renewed = [2].into();
    seen.view.as_mut().unwrap().members[2].state = "stopped".to_owned();
    assert_eq!(partition(&seen), 2, "its server does not start");
    seen.view.as_mut().unwrap().members[2].state = "streaming".to_owned();
    assert_eq!(partition(&seen), 1, "now the next one");
}

#[test]
fn a_primary_goes_to_the_pod_that_is_replaced_last_before_its_own_is() {
    let mut database = database(json!({ "engine": "postgres" }));
    let mut seen = healthy(&database);
    let view = seen.view.as_mut().unwrap();
    (view.primary, view.members[0].state, view.members[2].state) = (Some(3), "streaming".to_owned(), "running".to_owned());
    let ways = |database: &Database, seen: &ObservedState| {
        let steps = plan(database, seen, NOW).steps;
        let way = steps.iter().position(|step| matches!(step, Step::MakeWay { pod, to } if pod == "shop-2" && to == "shop-0"));
        (way, steps.len())
    };
    assert_eq!(ways(&database, &seen), (None, 0));
    database.spec.members = 4;
    assert_eq!(ways(&database, &seen), (None, 3), "no pod is replaced");
    database.spec.memory = "4Gi".to_owned();
    assert_eq!(ways(&database, &seen), (None, 3), "the new pod is the first");
    database.spec.members = 3;
    assert_eq!(ways(&database, &seen), (Some(0), 4));
    let now_ms = NOW.parse::<jiff::Timestamp>().unwrap().as_millisecond().unsigned_abs();
    for (rollbacks, ago_s, way) in [(1, 10, None), (1, 40, Some(0)), (3, 3600, None), (3, 90_000, Some(0))] {
        let rollback = json!({ "member": 3, "former": 3, "at_ms": now_ms - ago_s * 1000 });
        seen.view.as_mut().unwrap().history = vec![serde_json::from_value(rollback).unwrap(); rollbacks];
        assert_eq!(ways(&database, &seen).0, way, "{rollbacks} rollbacks, {ago_s} s ago");
    }
    database.spec.restarts = Some("Sun 02:00-05:00".to_owned());
    assert_eq!(ways(&database, &seen), (None, 3), "none is replaced now");
}

#[test]
fn pods_are_replaced_all_the_same_where_nobody_has_served_for_a_minute() {
    let mut database = database(json!({ "engine": "postgres" }));
    let down = ObservedState { view: None, renewed: [].into(), ..healthy(&database) };
    database.status = Some(plan(&database, &down, NOW).status);
    let partition = |now: &str| rollout::partition(&database, &down, &made_of(&database, &down), now);
    assert_eq!((partition("2026-01-01T00:00:59Z"), partition("2026-01-01T00:01:00Z")), (2, 0));
}

#[test]
fn data_of_an_earlier_database_are_never_taken_for_something_else() {
    for (spec, refused) in [
        (json!({ "engine": "mysql" }), true),
        (json!({ "engine": "mysql", "version": "8.4" }), false),
        (json!({ "engine": "mysql", "version": "8.4", "from": { "store": "s3://b/p/shop" } }), true),
    ] {
        let mut database = database(spec.clone());
        let found = ObservedState { set: None, view: None, ..healthy(&database) };
        let plan = plan(&database, &found, NOW);
        assert_eq!((plan.steps.is_empty(), reason_of(&plan.status) == "HistoryFound"), (refused, refused), "{spec}");
        // Whose StatefulSet somebody has deleted gets it back, with the servers that it had.
        database.status = Some(DatabaseStatus { version: "8.4".to_owned(), ..DatabaseStatus::default() });
        assert_eq!(self::plan(&database, &found, NOW).status.version, "8.4");
    }
}

#[test]
fn a_change_waits_for_its_window_and_is_finished_once_it_has_begun() {
    // NOW is a Thursday, midnight.
    let database = database(json!({ "engine": "postgres", "restarts": "Sun 02:00-05:00" }));
    let mut seen = healthy(&database);
    seen.set.as_mut().unwrap().made_of.clear();
    let made_of = made_of(&database, &seen);
    let partition = |seen: &ObservedState, now: &str| rollout::partition(&database, seen, &made_of, now);
    assert_eq!((partition(&seen, NOW), partition(&seen, "2026-01-04T02:00:00Z")), (3, 2));
    seen.set = Some(Set { made_of: made_of.clone(), partition: 3, rolled_out: false, ..seen.set.unwrap() });
    seen.renewed.clear();
    let waiting = plan(&database, &seen, NOW);
    assert_eq!((reason(&waiting, "Settled").as_str(), waiting.steps), ("False WaitsForWindow", vec![]));
    assert_eq!(partition(&seen, "2026-01-04T02:00:00Z"), 2);
    seen.renewed = [2].into();
    assert_eq!(partition(&seen, "2026-01-04T05:00:00Z"), 1);
}

#[test]
fn pods_that_a_newer_controller_would_make_otherwise_are_replaced_and_a_change_that_is_not_in_them_writes_nothing() {
    let mut database = database(json!({ "engine": "postgres" }));
    let mut seen = healthy(&database);
    (database.metadata.generation, database.spec.protected) = (Some(5), false);
    assert_eq!(plan(&database, &seen, NOW).steps, vec![]);
    seen.set.as_mut().unwrap().made_of = "generation 5 by 0.1.0".to_owned();
    let plan = plan(&database, &seen, NOW);
    let Some(Step::Apply(set)) = plan.steps.last() else { panic!("{plan:?}") };
    assert_eq!(set.body["spec"]["updateStrategy"]["rollingUpdate"]["partition"], 2);
}

#[test]
fn no_member_with_data_is_ended_while_another_one_has_none_unless_people_insist() {
    let mut database = database(json!({ "engine": "postgres" }));
    let mut seen = healthy(&database);
    let made_of = made_of(&database, &seen);
    let view = seen.view.as_mut().unwrap();
    (view.primary, view.members[0].state, view.members[1].state) = (Some(2), "stopped".to_owned(), "running".to_owned());
    seen.set.as_mut().unwrap().made_of.clear();
    assert_eq!(rollout::partition(&database, &seen, &made_of, NOW), 3, "it does not begin");
    seen.set = Some(Set { made_of: made_of.clone(), partition: 2, rolled_out: false, ..seen.set.unwrap() });
    seen.renewed = [2].into();
    let waiting = plan(&database, &seen, NOW);
    assert_eq!((reason(&waiting, "Settled").as_str(), waiting.steps), ("False WaitsForCopies", vec![]), "nor go on");
    assert!(waiting.status.says.starts_with("shop-1 is replaced when shop-0 has caught up"), "{}", waiting.status.says);
    database.metadata.annotations = Some([(rollout::ANYWAY.to_owned(), "4".to_owned())].into());
    assert_eq!(rollout::partition(&database, &seen, &made_of, NOW), 1);
}

#[test]
fn a_database_that_only_the_controller_cannot_reach_is_not_taken_for_down() {
    let mut database = database(json!({ "engine": "postgres" }));
    let unheard = ObservedState { view: None, renewed: [].into(), has_primary: true, ..healthy(&database) };
    database.status = Some(plan(&database, &unheard, NOW).status);
    assert_eq!(rollout::partition(&database, &unheard, &made_of(&database, &unheard), "2026-01-01T01:00:00Z"), 2);
}

#[test]
fn volumes_say_what_they_hold_and_no_other_series_gets_them() {
    let old = database(json!({ "engine": "mysql", "version": "8.4" }));
    let mut seen = healthy(&old);
    seen.view.as_mut().unwrap().members[0].version = "8.4.2".to_owned();
    let mark = Step::Mark { claim: "data-shop-0".to_owned(), data: "mysql 8.4".to_owned() };
    assert!(plan(&old, &seen, NOW).steps.contains(&mark));
    seen.claims.iter_mut().for_each(|claim| claim.data = "mysql 8.4".to_owned());
    assert_eq!(retained::marks(&old, &seen), []);
    let left = ObservedState { set: None, view: None, ..seen };
    for (engine, version, refused) in
        [("mysql", "8.4.7", false), ("mysql", "9.7", true), ("mysql", "8", true), ("mariadb", "8.4", true)]
    {
        let plan = plan(&database(json!({ "engine": engine, "version": version })), &left, NOW);
        assert_eq!(
            (plan.steps.is_empty(), plan.status.says.contains("version: \"8.4\"")),
            (refused, refused),
            "{engine} {version}"
        );
    }
}

#[test]
fn settings_of_peoples_own_do_not_take_the_durability_away() {
    let pod = json!({ "metadata": { "annotations": { "regent.dev/settings": r#"{"lease_ms":9000}"# } } });
    let strict = database(json!({ "engine": "mysql", "durability": "strict", "pod": pod }));
    let Some(Step::Apply(set)) = plan(&strict, &ObservedState::default(), NOW).steps.pop() else { panic!("no StatefulSet") };
    let settings = set.body["spec"]["template"]["metadata"]["annotations"]["regent.dev/settings"].as_str().unwrap();
    assert_eq!(serde_json::from_str::<serde_json::Value>(settings).unwrap(), json!({ "durability": "strict", "lease_ms": 9000 }));
}

#[test]
fn a_restore_that_a_refused_database_was_made_with_never_counts() {
    let mut database = database(json!({ "engine": "postgres" }));
    database.metadata.annotations = Some([(restore::RESTORE.to_owned(), "latest".to_owned())].into());
    database.status = Some(
        plan(&database, &ObservedState { taken: vec!["StatefulSet shop".to_owned()], ..ObservedState::default() }, NOW).status,
    );
    assert!(!plan(&database, &healthy(&database), NOW).steps.iter().any(Step::counts_once));
}

#[test]
fn most_members_on_one_node_are_told() {
    let database = database(json!({ "engine": "postgres" }));
    let says = |nodes: [&str; 3]| {
        plan(&database, &ObservedState { nodes: nodes.map(str::to_owned).into(), ..healthy(&database) }, NOW).status.says
    };
    assert_eq!(says(["a", "b", "c"]), "");
    assert!(says(["a", "b", "b"]).starts_with("2 of 3 members are on the node b"));
}
