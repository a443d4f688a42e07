//! The witness of a `Database` with two members: a third Raft voter in its own StatefulSet. `kubectl explain` shows the doc
//! comments of [`WitnessSpec`].

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use kube::ResourceExt as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::connection::fingerprint;
use super::kind::Database;
use super::observed::{ObservedState, ObservedStatefulSet};
use super::plan::{ConditionResult, Step, name, synced_pods};
use super::template::{self, RenderInput, SPEC_HASH};
use crate::cluster::members::{Member, View};
use crate::cluster::objects::{Kind, Object};
use crate::names;

/// The annotations that the witness's pod copies from the members' pods. They also apply to an agent without a database server.
const SHARED_ANNOTATIONS: [&str; 5] =
    ["regent.dev/engine", "regent.dev/settings", "regent.dev/notifications", "regent.dev/token-needs-tls", "linkerd.io/inject"];

/// A member that votes and has no database.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WitnessSpec {
    /// Size of its volume. Immutable.
    #[serde(default = "default_storage")]
    #[schemars(regex(pattern = r"^[1-9][0-9]{0,2}Gi$"), length(max = 5))]
    pub storage: String,
    /// StorageClass of its volume. Default: that of the members. Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253))]
    pub storage_class: Option<String>,
    /// Labels of the nodes that may run it. It never shares a node with a member.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,
    /// Tolerations of its pod.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("items" = { "type": "object", "x-kubernetes-preserve-unknown-fields": true }))]
    pub tolerations: Vec<Value>,
}

fn default_storage() -> String {
    "1Gi".to_owned()
}

/// The witness's StatefulSet and pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedWitness {
    spec_hash: String,
    is_running: bool,
    rolled_out: bool,
    /// Why its pod does not run.
    problem: Option<String>,
}

impl ObservedWitness {
    pub(super) fn of(set: &StatefulSet, problem: Option<String>) -> Self {
        let ObservedStatefulSet { made_of: spec_hash, members, rolled_out, .. } = ObservedStatefulSet::of(set);
        Self { spec_hash, is_running: members > 0, rolled_out, problem }
    }
}

/// Plans the witness's next step. `members_change`: this reconcile also writes the members' StatefulSet.
pub(super) fn plan(database: &Database, observed: &ObservedState, members_change: bool) -> (Option<Step>, ConditionResult) {
    let changing = |message: &str| Err(("Changing", message.to_owned()));
    let runs = should_run(database, observed);
    let wanted = database.spec.witness.as_ref().map(|witness| stateful_set(database, witness));
    let Some(found) = &observed.witness else {
        // Wait until both members are scheduled, or the witness could take one of only two nodes that fit a database.
        return match wanted.filter(|_| runs) {
            Some(set) => ((observed.nodes.len() >= 2).then_some(Step::Apply(set)), changing("creating the witness")),
            None => (None, Ok(())),
        };
    };
    let outdated = wanted.filter(|set| runs && set.body["metadata"]["annotations"][SPEC_HASH] != found.spec_hash);
    let members_are_steady =
        !members_change && observed.set.as_ref().is_some_and(|set| set.rolled_out) && synced_count(observed) >= 2;
    // If no agent replies, assume that the witness votes unless its pod is stopped or not ready.
    let has_no_vote = observed.view.as_ref().map_or(!found.is_running || !found.rolled_out, |_| !is_voting(observed));
    match outdated {
        Some(set) if members_are_steady || has_no_vote => (Some(Step::Apply(set)), changing("updating the witness")),
        _ if runs != found.is_running => {
            let step = Step::Scale { set: names::witness_set_name(name(database)), replicas: i32::from(runs) };
            (Some(step), changing(if runs { "starting the witness" } else { "stopping the witness" }))
        }
        Some(_) => (None, Err(("WaitsForCopies", "the witness is updated when both members have caught up".to_owned()))),
        None if database.spec.running && database.spec.witness.is_none() && witness_member(observed).is_some() => {
            (None, changing("the witness leaves when three members have caught up"))
        }
        None => (None, Ok(())),
    }
}

/// A witness that was removed from the spec keeps running until a third database member votes and has caught up.
fn should_run(database: &Database, observed: &ObservedState) -> bool {
    let is_needed = |view: &View| view.witness().is_some() && !view.can_drop_witness(database.spec.members);
    let runs = observed.witness.as_ref().is_some_and(|found| found.is_running);
    database.spec.running && (database.spec.witness.is_some() || observed.view.as_ref().map_or(runs, is_needed))
}

fn synced_count(observed: &ObservedState) -> usize {
    observed.view.as_ref().map_or(0, |view| synced_pods(view).count())
}

fn witness_member(observed: &ObservedState) -> Option<&Member> {
    observed.view.as_ref()?.witness()
}

fn is_voting(observed: &ObservedState) -> bool {
    witness_member(observed).is_some_and(Member::is_reachable_voter)
}

/// The name of a witness that belongs to the cluster, but is down or about to restart.
pub(super) fn unavailable_name(observed: &ObservedState) -> Option<&str> {
    let is_steady = is_voting(observed) && observed.witness.as_ref().is_none_or(|found| found.rolled_out);
    witness_member(observed).filter(|_| !is_steady).map(|witness| witness.name.as_str())
}

/// Whether the witness that the spec asks for is a reachable voter.
pub(super) fn check_voting(database: &Database, observed: &ObservedState) -> ConditionResult {
    if database.spec.witness.is_none() || (is_voting(observed) && unavailable_name(observed).is_none()) {
        return Ok(());
    }
    let cause = observed.witness.as_ref().and_then(|found| found.problem.clone());
    let cause = cause.unwrap_or_else(|| format!("see kubectl logs {}-0", names::witness_set_name(name(database))));
    Err(("WitnessMissing", format!("the witness does not vote, so failover is not possible; it needs a third node: {cause}")))
}

fn stateful_set(database: &Database, witness: &WitnessSpec) -> Object {
    let (cluster, name) = (database.name_any(), names::witness_set_name(name(database)));
    let claim = template::claim_spec(&witness.storage, witness.storage_class.as_ref().or(database.spec.storage_class.as_ref()));
    let mut body = json!({
        "apiVersion": Kind::StatefulSet.api_version(), "kind": Kind::StatefulSet.as_str(),
        "metadata": template::metadata(database, &cluster),
        "spec": {
            "replicas": 1,
            "serviceName": format!("{cluster}-peers"),
            "podManagementPolicy": "Parallel",
            "revisionHistoryLimit": 3,
            "selector": { "matchLabels": { names::CLUSTER: cluster, names::WITNESS: "true" } },
            "template": pod(database, witness),
            "volumeClaimTemplates": [{ "metadata": { "name": "regent-raft" }, "spec": claim }],
        },
    });
    super::platform::metadata::add_to_claim(database, &mut body["spec"]["volumeClaimTemplates"][0]["metadata"]);
    body["metadata"]["name"] = json!(name);
    body["metadata"]["labels"][names::WITNESS] = json!("true");
    body["metadata"]["annotations"] = json!({ SPEC_HASH: fingerprint(&body.to_string()) });
    Object { kind: Kind::StatefulSet, name, body }
}

fn pod(database: &Database, witness: &WitnessSpec) -> Value {
    let mut member_pod = template::pod_template(database, &RenderInput::default());
    let mut metadata = member_pod["metadata"].take();
    // Remove the instance label, so that the members' selector and spread constraint do not count the witness.
    let labels = json!({ names::WITNESS: "true", "app.kubernetes.io/component": "witness", template::INSTANCE_LABEL: null });
    json_patch::merge(&mut metadata, &json!({ "labels": labels }));
    if let Some(annotations) = metadata["annotations"].as_object_mut() {
        annotations.retain(|key, _| SHARED_ANNOTATIONS.contains(&key.as_str()));
    }
    super::platform::metadata::add_to_pod(database, &mut metadata);
    let mut spec = json!({
        "automountServiceAccountToken": false,
        "nodeSelector": witness.node_selector,
        "tolerations": witness.tolerations,
        "containers": [{ "name": "regent-agent", "image": "auto" }],
    });
    for field in ["schedulingGates", "serviceAccountName", "securityContext", "imagePullSecrets", "priorityClassName"] {
        if let Some(value) = member_pod["spec"].get(field) {
            spec[field] = value.clone();
        }
    }
    json!({ "metadata": metadata, "spec": spec })
}

#[cfg(test)]
mod tests;
