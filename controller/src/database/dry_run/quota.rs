//! Decides whether a ResourceQuota admits a new pod once the old one is gone. The API server's refusal has the figures, so the
//! controller needs no access to quotas.

use serde_json::{Value, json};

use crate::inject::parse_millionths;

/// `refusal` ends like `requested: limits.cpu=2,pods=1, used: limits.cpu=3,pods=3, limited: limits.cpu=4,pods=3`. One in another
/// form counts as fitting, because a full quota must not stop every rollout.
pub(super) fn fits_in_place_of(old_pod: &Value, refusal: &str) -> bool {
    let [requested, used, limited] = ["requested: ", "used: ", "limited: "].map(|list| amounts(refusal, list));
    let amount = |list: &[(&str, i128)], name: &str| list.iter().find(|(other, _)| *other == name).map(|(_, amount)| *amount);
    requested.iter().all(|(name, new)| {
        let free = amount(&limited, name).zip(amount(&used, name)).map(|(limited, used)| limited - used);
        free.is_none_or(|free| *new <= free + usage(&old_pod["spec"], name))
    })
}

fn amounts<'a>(refusal: &'a str, list: &str) -> Vec<(&'a str, i128)> {
    let text = refusal.split_once(list).and_then(|(_, rest)| rest.split_whitespace().next()).unwrap_or_default();
    let parse = |pair: &'a str| pair.split_once('=').and_then(|(name, amount)| Some((name, parse_millionths(&json!(amount))?)));
    text.trim_end_matches([':', ',']).split(',').filter_map(parse).collect()
}

/// What a pod counts for the quota's resource `name`.
fn usage(spec: &Value, name: &str) -> i128 {
    let (bound, resource) = match name.split_once('.') {
        _ if matches!(name, "pods" | "count/pods") => return parse_millionths(&json!("1")).unwrap_or(0),
        Some((bound @ ("limits" | "requests"), resource)) => (bound, resource),
        _ => ("requests", name),
    };
    let of = |container: &Value| parse_millionths(&container["resources"][bound][resource]).unwrap_or(0);
    let containers = |list: &str| spec[list].as_array().into_iter().flatten();
    let (mut sidecars, mut during_init) = (0, 0);
    for container in containers("initContainers") {
        during_init = during_init.max(sidecars + of(container));
        sidecars += if container["restartPolicy"] == "Always" { of(container) } else { 0 };
    }
    during_init.max(sidecars + containers("containers").map(of).sum::<i128>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_pod_fits_if_its_increase_does() {
        let memory = |amount: &str| json!({ "limits": { "memory": amount } });
        let old = json!({ "spec": {
            "initContainers": [{ "resources": memory("1Gi") }, { "resources": memory("512Mi"), "restartPolicy": "Always" }],
            "containers": [{ "resources": memory("1Gi") }],
        } });
        let fits = |new: &str| {
            let figures = "used: limits.memory=4608Mi,pods=3, limited: limits.memory=5Gi,pods=3";
            fits_in_place_of(&old, &format!("exceeded quota: team, requested: limits.memory={new},pods=1, {figures}"))
        };
        assert_eq!(["1536Mi", "2Gi", "2049Mi"].map(fits), [true, true, false]);
    }
}
