//! Detects an EndpointSlice that points to a pod that is gone. The controller only empties such a slice, and never selects a
//! primary. The slice keeps its annotations: the epoch and the holder (the primary's pod).

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::ObjectMeta;

use super::objects::EpochMark;
pub use crate::compat::cluster_janitor::*;
use crate::names;

/// Why an endpoint must be removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stale {
    /// There is no such pod.
    Gone,
    /// The pod was recreated under the same name.
    Replaced,
    /// The pod has terminated.
    Ended,
    /// The pod's IP changed, and another pod may have the old one.
    Moved,
    /// The Service's selector names a newer primary.
    Overtaken,
}

impl Stale {
    /// The metric label value.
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

/// Name and UID of the pod that the slice points to.
#[must_use]
pub fn target(slice: &EndpointSlice) -> Option<(&str, &str)> {
    let target = slice.endpoints.first()?.target_ref.as_ref()?;
    Some((target.name.as_deref()?, target.uid.as_deref()?))
}

/// Why the slice's endpoint is stale. `pod` is the current pod with the target's name. Ignores an endpoint without a target.
#[must_use]
pub fn stale_reason(slice: &EndpointSlice, pod: Option<&Pod>) -> Option<Stale> {
    let (_, uid) = target(slice)?;
    let Some(pod) = pod else { return Some(Stale::Gone) };
    if pod.metadata.uid.as_deref() != Some(uid) {
        return Some(Stale::Replaced);
    }
    let status = pod.status.as_ref();
    if matches!(status.and_then(|status| status.phase.as_deref()), Some("Failed" | "Succeeded")) {
        return Some(Stale::Ended);
    }
    let pod_ips = status.and_then(|status| status.pod_ips.as_deref()).unwrap_or_default();
    let addresses: Vec<&str> =
        pod_ips.iter().map(|entry| entry.ip.as_str()).chain(status.and_then(|status| status.pod_ip.as_deref())).collect();
    let endpoint_ips = slice.endpoints.iter().flat_map(|endpoint| &endpoint.addresses);
    // A pod without an IP yet does not make the slice stale.
    let moved = !addresses.is_empty() && endpoint_ips.into_iter().any(|address| !addresses.contains(&address.as_str()));
    moved.then_some(Stale::Moved)
}

/// The slice without endpoints. Everything else is unchanged, including resourceVersion, epoch and holder.
#[must_use]
pub fn emptied(slice: &EndpointSlice) -> EndpointSlice {
    EndpointSlice { endpoints: Vec::new(), ..slice.clone() }
}

#[must_use]
pub fn epoch_of_slice(slice: &EndpointSlice) -> Option<EpochMark> {
    epoch_mark(&slice.metadata)
}

pub(super) fn epoch_mark(metadata: &ObjectMeta) -> Option<EpochMark> {
    let annotations = metadata.annotations.as_ref()?;
    let holder = annotations.get(names::HOLDER).cloned().unwrap_or_default();
    Some(EpochMark { epoch: annotations.get(names::EPOCH)?.clone(), holder })
}

/// Returns whichever of `a` and `b` has the newer epoch. A non-numeric epoch is the oldest.
#[must_use]
pub fn newer(a: Option<EpochMark>, b: Option<EpochMark>) -> Option<EpochMark> {
    let number = |mark: &Option<EpochMark>| mark.as_ref().and_then(|mark| mark.epoch.parse::<u64>().ok());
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
    fn endpoint_is_stale_only_if_its_pod_is_gone_replaced_ended_or_moved() {
        let primary_slice = slice(&["10.0.0.1"], "u1");
        let running = json!({ "phase": "Running", "podIP": "10.0.0.1", "podIPs": [{ "ip": "10.0.0.1" }, { "ip": "fd00::1" }] });
        let table = [
            (None, Some(Stale::Gone)),
            (Some(pod("u1", running.clone())), None),
            (Some(pod("u2", running)), Some(Stale::Replaced)),
            (Some(pod("u1", json!({ "phase": "Failed", "podIP": "10.0.0.1" }))), Some(Stale::Ended)),
            (Some(pod("u1", json!({ "phase": "Running", "podIP": "10.0.0.2" }))), Some(Stale::Moved)),
            (Some(pod("u1", json!({ "phase": "Pending" }))), None),
        ];
        for (current, expected) in table {
            assert_eq!(stale_reason(&primary_slice, current.as_ref()), expected, "{current:?}");
        }
    }

    #[test]
    fn terminating_pod_keeps_its_endpoint() {
        let mut terminating = pod("u1", json!({ "phase": "Running", "podIP": "10.0.0.1" }));
        terminating.metadata.deletion_timestamp = serde_json::from_value(json!("2026-01-01T00:00:00Z")).unwrap();
        assert_eq!(stale_reason(&slice(&["10.0.0.1"], "u1"), Some(&terminating)), None);
    }

    #[test]
    fn emptying_a_slice_keeps_its_annotations_and_resource_version() {
        let before = slice(&["10.0.0.1"], "u1");
        let after = emptied(&before);
        assert!(after.endpoints.is_empty());
        assert_eq!(after.metadata, before.metadata);
        assert_eq!(stale_reason(&after, None), None);
    }

    #[test]
    fn epochs_are_compared_as_numbers() {
        let mark = |epoch: &str| Some(EpochMark { epoch: epoch.to_owned(), holder: String::new() });
        assert_eq!(newer(mark("9"), mark("10")), mark("10"));
        assert_eq!(newer(mark("10"), mark("9")), mark("10"));
        assert_eq!(newer(mark("3"), mark("x")), mark("3"));
        assert_eq!(newer(None, mark("1")), mark("1"));
    }
}
