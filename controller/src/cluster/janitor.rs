//! Detects a slice that points to a pod that is gone. It only empties the slice and keeps epoch and holder, so it never selects a
//! primary.

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::discovery::v1::EndpointSlice;

use super::objects::Seen;
use crate::names;

/// Why an endpoint must go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stale {
    /// There is no such pod.
    Gone,
    /// A pod of that name is there, another one.
    Replaced,
    /// It has ended.
    Ended,
    /// Its address is another, and the old one may be anybody's.
    Moved,
    /// The Service's selector names a newer primary.
    Overtaken,
}

// === impl Stale ===

impl Stale {
    /// The word for metrics.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Gone => "gone",
            Self::Replaced => "replaced",
            Self::Ended => "ended",
            Self::Moved => "moved",
            Self::Overtaken => "overtaken",
        }
    }
}

/// Name and uid of the pod that the slice names.
#[must_use]
pub fn target(slice: &EndpointSlice) -> Option<(&str, &str)> {
    let target = slice.endpoints.first()?.target_ref.as_ref()?;
    Some((target.name.as_deref()?, target.uid.as_deref()?))
}

/// Whether the slice's endpoint must go, `pod` being what is there under its target's name. An endpoint without target is not
/// ours to judge.
#[must_use]
pub fn stale(slice: &EndpointSlice, pod: Option<&Pod>) -> Option<Stale> {
    let (_, uid) = target(slice)?;
    let Some(pod) = pod else { return Some(Stale::Gone) };
    if pod.metadata.uid.as_deref() != Some(uid) {
        return Some(Stale::Replaced);
    }
    let status = pod.status.as_ref();
    if matches!(status.and_then(|status| status.phase.as_deref()), Some("Failed" | "Succeeded")) {
        return Some(Stale::Ended);
    }
    let listed = status.and_then(|status| status.pod_ips.as_deref()).unwrap_or_default();
    let addresses: Vec<&str> =
        listed.iter().map(|entry| entry.ip.as_str()).chain(status.and_then(|status| status.pod_ip.as_deref())).collect();
    let named = slice.endpoints.iter().flat_map(|endpoint| &endpoint.addresses);
    // A pod that has no address yet says nothing against the slice.
    let moved = !addresses.is_empty() && named.into_iter().any(|address| !addresses.contains(&address.as_str()));
    moved.then_some(Stale::Moved)
}

/// The slice without endpoints; everything else, resourceVersion, epoch and holder included, is as it was.
#[must_use]
pub fn emptied(slice: &EndpointSlice) -> EndpointSlice {
    EndpointSlice { endpoints: Vec::new(), ..slice.clone() }
}

/// Epoch and holder of a slice.
#[must_use]
pub fn seen(slice: &EndpointSlice) -> Option<Seen> {
    let annotations = slice.metadata.annotations.as_ref()?;
    let holder = annotations.get(names::HOLDER).cloned().unwrap_or_default();
    Some(Seen { epoch: annotations.get(names::EPOCH)?.clone(), holder })
}

/// The newer of two; what is no number is older than everything.
#[must_use]
pub fn newer(a: Option<Seen>, b: Option<Seen>) -> Option<Seen> {
    let number = |seen: &Option<Seen>| seen.as_ref().and_then(|seen| seen.epoch.parse::<u64>().ok());
    if number(&b) > number(&a) { b } else { a }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn slice(addresses: &[&str], uid: &str) -> EndpointSlice {
        serde_json::from_value(json!({
            "metadata": { "name": "c-primary-v4", "resourceVersion": "5", "annotations": { names::EPOCH: "7", names::HOLDER: "db-1" } },
            "addressType": "IPv4",
            "endpoints": [{ "addresses": addresses, "targetRef": { "kind": "Pod", "name": "db-1", "uid": uid } }],
        }))
        .unwrap()
    }

    fn pod(uid: &str, status: Value) -> Pod {
        serde_json::from_value(json!({ "metadata": { "name": "db-1", "uid": uid }, "status": status })).unwrap()
    }

    #[test]
    fn an_endpoint_goes_exactly_when_its_pod_is_no_longer_there() {
        let named = slice(&["10.0.0.1"], "u1");
        let here = json!({ "phase": "Running", "podIP": "10.0.0.1", "podIPs": [{ "ip": "10.0.0.1" }, { "ip": "fd00::1" }] });
        let table = [
            (None, Some(Stale::Gone)),
            (Some(pod("u1", here.clone())), None),
            (Some(pod("u2", here)), Some(Stale::Replaced)),
            (Some(pod("u1", json!({ "phase": "Failed", "podIP": "10.0.0.1" }))), Some(Stale::Ended)),
            (Some(pod("u1", json!({ "phase": "Running", "podIP": "10.0.0.2" }))), Some(Stale::Moved)),
            (Some(pod("u1", json!({ "phase": "Pending" }))), None),
        ];
        for (found, verdict) in table {
            assert_eq!(stale(&named, found.as_ref()), verdict, "{found:?}");
        }
    }

    #[test]
    fn a_pod_that_ends_slowly_keeps_its_endpoint_until_its_successor_writes() {
        let mut ending = pod("u1", json!({ "phase": "Running", "podIP": "10.0.0.1" }));
        ending.metadata.deletion_timestamp = serde_json::from_value(json!("2026-01-01T00:00:00Z")).unwrap();
        assert_eq!(stale(&slice(&["10.0.0.1"], "u1"), Some(&ending)), None);
    }

    #[test]
    fn emptying_keeps_epoch_holder_and_version() {
        let before = slice(&["10.0.0.1"], "u1");
        let after = emptied(&before);
        assert!(after.endpoints.is_empty());
        assert_eq!(after.metadata, before.metadata);
        assert_eq!(stale(&after, None), None);
    }

    #[test]
    fn epochs_are_compared_as_numbers() {
        let seen = |epoch: &str| Some(Seen { epoch: epoch.to_owned(), holder: String::new() });
        assert_eq!(newer(seen("9"), seen("10")), seen("10"));
        assert_eq!(newer(seen("10"), seen("9")), seen("10"));
        assert_eq!(newer(seen("3"), seen("x")), seen("3"));
        assert_eq!(newer(None, seen("1")), seen("1"));
    }
}
