//! Warnings about risky StatefulSet settings.

use k8s_openapi::api::apps::v1::StatefulSet;

use super::blueprint::{Blueprint, SHARED_ACCOUNT};
use crate::events::Note;
use crate::names;

/// The advised `minReadySeconds`: a restarted pod usually replicates again within this time after it becomes ready. Matches
/// `charts/regent-database`.
const MIN_READY_S: i32 = 10;

/// Label values that disable injection on purpose.
const DISABLED_VALUES: [&str; 4] = ["disabled", "false", "no", ""];

pub(super) fn inject_label(set: &StatefulSet) -> Option<&str> {
    let labels = set.spec.as_ref()?.template.metadata.as_ref()?.labels.as_ref()?;
    labels.get(names::INJECT).map(String::as_str)
}

/// Warns if the label looks meant to enable injection, but does not.
pub(super) fn label_warning(set: &StatefulSet) -> Option<Note> {
    let value = inject_label(set).filter(|value| *value != names::ENABLED && !DISABLED_VALUES.contains(value))?;
    let text =
        format!("the pod template has the label {}: {value}, so its pods run without Regent: set it to enabled", names::INJECT);
    Some(Note::warning("NotEnabled", "Inject", text))
}

pub(super) fn warnings(blueprint: &Blueprint, has_witness: bool) -> Vec<Note> {
    let mut notes = Vec::new();
    let mut warn = |reason: &str, text: String| notes.push(Note::warning(reason, "Reconcile", text));
    if blueprint.needs.accounts.contains(SHARED_ACCOUNT) {
        warn(
            "SharedAccount",
            format!(
                "the pods use the ServiceAccount '{SHARED_ACCOUNT}', so any pod in {} that uses it can redirect this cluster's \
                 clients: set a dedicated serviceAccountName in the pod template",
                blueprint.namespace,
            ),
        );
    }
    if blueprint.drops_volumes {
        warn(
            "VolumesGo",
            "persistentVolumeClaimRetentionPolicy.whenScaled is Delete: scaling to 0 deletes all data, and \
            scaling down can delete the newest copy; set it to Retain"
                .to_owned(),
        );
    }
    if blueprint.shares_volume && blueprint.replicas > 1 {
        warn(
            "SharedVolume",
            "all pods share one data volume, so only the first can start: use a volumeClaimTemplate, or one replica".to_owned(),
        );
    }
    if blueprint.replicas > 1 && blueprint.min_ready.is_some_and(|seconds| seconds < MIN_READY_S) {
        warn(
            "FastRollout",
            format!(
                "minReadySeconds is {}: a rollout stops the next pod before the previous one has caught up, which can block \
                 writes; set it to {MIN_READY_S}",
                blueprint.min_ready.unwrap_or(0)
            ),
        );
    }
    if blueprint.replicas > 1 && blueprint.ends_at_once > 1 {
        warn(
            "WideRollout",
            format!(
                "updateStrategy.rollingUpdate.maxUnavailable lets a rollout stop {} members at once, regardless of any \
                 PodDisruptionBudget: writes stop if that is a majority; remove it",
                blueprint.ends_at_once
            ),
        );
    }
    if blueprint.strict && blueprint.replicas == 1 {
        warn(
            "StrictAlone",
            "one replica with durability: strict: after a scale-down, writes wait for a second copy; set replicas back to 3, \
             and change durability to sync before you scale down"
                .to_owned(),
        );
    }
    match blueprint.replicas {
        1 => warn("OneMember", "one replica: failover is not possible; set replicas to 3".to_owned()),
        2 if !has_witness => {
            warn("TwoMembers", "two replicas: the loss of one leaves no majority; set replicas to 3, or add a witness".to_owned())
        }
        _ => {}
    }
    notes
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::inject::KNOWN;

    fn rollout_warning(replicas: i32, unavailable: &Value) -> Option<Note> {
        let set = json!({
            "metadata": { "name": "c", "namespace": "shop", "uid": "u-1" },
            "spec": {
                "serviceName": "c", "selector": {}, "volumeClaimTemplates": [{ "metadata": { "name": "data" } }],
                "replicas": replicas, "updateStrategy": { "rollingUpdate": { "maxUnavailable": unavailable } },
                "template": {
                    "metadata": { "labels": { names::INJECT: names::ENABLED } },
                    "spec": { "containers": [{
                        "name": "db", "image": "postgres:17", "volumeMounts": [{ "name": "data", "mountPath": "/var/lib/postgresql/data" }],
                    }] },
                },
            },
        });
        let blueprint = Blueprint::of(&serde_json::from_value(set).unwrap(), KNOWN).unwrap().unwrap();
        warnings(&blueprint, false).into_iter().find(|note| note.reason == "WideRollout")
    }

    #[test]
    fn warns_if_a_rollout_stops_several_members_at_once() {
        for (replicas, unavailable, stopped) in [(3, json!(2), 2), (3, json!("34%"), 2), (5, json!("50%"), 3)] {
            let note = rollout_warning(replicas, &unavailable).expect("a warning");
            let expected = format!("maxUnavailable lets a rollout stop {stopped} members at once");
            assert!(note.warning && note.text.contains(&expected), "{unavailable} of {replicas}: {note:?}");
        }
        for (replicas, unavailable) in [(3, json!(null)), (3, json!(1)), (3, json!("33%")), (1, json!(2))] {
            assert_eq!(rollout_warning(replicas, &unavailable), None, "{unavailable} of {replicas}");
        }
    }
}
