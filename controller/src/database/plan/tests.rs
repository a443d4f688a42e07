use serde_json::json;

use super::*;
use crate::cluster::members::Member;
use crate::database::observed::{Claim, ObservedStatefulSet};

const GIB: u64 = 1 << 30;
const NOW: &str = "2026-01-01T00:00:00Z";

/// A Database with backups disabled, unless `spec` configures them.
pub(in crate::database) fn database(mut spec: serde_json::Value) -> Database {
    if spec["backup"].is_null() {
        spec["backup"] = json!({ "store": "none" });
    }
    let mut database = Database::new("shop", serde_json::from_value(spec).unwrap());
    database.metadata.generation = Some(4);
    database.metadata.namespace = Some("prod".to_owned());
    database
}

fn credentials(account: Account) -> Credentials {
    Credentials { user: account.user().to_owned(), password: "secret".to_owned(), ..Credentials::default() }
}

/// Three PostgreSQL 17 members in the desired state of `database`.
pub(in crate::database) fn healthy_state(database: &Database) -> ObservedState {
    let member =
        |id: u64, state: &str| Member { id, name: format!("shop-{}", id - 1), state: state.to_owned(), ..Member::default() };
    let members = vec![member(1, "running"), member(2, "streaming"), member(3, "streaming")];
    let claim =
        |number: i32| Claim { name: format!("data-shop-{number}"), number, wanted: 10 * GIB, has: 10 * GIB, ..Claim::default() };
    let set = ObservedStatefulSet {
        version: "17".to_owned(),
        storage: "10Gi".to_owned(),
        rolled_out: true,
        ..ObservedStatefulSet::default()
    };
    let mut observed = ObservedState {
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
        told: Account::ALL.map(|account| (account, credentials(account))).into(),
        ..ObservedState::default()
    };
    observed.set.as_mut().unwrap().made_of = spec_hash(database, &observed);
    observed
}

/// The hash that the objects of `database` have in their desired state.
pub(in crate::database) fn spec_hash(database: &Database, observed: &ObservedState) -> String {
    RenderedObjects::new(database, &render_input(database, observed, &observed.set.as_ref().unwrap().version)).of
}

pub(in crate::database) fn condition_summary(plan: &Plan, type_: &str) -> String {
    let condition = plan.status.conditions.iter().find(|condition| condition.type_ == type_).unwrap();
    format!("{} {}", condition.status, condition.reason)
}

#[test]
fn standby_with_one_member_says_both() {
    let postgres = database(json!({ "engine": "postgres", "members": 1 }));
    let mut observed = healthy_state(&postgres);
    let (view, text) = (observed.view.as_mut().unwrap(), str::to_owned);
    view.members[0] = Member { id: 0, name: text("east"), state: text("running"), standing: text("site"), ..Member::default() };
    view.members.truncate(2);
    view.primary = Some(0);
    let says = plan(&postgres, &observed, NOW).status.says;
    assert!(says.starts_with("standby of east; "), "{says}");
}

#[test]
fn plan_creates_the_objects_of_a_new_database_and_is_empty_for_an_up_to_date_one() {
    let postgres = database(json!({ "engine": "postgres" }));
    let first = plan(&postgres, &ObservedState::default(), NOW);
    let summary = |step: &Step| match step {
        Step::Apply(object) | Step::Publish(object) => format!("{} {}", object.kind.as_str(), object.name),
        other => format!("{other:?}"),
    };
    let summary: Vec<String> = first.steps.iter().map(summary).collect();
    assert_eq!(
        summary,
        ["Secret shop-owner", "Secret shop-read", "ServiceAccount shop", "NetworkPolicy shop", "StatefulSet shop"]
    );
    assert_eq!((first.status.version.as_str(), first.status.serving.as_str(), first.again), ("17", "none", FAST_REQUEUE));
    let later = plan(&postgres, &healthy_state(&postgres), NOW);
    assert_eq!((later.steps, later.again), (vec![], IDLE_REQUEUE));
    assert_eq!((later.status.serving.as_str(), later.status.copies.as_str(), later.status.says.as_str()), ("shop-0", "3/3", ""));
}

#[test]
fn settled_condition_is_false_while_a_replica_pod_lacks_its_role_label() {
    let database = database(json!({ "engine": "postgres" }));
    let observed = ObservedState { unlabelled: vec!["shop-1".to_owned()], ..healthy_state(&database) };
    assert_eq!(condition_summary(&plan(&database, &observed, NOW), "Settled"), "False RollingOut");
}

#[test]
fn missing_backup_config_is_reported_unless_backups_are_disabled() {
    let mut database = database(json!({ "engine": "postgres" }));
    let message = |database: &Database| plan(database, &healthy_state(database), NOW).status.says;
    assert_eq!(message(&database), "");
    database.spec.backup = None;
    assert!(message(&database).starts_with("backups are not configured"));
}

#[test]
fn new_database_gets_a_dedicated_agent_user_and_existing_one_keeps_its_user() {
    let postgres = database(json!({ "engine": "postgres" }));
    let user = |observed: &ObservedState| {
        let steps = plan(&postgres, observed, NOW).steps;
        let set = steps.iter().find_map(|step| match step {
            Step::Apply(object) if object.kind.as_str() == "StatefulSet" => Some(&object.body),
            _ => None,
        });
        set.unwrap()["spec"]["template"]["metadata"]["annotations"]["regent.dev/agent-user"].as_str().map(str::to_owned)
    };
    assert_eq!(
        user(&ObservedState::default()).as_deref(),
        Some("prefer-own"),
        "a new database prefers a dedicated user on any volume type"
    );
    let mut observed = healthy_state(&postgres);
    observed.set.as_mut().unwrap().made_of.clear();
    assert_eq!(user(&observed), None);
    observed.set.as_mut().unwrap().own_user = true;
    assert_eq!(user(&observed).as_deref(), Some("prefer-own"));
}

#[test]
fn unrelated_object_with_a_conflicting_name_is_never_modified() {
    let observed = ObservedState { taken: vec!["StatefulSet shop".to_owned()], ..ObservedState::default() };
    let plan = plan(&database(json!({ "engine": "mysql" })), &observed, NOW);
    assert_eq!((plan.steps, settled_reason(&plan.status)), (vec![], "NameTaken"));
}

fn settled_reason(status: &DatabaseStatus) -> &str {
    &status.conditions[2].reason
}

#[test]
fn each_problem_is_reported_in_its_condition() {
    type Change = fn(&mut ObservedState);
    let table: [(&str, Change, &str); 6] = [
        ("Serving", |observed| observed.view = None, "False Starting"),
        ("Serving", |observed| observed.view.as_mut().unwrap().primary = None, "False NoPrimary"),
        ("Redundant", |observed| drop(observed.view.as_mut().unwrap().members.pop()), "False MemberMissing"),
        ("Settled", |observed| observed.set.as_mut().unwrap().rolled_out = false, "False RollingOut"),
        ("Settled", |observed| observed.claims[1].has = GIB, "False Growing"),
        ("Settled", |observed| observed.set.as_mut().unwrap().made_of.clear(), "False Changing"),
    ];
    let database = database(json!({ "engine": "postgres" }));
    for (type_, change, expected) in table {
        let mut observed = healthy_state(&database);
        change(&mut observed);
        let plan = plan(&database, &observed, NOW);
        assert_eq!(condition_summary(&plan, type_), expected);
        assert!(!plan.status.says.is_empty() && plan.again == FAST_REQUEUE, "{expected}");
    }
}

#[test]
fn unsupported_version_change_is_refused_and_keeps_the_current_version() {
    for (engine, current, desired, tag, code) in [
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
        let database = database(json!({ "engine": engine, "version": desired }));
        let mut observed = healthy_state(&database);
        observed.set.as_mut().unwrap().version = current.to_owned();
        if current == "17.60" {
            // The tag 17.60 does not exist, so the servers still run their previous version.
            observed.view.as_mut().unwrap().members[0].version = "17.5 (Debian 17.5-1)".to_owned();
        }
        let plan = plan(&database, &observed, NOW);
        assert_eq!((plan.status.version.as_str(), settled_reason(&plan.status)), (tag, code), "{engine} {current} to {desired}");
    }
}

#[test]
fn volumes_grow_before_anything_else_is_done() {
    let larger = database(json!({ "engine": "postgres", "storage": "20Gi" }));
    let mut observed = healthy_state(&larger);
    observed.set.as_mut().unwrap().made_of.clear();
    let plan = plan(&larger, &observed, NOW);
    assert_eq!(plan.steps[0], Step::Grow { claim: "data-shop-0".to_owned(), to: "20Gi".to_owned() });
    let Some(Step::Apply(set)) = plan.steps.last() else { panic!("{plan:?}") };
    let template = &set.body["spec"]["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"];
    assert_eq!(template, "10Gi", "this part of a StatefulSet is immutable");
}

#[test]
fn mistaken_size_request_is_lowered_if_no_volume_has_reached_it() {
    let mut database = database(json!({ "engine": "postgres", "storage": "20Gi" }));
    let mut observed = healthy_state(&database);
    observed.claims[1].wanted = 200 * GIB;
    let reverted = plan(&database, &observed, NOW);
    let lower = Step::Lower { claim: "data-shop-1".to_owned(), to: "20Gi".to_owned() };
    assert_eq!((reverted.steps.get(1), reverted.status.volumes.as_deref()), (Some(&lower), Some("10Gi")));
    // Kubernetes before 1.32 refuses to lower the request, so the step stays in the plan.
    observed
        .claims
        .iter_mut()
        .filter(|claim| claim.number != 1)
        .for_each(|claim| (claim.wanted, claim.has) = (20 * GIB, 20 * GIB));
    let refused = plan(&database, &observed, NOW);
    assert_eq!((refused.steps, settled_reason(&refused.status)), (vec![lower], "Growing"));
    assert!(refused.status.says.contains("1.32 or newer"), "{}", refused.status.says);
    // The volumes already have the desired size.
    database.spec.storage = "10Gi".to_owned();
    assert_eq!(condition_summary(&plan(&database, &observed, NOW), "Settled"), "True AsWanted");
}

#[test]
fn changed_password_is_published_immediately() {
    let database = database(json!({ "engine": "postgres" }));
    let observed = ObservedState { password: Some("new".to_owned()), ..healthy_state(&database) };
    let plan = plan(&database, &observed, NOW);
    let [Step::Publish(secret)] = plan.steps.as_slice() else { panic!("{plan:?}") };
    assert_eq!((&secret.body["metadata"]["name"], &secret.body["data"]["password"]), (&json!("shop-app"), &json!("bmV3")));
}

#[test]
fn condition_keeps_its_transition_time_until_it_changes() {
    let mut database = database(json!({ "engine": "postgres" }));
    database.status = Some(plan(&database, &healthy_state(&database), NOW).status);
    let later = plan(&database, &healthy_state(&database), "2027-01-01T00:00:00Z");
    assert_eq!(Some(later.status.clone()), database.status);
    let failed = later.with_failure("storage: quota exceeded", "2027-01-01T00:00:00Z");
    assert_eq!(
        (failed.status.conditions[2].last_transition_time.as_str(), failed.status.says.as_str()),
        ("2027-01-01T00:00:00Z", "storage: quota exceeded")
    );
}

#[test]
fn requeue_backs_off_while_conditions_are_unchanged() {
    let mut database = database(json!({ "engine": "postgres" }));
    let down = ObservedState { view: None, ..healthy_state(&database) };
    database.status = Some(plan(&database, &down, NOW).status);
    for (now, seconds) in [("00:00:30", 5), ("00:05:00", 15), ("03:00:00", 60)] {
        assert_eq!(plan(&database, &down, &format!("2026-01-01T{now}Z")).again.as_secs(), seconds, "{now}");
    }
}

#[test]
fn rollout_stops_at_the_first_pod_that_does_not_recover() {
    let database = database(json!({ "engine": "postgres", "settings": { "max_conections": "500" } }));
    let mut observed = healthy_state(&database);
    let hash = spec_hash(&database, &observed);
    let partition = |observed: &ObservedState| rollout::partition(&database, observed, &hash, NOW);
    assert_eq!(partition(&observed), 0);
    observed.set.as_mut().unwrap().made_of.clear();
    assert_eq!(partition(&observed), 2, "the last pod is the canary");
    observed.set.as_mut().unwrap().made_of.clone_from(&hash);
    observed.renewed = [2].into();
    observed.view.as_mut().unwrap().members[2].state = "stopped".to_owned();
    assert_eq!(partition(&observed), 2, "the canary's server does not start");
    observed.view.as_mut().unwrap().members[2].state = "streaming".to_owned();
    assert_eq!(partition(&observed), 1, "the next pod is updated");
}

#[test]
fn rollout_switches_over_to_the_pod_that_is_replaced_last() {
    let mut database = database(json!({ "engine": "postgres" }));
    let mut observed = healthy_state(&database);
    let view = observed.view.as_mut().unwrap();
    (view.primary, view.members[0].state, view.members[2].state) = (Some(3), "streaming".to_owned(), "running".to_owned());
    let switchover = |database: &Database, observed: &ObservedState| {
        let steps = plan(database, observed, NOW).steps;
        let index = steps.iter().position(|step| matches!(step, Step::MakeWay { pod, to } if pod == "shop-2" && to == "shop-0"));
        (index, steps.len())
    };
    assert_eq!(switchover(&database, &observed), (None, 0));
    database.spec.members = 4;
    assert_eq!(switchover(&database, &observed), (None, 3), "no pod is replaced");
    database.spec.memory = "4Gi".to_owned();
    assert_eq!(switchover(&database, &observed), (None, 3), "the new pod is added first");
    database.spec.members = 3;
    assert_eq!(switchover(&database, &observed), (Some(0), 4));
    let now_ms = NOW.parse::<jiff::Timestamp>().unwrap().as_millisecond().unsigned_abs();
    for (rollbacks, ago_s, index) in [(1, 10, None), (1, 40, Some(0)), (3, 3600, None), (3, 90_000, Some(0))] {
        let rollback = json!({ "member": 3, "former": 3, "at_ms": now_ms - ago_s * 1000 });
        observed.view.as_mut().unwrap().history = vec![serde_json::from_value(rollback).unwrap(); rollbacks];
        assert_eq!(switchover(&database, &observed).0, index, "{rollbacks} rollbacks, {ago_s} s ago");
    }
    for (last, index) in [(3, None), (1, Some(0))] {
        let entry = |epoch, member, former, outcome| {
            json!({ "epoch": epoch, "member": member, "former": former, "outcome": outcome, "at_ms": now_ms,
                "reason": "switchover", "phases_ms": {}, "lost": 0 })
        };
        let history = [entry(2, 3, 2, "served"), entry(3, 1, 3, "failed"), entry(4, last, 1, "served")];
        observed.view.as_mut().unwrap().history = serde_json::from_value::<View>(json!({ "history": history })).unwrap().history;
        assert_eq!(switchover(&database, &observed).0, index, "m{last} serves after the target's first promotion has failed");
    }
    database.spec.restarts = Some("Sun 02:00-05:00".to_owned());
    assert_eq!(switchover(&database, &observed), (None, 3), "no pod is being replaced");
}

#[test]
fn rollout_keeps_the_primarys_pod_until_the_primary_has_moved() {
    let database = database(json!({ "engine": "postgres" }));
    let mut observed = healthy_state(&database);
    let make_primary = |observed: &mut ObservedState, ordinal: usize| {
        let view = observed.view.as_mut().unwrap();
        view.members.iter_mut().for_each(|member| member.state = "streaming".to_owned());
        (view.primary, view.members[ordinal].state) = (Some(view.members[ordinal].id), "running".to_owned());
    };
    let next = |observed: &ObservedState| {
        let steps = plan(&database, observed, NOW).steps;
        let partitions = steps.iter().filter_map(|step| match step {
            Step::Apply(object) => object.body.pointer("/spec/updateStrategy/rollingUpdate/partition")?.as_i64(),
            _ => None,
        });
        (steps.iter().any(|step| matches!(step, Step::MakeWay { .. })), partitions.min())
    };
    (observed.renewed, observed.set.as_mut().unwrap().partition) = ([2].into(), 2);
    make_primary(&mut observed, 1);
    assert_eq!(next(&observed), (true, None));
    make_primary(&mut observed, 0);
    assert_eq!(next(&observed), (false, Some(1)));
}

#[test]
fn rollout_replaces_all_pods_after_a_minute_without_a_primary() {
    let mut database = database(json!({ "engine": "postgres" }));
    let down = ObservedState { view: None, renewed: [].into(), ..healthy_state(&database) };
    database.status = Some(plan(&database, &down, NOW).status);
    let partition = |now: &str| rollout::partition(&database, &down, &spec_hash(&database, &down), now);
    assert_eq!((partition("2026-01-01T00:00:59Z"), partition("2026-01-01T00:01:00Z")), (2, 0));
}

#[test]
fn retained_volumes_require_an_explicit_version_and_no_restore_source() {
    for (spec, refused) in [
        (json!({ "engine": "mysql" }), true),
        (json!({ "engine": "mysql", "version": "8.4" }), false),
        (json!({ "engine": "mysql", "version": "8.4", "from": { "store": "s3://b/p/shop" } }), true),
    ] {
        let mut database = database(spec.clone());
        let retained = ObservedState { set: None, view: None, ..healthy_state(&database) };
        let plan = plan(&database, &retained, NOW);
        assert_eq!((plan.steps.is_empty(), settled_reason(&plan.status) == "HistoryFound"), (refused, refused), "{spec}");
        // A deleted StatefulSet is recreated with its previous server version.
        database.status = Some(DatabaseStatus { version: "8.4".to_owned(), ..DatabaseStatus::default() });
        assert_eq!(self::plan(&database, &retained, NOW).status.version, "8.4");
    }
}

#[test]
fn rollout_waits_for_the_maintenance_window_and_then_runs_to_completion() {
    // NOW is a Thursday, midnight.
    let database = database(json!({ "engine": "postgres", "restarts": "Sun 02:00-05:00" }));
    let mut observed = healthy_state(&database);
    observed.set.as_mut().unwrap().made_of.clear();
    let hash = spec_hash(&database, &observed);
    let partition = |observed: &ObservedState, now: &str| rollout::partition(&database, observed, &hash, now);
    assert_eq!((partition(&observed, NOW), partition(&observed, "2026-01-04T02:00:00Z")), (3, 2));
    observed.set = Some(ObservedStatefulSet { made_of: hash.clone(), partition: 3, rolled_out: false, ..observed.set.unwrap() });
    observed.renewed.clear();
    let waiting = plan(&database, &observed, NOW);
    assert_eq!((condition_summary(&waiting, "Settled").as_str(), waiting.steps), ("False WaitsForWindow", vec![]));
    assert_eq!(partition(&observed, "2026-01-04T02:00:00Z"), 2);
    observed.renewed = [2].into();
    assert_eq!(partition(&observed, "2026-01-04T05:00:00Z"), 1);
}

#[test]
fn rollout_is_triggered_by_the_spec_hash_and_not_by_the_generation() {
    let mut database = database(json!({ "engine": "postgres" }));
    let mut observed = healthy_state(&database);
    (database.metadata.generation, database.spec.protected) = (Some(5), false);
    assert_eq!(plan(&database, &observed, NOW).steps, vec![]);
    observed.set.as_mut().unwrap().made_of = "generation 5 by 0.1.0".to_owned();
    let plan = plan(&database, &observed, NOW);
    let Some(Step::Apply(set)) = plan.steps.last() else { panic!("{plan:?}") };
    assert_eq!(set.body["spec"]["updateStrategy"]["rollingUpdate"]["partition"], 2);
}

#[test]
fn rollout_waits_while_another_member_lacks_data_unless_forced() {
    let mut database = database(json!({ "engine": "postgres" }));
    let mut observed = healthy_state(&database);
    let hash = spec_hash(&database, &observed);
    let view = observed.view.as_mut().unwrap();
    (view.primary, view.members[0].state, view.members[1].state) = (Some(2), "stopped".to_owned(), "running".to_owned());
    observed.set.as_mut().unwrap().made_of.clear();
    assert_eq!(rollout::partition(&database, &observed, &hash, NOW), 3, "the rollout does not start");
    observed.set = Some(ObservedStatefulSet { made_of: hash.clone(), partition: 2, rolled_out: false, ..observed.set.unwrap() });
    observed.renewed = [2].into();
    let waiting = plan(&database, &observed, NOW);
    assert_eq!(
        (condition_summary(&waiting, "Settled").as_str(), waiting.steps),
        ("False WaitsForCopies", vec![]),
        "the rollout does not continue"
    );
    assert!(waiting.status.says.starts_with("shop-1 is replaced when shop-0 has caught up"), "{}", waiting.status.says);
    database.metadata.annotations = Some([(rollout::FORCE_REPLACE.to_owned(), "4".to_owned())].into());
    assert_eq!(rollout::partition(&database, &observed, &hash, NOW), 1);
}

#[test]
fn rollout_waits_until_kubernetes_has_seen_the_new_template() {
    let database = database(json!({ "engine": "postgres" }));
    let mut observed = healthy_state(&database);
    let hash = spec_hash(&database, &observed);
    let partitions = [1, 2].map(|seen| {
        let status = json!({ "replicas": 3, "observedGeneration": seen, "updateRevision": "a" });
        let set = serde_json::from_value(json!({ "metadata": { "generation": 2 }, "status": status })).unwrap();
        observed.set = Some(ObservedStatefulSet { made_of: hash.clone(), partition: 3, ..ObservedStatefulSet::of(&set) });
        rollout::partition(&database, &observed, &hash, NOW)
    });
    assert_eq!(partitions, [3, 0]);
}

#[test]
fn rollout_stops_no_replica_during_a_failover() {
    let database = database(json!({ "engine": "postgres" }));
    let mut observed = healthy_state(&database);
    for state in ["unknown", "crashed", "stopped"] {
        observed.view.as_mut().unwrap().members[0].state = state.to_owned();
        assert_eq!(rollout::partition(&database, &observed, "changed", NOW), 3, "{state}");
    }
}

#[test]
fn database_with_a_ready_primary_pod_is_not_down_when_agents_are_unreachable() {
    let mut database = database(json!({ "engine": "postgres" }));
    let isolated = ObservedState { view: None, renewed: [].into(), has_primary: true, ..healthy_state(&database) };
    database.status = Some(plan(&database, &isolated, NOW).status);
    assert_eq!(rollout::partition(&database, &isolated, &spec_hash(&database, &isolated), "2026-01-01T01:00:00Z"), 2);
}

#[test]
fn claims_record_their_data_version_and_other_major_versions_are_refused() {
    let old = database(json!({ "engine": "mysql", "version": "8.4" }));
    let mut observed = healthy_state(&old);
    observed.view.as_mut().unwrap().members[0].version = "8.4.2".to_owned();
    let mark = Step::Mark { claim: "data-shop-0".to_owned(), data: "mysql 8.4".to_owned() };
    assert!(plan(&old, &observed, NOW).steps.contains(&mark));
    observed.claims.iter_mut().for_each(|claim| claim.data = "mysql 8.4".to_owned());
    assert_eq!(retained::annotate_claims(&old, &observed), []);
    let leftover = ObservedState { set: None, view: None, ..observed };
    for (engine, version, refused) in
        [("mysql", "8.4.7", false), ("mysql", "9.7", true), ("mysql", "8", true), ("mariadb", "8.4", true)]
    {
        let plan = plan(&database(json!({ "engine": engine, "version": version })), &leftover, NOW);
        assert_eq!(
            (plan.steps.is_empty(), plan.status.says.contains("version: \"8.4\"")),
            (refused, refused),
            "{engine} {version}"
        );
    }
}

#[test]
fn custom_settings_annotation_is_merged_with_the_durability_from_the_spec() {
    let pod = json!({ "metadata": { "annotations": { "regent.dev/settings": r#"{"lease_ms":9000}"# } } });
    let strict = database(json!({ "engine": "mysql", "durability": "strict", "pod": pod }));
    let Some(Step::Apply(set)) = plan(&strict, &ObservedState::default(), NOW).steps.pop() else { panic!("no StatefulSet") };
    let settings = set.body["spec"]["template"]["metadata"]["annotations"]["regent.dev/settings"].as_str().unwrap();
    assert_eq!(serde_json::from_str::<serde_json::Value>(settings).unwrap(), json!({ "durability": "strict", "lease_ms": 9000 }));
}

#[test]
fn restore_requested_at_creation_is_ignored_even_if_the_first_reconcile_is_blocked() {
    let mut database = database(json!({ "engine": "postgres" }));
    database.metadata.annotations = Some([(restore::RESTORE.to_owned(), "latest".to_owned())].into());
    database.status = Some(
        plan(&database, &ObservedState { taken: vec!["StatefulSet shop".to_owned()], ..ObservedState::default() }, NOW).status,
    );
    assert!(!plan(&database, &healthy_state(&database), NOW).steps.iter().any(Step::is_at_most_once));
}

#[test]
fn warns_if_one_node_has_a_majority_of_members() {
    let database = database(json!({ "engine": "postgres" }));
    let message = |nodes: [&str; 3]| {
        plan(&database, &ObservedState { nodes: nodes.map(str::to_owned).into(), ..healthy_state(&database) }, NOW).status.says
    };
    assert_eq!(message(["a", "b", "c"]), "");
    assert!(message(["a", "b", "b"]).starts_with("2 of 3 members are on the node b"));
}
