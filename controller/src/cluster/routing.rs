//! Decides whether an EndpointSlice or the Service's selector routes clients. After the routing mode (`regent.dev/repoint`)
//! changes, each may point to a pod while old and new pods run, and Kubernetes would send clients to both. The newest epoch wins.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Service;

use super::janitor::epoch_mark;
use super::objects::EpochMark;
pub use crate::compat::cluster_routing::*;
use crate::inject::Repoint;
use crate::names::{self, ClusterName};

/// Label that Kubernetes gives to each pod of a StatefulSet.
const POD_NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";

/// The epoch and primary pod that an agent annotated on the Service, which it does only in `serviceSelector` mode.
#[must_use]
pub fn service_epoch(service: &Service) -> Option<EpochMark> {
    epoch_mark(&service.metadata)
}

/// The pod that the Service's selector names, unless the EndpointSlices have a newer epoch than the Service.
///
/// The selector wins a tie, because no agent writes both the selector and a slice in one epoch. Slices with the Service's epoch
/// are therefore empty ones that the controller created for the next primary.
#[must_use]
pub fn selected_pod<'s>(service: &'s Service, slice_epoch: Option<&EpochMark>) -> Option<&'s str> {
    let number = |mark: &EpochMark| mark.epoch.parse::<u64>().ok();
    let epoch = number(&service_epoch(service)?)?;
    if slice_epoch.and_then(number).is_some_and(|slice_epoch| epoch < slice_epoch) {
        return None;
    }
    let name = service.spec.as_ref()?.selector.as_ref()?.get(POD_NAME_LABEL)?;
    Some(name.as_str()).filter(|name| !name.is_empty())
}

/// The Service's new selector, if it must change. A selector written by an agent stays while its epoch is the newest.
///
/// An outdated selector is replaced by one that matches no pod, not removed. Otherwise Kubernetes would keep the slices that it
/// created for the old selector, and still send clients to their pods.
#[must_use]
pub fn selector(
    repoint: Repoint,
    cluster: &ClusterName,
    service: &Service,
    slice_epoch: Option<&EpochMark>,
) -> Option<BTreeMap<String, String>> {
    let current = service.spec.as_ref().and_then(|spec| spec.selector.clone()).unwrap_or_default();
    let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
    let desired = match repoint {
        _ if selected_pod(service, slice_epoch).is_some() => return None,
        Repoint::PodLabel => BTreeMap::from([pair(names::CLUSTER, cluster.as_str()), pair(names::ROLE, "primary")]),
        _ if current.is_empty() => return None,
        _ => BTreeMap::from([pair(POD_NAME_LABEL, "")]),
    };
    (current != desired).then_some(desired)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn service(epoch: Option<&str>, selector: Value) -> Service {
        let annotations = epoch.map(|epoch| json!({ names::EPOCH: epoch, names::HOLDER: "db-1" }));
        serde_json::from_value(json!({ "metadata": { "annotations": annotations }, "spec": { "selector": selector } })).unwrap()
    }

    fn mark(epoch: &str) -> EpochMark {
        EpochMark { epoch: epoch.to_owned(), holder: "db-0".to_owned() }
    }

    #[test]
    fn service_selector_is_ignored_if_the_endpoint_slice_has_a_newer_epoch() {
        let with_pod = service(Some("10"), json!({ POD_NAME_LABEL: "db-1" }));
        assert_eq!(selected_pod(&with_pod, Some(&mark("9"))), Some("db-1"));
        assert_eq!(selected_pod(&with_pod, None), Some("db-1"));
        assert_eq!(selected_pod(&with_pod, Some(&mark("10"))), Some("db-1"), "slices of the selector's epoch are empty");
        assert_eq!(selected_pod(&with_pod, Some(&mark("11"))), None);
        assert_eq!(selected_pod(&service(None, Value::Null), None), None);
    }

    #[test]
    fn outdated_selector_is_disabled_and_current_selector_is_kept() {
        let cluster = ClusterName::parse("db").unwrap();
        let new =
            |repoint, service: &Service, epoch: Option<&str>| selector(repoint, &cluster, service, epoch.map(mark).as_ref());
        let by_agent = service(Some("8"), json!({ POD_NAME_LABEL: "db-1" }));
        let no_pod = BTreeMap::from([(POD_NAME_LABEL.to_owned(), String::new())]);
        for repoint in [Repoint::EndpointSlice, Repoint::ServiceSelector, Repoint::PodLabel] {
            assert_eq!(new(repoint, &by_agent, Some("7")), None, "{repoint:?}");
        }
        assert_eq!(new(Repoint::EndpointSlice, &by_agent, Some("9")), Some(no_pod.clone()));
        let labels = service(None, json!({ names::CLUSTER: "db", names::ROLE: "primary" }));
        assert_eq!(new(Repoint::PodLabel, &labels, Some("9")), None);
        assert_eq!(new(Repoint::EndpointSlice, &labels, Some("9")), Some(no_pod));
        let no_selector = service(None, Value::Null);
        assert_eq!(new(Repoint::EndpointSlice, &no_selector, Some("9")), None);
        assert!(new(Repoint::PodLabel, &no_selector, None).is_some());
    }
}
