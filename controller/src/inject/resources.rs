//! Resources of the injected containers: as configured, but preserving the pod's quality-of-service class and pod-level totals.

use serde_json::{Map, Value, json};

/// The minimum CPU and memory of an agent in a `Guaranteed` pod, in millionths of a core or byte. The agent needs them to renew
/// its lease in time under load.
const MIN_CPU: i128 = 250_000;
const MIN_MEMORY: i128 = 1_000_000 << 27;

/// Quantity suffixes and their values in millionths.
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

/// Returns the resources for an injected container. In a `Guaranteed` pod, the requests and limits of `wanted` are made equal, so
/// that the pod keeps its QoS class, and thus its eviction order and dedicated CPUs. Set `full_cpu` if the container may need its
/// whole CPU limit, as an agent that routes clients does.
pub(crate) fn fit_qos_class(spec: &Value, wanted: &Value, full_cpu: bool) -> Value {
    if !is_guaranteed(spec) {
        return wanted.clone();
    }
    let (requests, limits) = (&wanted["requests"], &wanted["limits"]);
    let requested = |name: &str, min: i128| parse_millionths(&requests[name]).unwrap_or(0).max(min);
    let cpu = match parse_millionths(&limits["cpu"]) {
        Some(limit) if full_cpu => limit,
        limit => requested("cpu", MIN_CPU).min(limit.unwrap_or(i128::MAX)),
    };
    let memory = parse_millionths(&limits["memory"]).unwrap_or_else(|| requested("memory", MIN_MEMORY));
    let mut fitted = wanted.clone();
    for kind in ["requests", "limits"] {
        fitted[kind]["cpu"] = json!(format_quantity(cpu));
        fitted[kind]["memory"] = json!(format_quantity(memory));
    }
    fitted
}

/// A LimitRange's default limit may be below the server's request, which makes the pod invalid. This raises it to the request.
/// The LimitRange's maximum still applies.
pub(crate) fn raise_default_cpu_limit(pod: &mut Value, container: usize) {
    let has_defaults = pod.pointer("/metadata/annotations/kubernetes.io~1limit-ranger").is_some();
    let Some(resources) = pod.pointer_mut(&format!("/spec/containers/{container}/resources")) else { return };
    let [request, limit] = ["requests", "limits"].map(|kind| parse_millionths(&resources[kind]["cpu"]));
    if has_defaults && limit.is_some() && limit < request {
        resources["limits"]["cpu"] = resources["requests"]["cpu"].clone();
    }
}

/// Raises pod-level resources by `added`. They must cover the sum of the containers' requests and each container's limit.
pub(crate) fn raise_pod_totals(spec: &mut Value, added: &Value) {
    for kind in ["requests", "limits"] {
        let Some(totals) = spec["resources"][kind].as_object().cloned() else { continue };
        let sum = |(name, total): (&String, &Value)| {
            // If `added` has only a request or only a limit, raise both pod totals by that value, because the pod's request must
            // not exceed its limit.
            let extra = [kind, "limits", "requests"].into_iter().find_map(|kind| parse_millionths(&added[kind][name]))?;
            Some((name.clone(), json!(format_quantity(parse_millionths(total)? + extra))))
        };
        let mut raised = totals.clone();
        raised.extend(totals.iter().filter_map(sum).collect::<Map<String, Value>>());
        spec["resources"][kind] = Value::Object(raised);
    }
}

/// Whether the pod has the QoS class `Guaranteed`, by the same rules as the kubelet uses.
fn is_guaranteed(spec: &Value) -> bool {
    let is_set = |resources: &Value| {
        ["requests", "limits"].iter().any(|kind| resources[kind].as_object().is_some_and(|all| !all.is_empty()))
    };
    if is_set(&spec["resources"]) {
        return requests_equal_limits(&spec["resources"]);
    }
    let lists = ["containers", "initContainers"].map(|list| spec[list].as_array().map(Vec::as_slice).unwrap_or_default());
    lists.concat().iter().all(|container| requests_equal_limits(&container["resources"]))
}

/// Whether limits are set and the requests equal them. A missing request defaults to its limit.
fn requests_equal_limits(resources: &Value) -> bool {
    ["cpu", "memory"].iter().all(|name| {
        let limit = parse_millionths(&resources["limits"][name]).filter(|limit| *limit > 0);
        limit.is_some() && (resources["requests"][name].is_null() || parse_millionths(&resources["requests"][name]) == limit)
    })
}

/// Parses a Kubernetes quantity into bytes.
pub(crate) fn parse_bytes(quantity: &str) -> Option<u64> {
    u64::try_from(parse_millionths(&Value::from(quantity))? / 1_000_000).ok()
}

/// Parses a Kubernetes quantity into millionths. `None` if it is invalid or has an exponent.
pub(crate) fn parse_millionths(quantity: &Value) -> Option<i128> {
    let text = quantity.as_str().map_or_else(|| quantity.to_string(), str::to_owned);
    let (number, unit) = text.split_at(text.find(|c: char| c.is_ascii_alphabetic()).unwrap_or(text.len()));
    let factor = if unit.is_empty() { 1_000_000 } else { UNITS.iter().find(|(name, _)| *name == unit)?.1 };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    // More than nine decimal places are insignificant.
    let fraction = fraction.get(..fraction.len().min(9))?;
    let digits: i128 = format!("{whole}{fraction}").parse().ok()?;
    digits.checked_mul(factor).map(|product| product / 10_i128.pow(u32::try_from(fraction.len()).unwrap_or(0)))
}

/// Formats a quantity in the largest unit that gives a whole number.
fn format_quantity(millionths: i128) -> String {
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
            assert_eq!(parse_millionths(&json!(text)), Some(millionths), "{text}");
        }
        assert_eq!(parse_millionths(&json!("1.12345678é")), None);
        assert_eq!(parse_millionths(&json!(2)), Some(2_000_000));
        assert_eq!(
            (parse_millionths(&json!("1e3")), parse_millionths(&Value::Null), parse_millionths(&json!("x"))),
            (None, None, None)
        );
    }

    #[test]
    fn sums_are_formatted_in_readable_units() {
        let sum = |a, b| format_quantity(parse_millionths(&json!(a)).unwrap() + parse_millionths(&json!(b)).unwrap());
        assert_eq!(
            [sum("2", "50m"), sum("1", "1"), sum("4Gi", "64Mi"), sum("1G", "64Mi")],
            ["2050m", "2", "4160Mi", "1067108864"]
        );
    }
}
