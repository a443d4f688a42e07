use super::*;
use crate::database::plan::tests::{condition_summary, database, healthy_state};
use crate::database::{plan as planner, rollout};
use crate::inject::{KNOWN, Options, first_pod, inject};

const NOW: &str = "2026-01-01T00:00:00Z";

fn witness_set_json(database: &Database) -> Value {
    stateful_set(database, database.spec.witness.as_ref().unwrap()).body
}

/// Two members and a witness, all healthy.
fn healthy_with_witness() -> (Database, ObservedState) {
    let shop = database(json!({ "engine": "postgres", "members": 2, "witness": {} }));
    let mut observed = healthy_state(&shop);
    let witness = json!({ "id": 3, "name": "shop-witness-0", "server": "witness" });
    observed.view.as_mut().unwrap().members[2] = serde_json::from_value(witness).unwrap();
    let found = ObservedWitness::of(&serde_json::from_value(witness_set_json(&shop)).unwrap(), None);
    observed.witness = Some(ObservedWitness { rolled_out: true, ..found });
    (shop, observed)
}

#[test]
fn unreachable_witness_blocks_rollouts_and_drains() {
    let (shop, mut observed) = healthy_with_witness();
    let verdicts = |observed: &ObservedState| {
        let (partition, drains) =
            (rollout::partition(&shop, observed, "new/pods", NOW), observed.view.as_ref().unwrap().evictable("shop", 0, 2));
        format!("{} {partition} {drains}", condition_summary(&planner::plan(&shop, observed, NOW), "Redundant"))
    };
    assert_eq!(verdicts(&observed), "True AsWanted 1 1");
    observed.view.as_mut().unwrap().members[2].why_not = regent_core::Reason::MemberUnreachable.tag("silent");
    assert_eq!(verdicts(&observed), "False WitnessMissing 2 0");
}

#[test]
fn witness_restarts_only_while_both_members_are_updated_and_synced() {
    let (mut shop, mut observed) = healthy_with_witness();
    assert_eq!(plan(&shop, &observed, false), (None, Ok(())));
    shop.spec.witness.as_mut().unwrap().node_selector.insert("size".to_owned(), "small".to_owned());
    assert!(matches!(plan(&shop, &observed, false).0, Some(Step::Apply(_))));
    assert_eq!(plan(&shop, &observed, true).0, None);
    observed.view.as_mut().unwrap().members[1].state.clear();
    assert_eq!(plan(&shop, &observed, false).0, None);
    observed.view = None;
    assert_eq!(plan(&shop, &observed, false).0, None);
}

#[test]
fn a_removed_witness_runs_until_the_third_member_has_caught_up() {
    let (mut shop, mut observed) = healthy_with_witness();
    (shop.spec.witness, shop.spec.members) = (None, 3);
    assert_eq!(plan(&shop, &observed, false).0, None);
    let third = Member { id: 4, name: "shop-2".to_owned(), state: "streaming".to_owned(), ..Member::default() };
    observed.view.as_mut().unwrap().members.push(third);
    assert_eq!(plan(&shop, &observed, false).0, Some(Step::Scale { set: "shop-witness".to_owned(), replicas: 0 }));
}

#[test]
fn witness_injection_is_idempotent_and_refusals_name_the_missing_requirement() {
    let (options, mut pod) = (Options::new("regent:test"), first_pod(&witness_set_json(&healthy_with_witness().0)));
    for (path, value, remedy) in [
        ("/metadata/name", json!("shop-witness-1"), "replicas: 1"),
        ("/metadata/ownerReferences/0/name", json!("shop"), "-witness"),
        ("/metadata/annotations", json!({}), "regent.dev/engine"),
        ("/spec/containers/0/name", json!("database"), "placeholder"),
        ("/spec/volumes/0", json!({ "name": "regent-raft", "emptyDir": {} }), "volumeClaimTemplate"),
    ] {
        let mut wrong = pod.clone();
        *wrong.pointer_mut(path).unwrap() = value;
        assert!(inject(&wrong, KNOWN, &options).unwrap_err().to_string().contains(remedy), "{path}");
    }
    let patch = inject(&pod, KNOWN, &options).unwrap().patch;
    json_patch::patch(&mut pod, &patch).unwrap();
    assert_eq!(pod["spec"]["containers"][0]["image"], "regent:test");
    assert!(inject(&pod, KNOWN, &options).unwrap().patch.is_empty());
}
