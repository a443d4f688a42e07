//! Warnings about risky StatefulSet settings.

use k8s_openapi::api::apps::v1::StatefulSet;

use super::blueprint::{Blueprint, SHARED_ACCOUNT};
use crate::events::Note;
use crate::names;

/// A pod that came back has its data, and streams, within this of its readiness, seconds: mostly. As in `charts/regent-database`.
const ATTACHES: i32 = 10;

/// Values of the label that mean what happens.
const OFF: [&str; 4] = ["disabled", "false", "no", ""];

/// What the pod template says about injection.
pub(super) fn label(set: &StatefulSet) -> Option<&str> {
    let labels = set.spec.as_ref()?.template.metadata.as_ref()?.labels.as_ref()?;
    labels.get(names::INJECT).map(String::as_str)
}

/// Says so if somebody thinks that Regent is there, and it is not.
pub(super) fn on_label(set: &StatefulSet) -> Option<Note> {
    let value = label(set).filter(|value| *value != names::ENABLED && !OFF.contains(value))?;
    let text =
        format!("the pod template has the label {}: {value}, so its pods run without Regent: set it to enabled", names::INJECT);
    Some(Note::warning("NotEnabled", "Inject", text))
}

/// What to say about a cluster that is made as its StatefulSet asks.
pub(super) fn on(blueprint: &Blueprint, has_witness: bool) -> Vec<Note> {
    let mut notes = Vec::new();
    let mut advise = |reason: &str, text: String| notes.push(Note::warning(reason, "Reconcile", text));
    if blueprint.needs.accounts.contains(SHARED_ACCOUNT) {
        advise(
            "SharedAccount",
            format!(
                "the pods use the ServiceAccount '{SHARED_ACCOUNT}', so any pod in {} that uses it can redirect this cluster's \
                 clients: set a dedicated serviceAccountName in the pod template",
                blueprint.namespace,
            ),
        );
    }
    if blueprint.drops_volumes {
        advise(
            "VolumesGo",
            "persistentVolumeClaimRetentionPolicy.whenScaled is Delete: scaling to 0 deletes all data, and \
            scaling down can delete the newest copy; set it to Retain"
                .to_owned(),
        );
    }
    if blueprint.shares_volume && blueprint.replicas > 1 {
        advise(
            "SharedVolume",
            "all pods share one data volume, so only the first can start: use a volumeClaimTemplate, or one replica".to_owned(),
        );
    }
    if blueprint.replicas > 1 && blueprint.min_ready.is_some_and(|seconds| seconds < ATTACHES) {
        advise(
            "FastRollout",
            format!(
                "minReadySeconds is {}: a rollout stops the next pod before the previous one has caught up, which can block \
                 writes; set it to {ATTACHES}",
                blueprint.min_ready.unwrap_or(0)
            ),
        );
    }
    if blueprint.replicas > 1 && blueprint.ends_at_once > 1 {
        advise(
            "WideRollout",
            format!(
                "updateStrategy.rollingUpdate.maxUnavailable lets a rollout stop {} members at once, regardless of any \
                 PodDisruptionBudget: writes stop if that is a majority; remove it",
                blueprint.ends_at_once
            ),
        );
    }
    if blueprint.strict && blueprint.replicas == 1 {
        advise(
            "StrictAlone",
            "one replica with durability: strict: after a scale-down, writes wait for a second copy; set replicas back to 3, \
             and change durability to sync before you scale down"
                .to_owned(),
        );
    }
    match blueprint.replicas {
        1 => advise("OneMember", "one replica: failover is not possible; set replicas to 3".to_owned()),
        2 if !has_witness => advise(
            "TwoMembers",
            "two replicas: the loss of one leaves no majority; set replicas to 3, or add a witness".to_owned(),
        ),
        _ => {}
    }
    notes
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::inject::KNOWN;

    /// What is said of a roll-out with this `maxUnavailable`.
    fn wide(replicas: i32, most: &Value) -> Option<Note> {
        let set = json!({
            "metadata": { "name": "c", "namespace": "shop", "uid": "u-1" },
            "spec": {
                "serviceName": "c", "selector": {}, "volumeClaimTemplates": [{ "metadata": { "name": "data" } }],
                "replicas": replicas, "updateStrategy": { "rollingUpdate": { "maxUnavailable": most } },
                "template": {
                    "metadata": { "labels": { names::INJECT: names::ENABLED } },
                    "spec": { "containers": [{
                        "name": "db", "image": "postgres:17", "volumeMounts": [{ "name": "data", "mountPath": "/var/lib/postgresql/data" }],
                    }] },
                },
            },
        });
        let blueprint = Blueprint::of(&serde_json::from_value(set).unwrap(), KNOWN).unwrap().unwrap();
        on(&blueprint, false).into_iter().find(|note| note.reason == "WideRollout")
    }

    #[test]
    fn a_roll_out_that_ends_several_members_at_once_is_warned_of() {
        for (replicas, most, ended) in [(3, json!(2), 2), (3, json!("34%"), 2), (5, json!("50%"), 3)] {
            let note = wide(replicas, &most).expect("a warning");
            let words = format!("maxUnavailable lets a rollout stop {ended} members at once");
            assert!(note.warning && note.text.contains(&words), "{most} of {replicas}: {note:?}");
        }
        for (replicas, most) in [(3, json!(null)), (3, json!(1)), (3, json!("33%")), (1, json!(2))] {
            assert_eq!(wide(replicas, &most), None, "{most} of {replicas}");
        }
    }
}
