//! The objects that route clients to the primary: their paths, current content and desired content.

use std::net::IpAddr;
use std::str::FromStr;

use serde_json::{Value, json};

use crate::decision::{Claim, ObjectState};

/// Annotation: the epoch of the published primary.
pub const EPOCH: &str = "regent.dev/epoch";
/// Annotation: the pod of the published primary.
pub const HOLDER: &str = "regent.dev/holder";
/// Label: the role of the pod's server.
pub const ROLE: &str = "regent.dev/role";
/// The label of every object that Regent manages.
const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
/// The label that selects one pod of a StatefulSet.
const POD_NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
/// Name of the Service's port.
const PORT_NAME: &str = "db";

/// How clients are routed to the primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Repoint {
    /// The Service has no selector, and the agent writes its EndpointSlice. This takes one write and no other controller.
    #[default]
    EndpointSlice,
    /// The Service's selector names the pod.
    ServiceSelector,
    /// Like `EndpointSlice`, and also updates the role labels of the new and the former primary's pods.
    PodLabel,
}

#[derive(Debug, thiserror::Error)]
#[error("unknown repoint method '{0}': use endpointSlice, serviceSelector or podLabel")]
pub struct UnknownRepoint(String);

/// The member's own pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pod {
    /// Published in the [`HOLDER`] annotation.
    pub name: String,
    pub namespace: String,
    /// Distinguishes pods of the same name.
    pub uid: String,
    /// The node's name. Empty if unknown.
    pub node: String,
    /// Its addresses, at most one of each family.
    pub addresses: Vec<IpAddr>,
}

/// An IP address family. Each EndpointSlice has exactly one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    V4,
    V6,
}

/// One object that points to the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// The EndpointSlice `c-primary-v4` or `c-primary-v6`, where `c` is the cluster name.
    Slice {
        name: String,
        /// The pod's address in the slice's family.
        address: IpAddr,
        /// The port that clients are routed to: the server's or the router's.
        port: u16,
    },
    /// The Service `c-primary`.
    Selector { name: String },
}

impl FromStr for Repoint {
    type Err = UnknownRepoint;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "endpointSlice" => Ok(Self::EndpointSlice),
            "serviceSelector" => Ok(Self::ServiceSelector),
            "podLabel" => Ok(Self::PodLabel),
            other => Err(UnknownRepoint(other.to_owned())),
        }
    }
}

impl Repoint {
    /// The objects that this method writes for `cluster` and a member's pod.
    #[must_use]
    pub fn targets(self, cluster: &str, pod: &Pod, port: u16) -> Vec<Target> {
        if self == Self::ServiceSelector {
            return vec![Target::Selector { name: format!("{cluster}-primary") }];
        }
        let slice = |address: &IpAddr| Target::Slice {
            name: format!("{cluster}-primary-{}", Family::of(*address).suffix()),
            address: *address,
            port,
        };
        pod.addresses.iter().map(slice).collect()
    }
}

impl Family {
    #[must_use]
    pub fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    fn suffix(self) -> &'static str {
        match self {
            Self::V4 => "v4",
            Self::V6 => "v6",
        }
    }
}

impl Target {
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Slice { name, .. } | Self::Selector { name } => name,
        }
    }

    /// The kind and name, for messages.
    #[must_use]
    pub fn describe(&self) -> String {
        match self {
            Self::Slice { name, .. } => format!("EndpointSlice {name}"),
            Self::Selector { name } => format!("Service {name}"),
        }
    }

    /// Path of the object on the API server.
    #[must_use]
    pub fn path(&self, namespace: &str) -> String {
        match self {
            Self::Slice { name, .. } => format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices/{name}"),
            Self::Selector { name } => format!("/api/v1/namespaces/{namespace}/services/{name}"),
        }
    }

    /// Extracts the current state from `object`.
    #[must_use]
    pub fn read(&self, object: &Value, pod: &Pod) -> ObjectState {
        let metadata = &object["metadata"];
        let annotation = |name: &str| metadata["annotations"][name].as_str().map(str::to_owned);
        ObjectState {
            ours: metadata["labels"][MANAGED_BY] == "regent",
            epoch: annotation(EPOCH),
            holder: annotation(HOLDER).unwrap_or_default(),
            leads_here: self.routes_to(object, pod),
        }
    }

    fn routes_to(&self, object: &Value, pod: &Pod) -> bool {
        match self {
            Self::Slice { address, port, .. } => {
                let is_single = |list: &Value| list.as_array().is_some_and(|list| list.len() == 1);
                let (endpoint, ports) = (&object["endpoints"][0], &object["ports"]);
                let same_address = endpoint["addresses"] == json!([address.to_string()]) && ports[0]["port"] == *port;
                let ready = endpoint["conditions"]["ready"] != false && endpoint["targetRef"]["uid"] == pod.uid;
                is_single(&object["endpoints"]) && is_single(ports) && same_address && ready
            }
            Self::Selector { .. } => object["spec"]["selector"][POD_NAME_LABEL] == pod.name,
        }
    }

    /// Returns `object` changed to point to this member. All other fields stay, including `resourceVersion`, so that the write
    /// fails after a concurrent change.
    #[must_use]
    pub fn desired_object(&self, mut object: Value, claim: &Claim, pod: &Pod) -> Value {
        object["metadata"]["annotations"][EPOCH] = json!(claim.epoch.0.to_string());
        object["metadata"]["annotations"][HOLDER] = json!(claim.holder);
        match self {
            Self::Slice { address, port, .. } => {
                let mut endpoint = json!({
                    "addresses": [address.to_string()],
                    "conditions": { "ready": true, "serving": true, "terminating": false },
                    "targetRef": { "kind": "Pod", "namespace": pod.namespace, "name": pod.name, "uid": pod.uid },
                });
                if !pod.node.is_empty() {
                    endpoint["nodeName"] = json!(pod.node);
                }
                object["endpoints"] = json!([endpoint]);
                object["ports"] = json!([{ "name": PORT_NAME, "port": port, "protocol": "TCP" }]);
            }
            Self::Selector { .. } => object["spec"]["selector"] = json!({ POD_NAME_LABEL: pod.name }),
        }
        object
    }

    /// The name and UID of the pod that a slice points to.
    #[must_use]
    pub fn endpoint_pod(object: &Value) -> Option<(String, String)> {
        let pod = &object["endpoints"][0]["targetRef"];
        Some((pod["name"].as_str()?.to_owned(), pod["uid"].as_str()?.to_owned()))
    }
}

#[must_use]
pub fn pod_path(namespace: &str, name: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/pods/{name}")
}

/// The patch that sets a pod's role label. It includes `uid`, so it cannot apply to a recreated pod of the same name.
#[must_use]
pub fn role_patch(uid: &str, role: &str) -> Value {
    json!({ "metadata": { "uid": uid, "labels": { ROLE: role } } })
}

#[cfg(test)]
mod tests {
    use regent_core::Epoch;

    use super::*;
    use crate::decision::{Decision, decide};

    fn pod() -> Pod {
        let addresses = vec!["10.0.0.7".parse().unwrap(), "fd00::7".parse().unwrap()];
        Pod { name: "db-1".into(), namespace: "shop".into(), uid: "u-1".into(), node: "n-2".into(), addresses }
    }

    fn claim(epoch: u64) -> Claim {
        Claim { epoch: Epoch(epoch), holder: "db-1".into() }
    }

    fn slice() -> Target {
        Repoint::EndpointSlice.targets("db", &pod(), 3306).remove(0)
    }

    /// A slice that the controller has just created, as the API server returns it.
    fn new_slice() -> Value {
        json!({
            "metadata": {
                "name": "db-primary-v4", "resourceVersion": "100",
                "labels": { "kubernetes.io/service-name": "db-primary", "app.kubernetes.io/managed-by": "regent" },
                "annotations": { "regent.dev/epoch": "0", "regent.dev/holder": "" },
                "ownerReferences": [{ "kind": "StatefulSet", "name": "db" }],
            },
            "addressType": "IPv4", "endpoints": [], "ports": null,
        })
    }

    #[test]
    fn each_ip_family_of_the_pod_gets_one_endpoint_slice() {
        let targets = Repoint::EndpointSlice.targets("db", &pod(), 3306);
        let names: Vec<&str> = targets.iter().map(Target::name).collect();
        assert_eq!(names, ["db-primary-v4", "db-primary-v6"]);
    }

    #[test]
    fn endpoint_slice_needs_no_update_after_it_is_written() {
        let (target, pod) = (slice(), pod());
        let written = target.desired_object(new_slice(), &claim(3), &pod);
        assert_eq!(decide(&target.read(&written, &pod), &claim(3)), Decision::Settled);
    }

    #[test]
    fn write_preserves_unrelated_fields() {
        let (original, written) = (new_slice(), slice().desired_object(new_slice(), &claim(3), &pod()));
        for key in ["name", "resourceVersion", "labels", "ownerReferences"] {
            assert_eq!(written["metadata"][key], original["metadata"][key], "{key}");
        }
        assert_eq!(written["addressType"], original["addressType"]);
    }

    #[test]
    fn endpoint_with_same_address_but_another_uid_does_not_match() {
        let (target, pod) = (slice(), pod());
        let mut object = target.desired_object(new_slice(), &claim(3), &pod);
        object["endpoints"][0]["targetRef"]["uid"] = json!("another");
        assert!(!target.read(&object, &pod).leads_here);
    }

    #[test]
    fn extra_endpoint_wrong_port_or_unready_endpoint_does_not_match() {
        let (target, pod) = (slice(), pod());
        let good = target.desired_object(new_slice(), &claim(3), &pod);
        let endpoint = good["endpoints"][0].clone();
        let mut changes = vec![good.clone(), good.clone(), good.clone(), good];
        changes[0]["endpoints"] = json!([endpoint, endpoint]);
        changes[1]["ports"][0]["port"] = json!(6001);
        changes[2]["endpoints"][0]["conditions"]["ready"] = json!(false);
        changes[3]["endpoints"] = json!([]);
        for change in changes {
            assert!(!target.read(&change, &pod).leads_here, "{change}");
        }
    }

    #[test]
    fn epoch_annotation_is_added_to_an_object_without_annotations() {
        let mut bare = new_slice();
        bare["metadata"].as_object_mut().unwrap().remove("annotations");
        let written = slice().desired_object(bare, &claim(3), &pod());
        assert_eq!(written["metadata"]["annotations"][EPOCH], "3");
    }

    #[test]
    fn the_selector_names_the_pod_and_nothing_else() {
        let target = Repoint::ServiceSelector.targets("db", &pod(), 3306).remove(0);
        let service = json!({
            "metadata": { "resourceVersion": "5", "labels": { "app.kubernetes.io/managed-by": "regent" } },
            "spec": { "clusterIP": "10.96.0.9", "selector": { "statefulset.kubernetes.io/pod-name": "db-0" } },
        });
        assert_eq!(decide(&target.read(&service, &pod()), &claim(1)), Decision::Write);
        let written = target.desired_object(service, &claim(1), &pod());
        assert_eq!(written["spec"], json!({ "clusterIP": "10.96.0.9", "selector": { POD_NAME_LABEL: "db-1" } }));
        assert_eq!(decide(&target.read(&written, &pod()), &claim(1)), Decision::Settled);
    }

    #[test]
    fn unknown_repoint_method_error_lists_the_valid_ones() {
        let error = "label".parse::<Repoint>().unwrap_err().to_string();
        assert!(error.contains("'label'") && error.contains("serviceSelector"), "{error}");
    }
}
