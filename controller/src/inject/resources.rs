//! Resources of the injected containers: as configured, but preserving the pod's quality-of-service class and pod-level totals.

use serde_json::{Map, Value, json};

/// Least of an agent whose limit is what it asks for, millionths: its lease is renewed in time under load.
const ENOUGH_CPU: i128 = 250_000;
const ENOUGH_MEMORY: i128 = 1_000_000 << 27;

const UNITS: [(&str, i128); 15] = [
    ("n", 0),
    ("u", 1),
    ("m", 1_000),
    ("k", 1_000_000_000),
    ("M", 1_000_000_000_000),
    ("G", 1_000_000_000_000_000),
    ("T", 1_000_000_000_000_000_000),
    ("P", 1_000_000_000_000_000_000_000),
    ("E", 1_000_000_000_000_000_000_000_000),
    ("Ki", 1_000_000 << 10),
    ("Mi", 1_000_000 << 20),
    ("Gi", 1_000_000 << 30),
    ("Ti", 1_000_000 << 40),
    ("Pi", 1_000_000 << 50),
    ("Ei", 1_000_000 << 60),
];

/// `wanted`, for the pod of `spec`. The class `Guaranteed` asks of every container that its requests are its limits; who sized a database
/// so did it for the order in which pods are evicted, and for processors of its own. `routes`: clients come through the agent, and it may
/// need all that it is allowed.
pub(crate) fn fit(spec: &Value, wanted: &Value, routes: bool) -> Value {
    if !is_guaranteed(spec) {
        return wanted.clone();
    }
    let (requests, limits) = (&wanted["requests"], &wanted["limits"]);
    let asked = |name: &str, least: i128| amount(&requests[name]).unwrap_or(0).max(least);
    let cpu = match amount(&limits["cpu"]) {
        Some(limit) if routes => limit,
        limit => asked("cpu", ENOUGH_CPU).min(limit.unwrap_or(i128::MAX)),
    };
    let memory = amount(&limits["memory"]).unwrap_or_else(|| asked("memory", ENOUGH_MEMORY));
    let mut same = wanted.clone();
    for kind in ["requests", "limits"] {
        same[kind]["cpu"] = json!(quantity(cpu));
        same[kind]["memory"] = json!(quantity(memory));
    }
    same
}

/// A pod with resources of its own must allow what its containers ask for together, and each of them alone: they grow by what is `added`.
pub(crate) fn raise(spec: &mut Value, added: &Value) {
    for kind in ["requests", "limits"] {
        let Some(of_pod) = spec["resources"][kind].as_object().cloned() else { continue };
        let sum = |(name, own): (&String, &Value)| {
            // What only one of them says counts for both: a pod may not ask for more than it is allowed.
            let more = [kind, "limits", "requests"].into_iter().find_map(|kind| amount(&added[kind][name]))?;
            Some((name.clone(), json!(quantity(amount(own)? + more))))
        };
        let mut raised = of_pod.clone();
        raised.extend(of_pod.iter().filter_map(sum).collect::<Map<String, Value>>());
        spec["resources"][kind] = Value::Object(raised);
    }
}

/// As the kubelet classes pods.
fn is_guaranteed(spec: &Value) -> bool {
    let says = |resources: &Value| {
        ["requests", "limits"].iter().any(|kind| resources[kind].as_object().is_some_and(|all| !all.is_empty()))
    };
    if says(&spec["resources"]) {
        return is_fixed(&spec["resources"]);
    }
    let lists = ["containers", "initContainers"].map(|list| spec[list].as_array().map(Vec::as_slice).unwrap_or_default());
    lists.concat().iter().all(|container| is_fixed(&container["resources"]))
}

/// Whether limits are there, and nothing less is asked for. What is not asked for is as its limit.
fn is_fixed(resources: &Value) -> bool {
    ["cpu", "memory"].iter().all(|name| {
        let limit = amount(&resources["limits"][name]).filter(|limit| *limit > 0);
        limit.is_some() && (resources["requests"][name].is_null() || amount(&resources["requests"][name]) == limit)
    })
}

/// Bytes that a quantity of Kubernetes means.
pub(crate) fn bytes(quantity: &str) -> Option<u64> {
    u64::try_from(amount(&Value::from(quantity))? / 1_000_000).ok()
}

/// A quantity of Kubernetes, in millionths; `None` for what is none, or is written with an exponent.
pub(super) fn amount(quantity: &Value) -> Option<i128> {
    let text = quantity.as_str().map_or_else(|| quantity.to_string(), str::to_owned);
    let (number, unit) = text.split_at(text.find(|c: char| c.is_ascii_alphabetic()).unwrap_or(text.len()));
    let factor = if unit.is_empty() { 1_000_000 } else { UNITS.iter().find(|(name, _)| *name == unit)?.1 };
    let (whole, part) = number.split_once('.').unwrap_or((number, ""));
    // Nobody means more than nine digits.
    let part = &part[..part.len().min(9)];
    let digits: i128 = format!("{whole}{part}").parse().ok()?;
    digits.checked_mul(factor).map(|product| product / 10_i128.pow(u32::try_from(part.len()).unwrap_or(0)))
}

/// In the largest unit that says it in whole numbers.
fn quantity(millionths: i128) -> String {
    let binary = ["Gi", "Mi", "Ki"].into_iter().filter_map(|name| UNITS.iter().find(|(unit, _)| *unit == name));
    let found = binary
        .filter(|(_, factor)| millionths % factor == 0)
        .map(|(unit, factor)| format!("{}{unit}", millionths / factor))
        .next();
    found.unwrap_or_else(|| match millionths % 1_000_000 {
        0 => format!("{}", millionths / 1_000_000),
        _ => format!("{}m", (millionths + 999) / 1_000),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_are_read_as_kubernetes_writes_them() {
        let table = [
            ("50m", 50_000),
            ("1", 1_000_000),
            ("0.5", 500_000),
            ("1.5Gi", (3 << 29) * 1_000_000),
            ("128M", 128_000_000_000_000),
        ];
        for (text, millionths) in table {
            assert_eq!(amount(&json!(text)), Some(millionths), "{text}");
        }
        assert_eq!(amount(&json!(2)), Some(2_000_000));
        assert_eq!((amount(&json!("1e3")), amount(&Value::Null), amount(&json!("x"))), (None, None, None));
    }

    #[test]
    fn sums_are_written_so_that_people_can_read_them() {
        let sum = |a, b| quantity(amount(&json!(a)).unwrap() + amount(&json!(b)).unwrap());
        assert_eq!(
            [sum("2", "50m"), sum("1", "1"), sum("4Gi", "64Mi"), sum("1G", "64Mi")],
            ["2050m", "2", "4160Mi", "1067108864"]
        );
    }
}
