//! Decides whether a slice or the Service's selector routes clients. After `regent.dev/repoint` changes, both may point to a pod
//! while old and new pods run, and Kubernetes would send clients to both. The one with the newest epoch wins.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Service;

use super::objects::Seen;
use crate::inject::Repoint;
use crate::names::{self, ClusterName};

/// Label that Kubernetes gives to each pod of a StatefulSet.
const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";

/// Epoch and holder that an agent wrote on the Service, which it does with `serviceSelector` only.
#[must_use]
pub fn told(service: &Service) -> Option<Seen> {
    let annotations = service.metadata.annotations.as_ref()?;
    let holder = annotations.get(names::HOLDER).cloned().unwrap_or_default();
    Some(Seen { epoch: annotations.get(names::EPOCH)?.clone(), holder })
}

/// The pod that the selector names, if the selector leads and not the slices, whose newest epoch is `slices`. No agent writes both
/// in one epoch: slices of the selector's epoch were made empty, for the next primary.
#[must_use]
pub fn selected<'s>(service: &'s Service, slices: Option<&Seen>) -> Option<&'s str> {
    let number = |seen: &Seen| seen.epoch.parse::<u64>().ok();
    let told = number(&told(service)?)?;
    if slices.and_then(number).is_some_and(|slices| told < slices) {
        return None;
    }
    let name = service.spec.as_ref()?.selector.as_ref()?.get(POD_NAME)?;
    Some(name.as_str()).filter(|name| !name.is_empty())
}

/// The selector that the Service shall get, if it is to have another one. An agent's own is left to the agents while it leads.
///
/// A Service that had a selector keeps one, which selects nobody: without any, Kubernetes would leave the slices that it made by
/// the old one as they are, and go on sending clients to the pods in them.
#[must_use]
pub fn selector(
    repoint: Repoint,
    cluster: &ClusterName,
    service: &Service,
    slices: Option<&Seen>,
) -> Option<BTreeMap<String, String>> {
    let found = service.spec.as_ref().and_then(|spec| spec.selector.clone()).unwrap_or_default();
    let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
    let wanted = match repoint {
        _ if selected(service, slices).is_some() => return None,
        Repoint::PodLabel => BTreeMap::from([pair(names::CLUSTER, cluster.as_str()), pair(names::ROLE, "primary")]),
        _ if found.is_empty() => return None,
        _ => BTreeMap::from([pair(POD_NAME, "")]),
    };
    (found != wanted).then_some(wanted)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn service(epoch: Option<&str>, selector: Value) -> Service {
        let annotations = epoch.map(|epoch| json!({ names::EPOCH: epoch, names::HOLDER: "db-1" }));
        serde_json::from_value(json!({ "metadata": { "annotations": annotations }, "spec": { "selector": selector } })).unwrap()
    }

    fn seen(epoch: &str) -> Seen {
        Seen { epoch: epoch.to_owned(), holder: "db-0".to_owned() }
    }

    #[test]
    fn of_slice_and_selector_the_one_with_the_newer_epoch_leads() {
        let named = service(Some("10"), json!({ POD_NAME: "db-1" }));
        assert_eq!(selected(&named, Some(&seen("9"))), Some("db-1"));
        assert_eq!(selected(&named, None), Some("db-1"));
        assert_eq!(selected(&named, Some(&seen("10"))), Some("db-1"), "slices that were made beside it name nobody");
        assert_eq!(selected(&named, Some(&seen("11"))), None);
        assert_eq!(selected(&service(None, Value::Null), None), None);
    }

    #[test]
    fn a_selector_that_leads_no_more_selects_nobody_and_one_that_leads_is_left_alone() {
        let cluster = ClusterName::parse("db").unwrap();
        let of = |repoint, service: &Service, epoch: Option<&str>| selector(repoint, &cluster, service, epoch.map(seen).as_ref());
        let agents = service(Some("8"), json!({ POD_NAME: "db-1" }));
        let nobody = BTreeMap::from([(POD_NAME.to_owned(), String::new())]);
        for repoint in [Repoint::EndpointSlice, Repoint::ServiceSelector, Repoint::PodLabel] {
            assert_eq!(of(repoint, &agents, Some("7")), None, "{repoint:?}");
        }
        assert_eq!(of(Repoint::EndpointSlice, &agents, Some("9")), Some(nobody.clone()));
        let labels = service(None, json!({ names::CLUSTER: "db", names::ROLE: "primary" }));
        assert_eq!(of(Repoint::PodLabel, &labels, Some("9")), None);
        assert_eq!(of(Repoint::EndpointSlice, &labels, Some("9")), Some(nobody));
        let bare = service(None, Value::Null);
        assert_eq!(of(Repoint::EndpointSlice, &bare, Some("9")), None);
        assert!(of(Repoint::PodLabel, &bare, None).is_some());
    }
}
