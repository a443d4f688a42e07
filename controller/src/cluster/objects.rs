//! The JSON of a cluster's objects, both those that are reapplied and those that are created once.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::api::DynamicObject;
use serde_json::{Value, json};

use super::blueprint::Blueprint;
pub use crate::compat::cluster_objects::*;
use crate::inject::Repoint;
use crate::names;

/// A kind of object that the controller creates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Service,
    ConfigMap,
    Secret,
    EndpointSlice,
    Role,
    RoleBinding,
    PodDisruptionBudget,
    ServiceAccount,
    NetworkPolicy,
    StatefulSet,
    Backup,
    PersistentVolumeClaim,
    Job,
    CronJob,
    VolumeSnapshot,
    /// Cluster-scoped.
    VolumeSnapshotContent,
    Deployment,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Object {
    pub kind: Kind,
    pub name: String,
    /// The full manifest.
    pub body: Value,
}

/// An epoch and its holder (the primary's pod name), as annotated on an EndpointSlice or Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EpochMark {
    pub epoch: String,
    pub holder: String,
}

/// Whether the cluster is bootstrapped. `record` is its bootstrap record: a ConfigMap that the bootstrap member claims by writing
/// a nonce into it.
#[must_use]
pub fn is_claimed(record: &DynamicObject) -> bool {
    record.data["data"][names::BOOTSTRAP_KEY].as_str().is_some_and(|nonce| !nonce.is_empty())
}

impl Kind {
    #[must_use]
    pub fn api_version(self) -> &'static str {
        match self {
            Self::Service | Self::ConfigMap | Self::Secret | Self::ServiceAccount | Self::PersistentVolumeClaim => "v1",
            Self::EndpointSlice => "discovery.k8s.io/v1",
            Self::Role | Self::RoleBinding => "rbac.authorization.k8s.io/v1",
            Self::PodDisruptionBudget => "policy/v1",
            Self::NetworkPolicy => "networking.k8s.io/v1",
            Self::StatefulSet | Self::Deployment => "apps/v1",
            Self::Backup => "regent.dev/v1alpha1",
            Self::Job | Self::CronJob => "batch/v1",
            Self::VolumeSnapshot | Self::VolumeSnapshotContent => "snapshot.storage.k8s.io/v1",
        }
    }

    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Service => "Service",
            Self::ConfigMap => "ConfigMap",
            Self::Secret => "Secret",
            Self::EndpointSlice => "EndpointSlice",
            Self::Role => "Role",
            Self::RoleBinding => "RoleBinding",
            Self::PodDisruptionBudget => "PodDisruptionBudget",
            Self::ServiceAccount => "ServiceAccount",
            Self::NetworkPolicy => "NetworkPolicy",
            Self::StatefulSet => "StatefulSet",
            Self::Deployment => "Deployment",
            Self::Backup => "Backup",
            Self::PersistentVolumeClaim => "PersistentVolumeClaim",
            Self::Job => "Job",
            Self::CronJob => "CronJob",
            Self::VolumeSnapshot => "VolumeSnapshot",
            Self::VolumeSnapshotContent => "VolumeSnapshotContent",
        }
    }
}

impl Object {
    /// A copy without owner references, for platforms where setting them needs the delete permission.
    #[must_use]
    pub fn orphan(&self) -> Self {
        let mut orphan = self.clone();
        orphan.body["metadata"].as_object_mut().into_iter().for_each(|metadata| drop(metadata.remove("ownerReferences")));
        orphan
    }
}

impl Default for EpochMark {
    fn default() -> Self {
        Self { epoch: "0".to_owned(), holder: String::new() }
    }
}

impl Blueprint {
    /// The objects that every reconcile applies. `mark` is recorded on the primary Service.
    #[must_use]
    pub fn to_apply(&self, mark: &EpochMark) -> Vec<Object> {
        vec![
            self.primary_service(mark),
            self.replicas_service(),
            self.router_service(),
            self.peer_service(),
            self.role(),
            self.role_binding(),
        ]
    }

    /// The PodDisruptionBudget, which lets a drain evict `evictable` members at a time.
    #[must_use]
    pub fn budget(&self, evictable: &IntOrString) -> Object {
        let spec = json!({
            "maxUnavailable": evictable,
            "unhealthyPodEvictionPolicy": "AlwaysAllow",
            "selector": { "matchLabels": { names::CLUSTER: self.cluster.as_str() } },
        });
        self.object(Kind::PodDisruptionBudget, self.cluster.shared(), true, json!({ "spec": spec }))
    }

    /// The empty bootstrap record: a ConfigMap that the first member claims.
    #[must_use]
    pub fn record(&self) -> Object {
        self.object(Kind::ConfigMap, self.cluster.shared(), !self.keeps_volumes, json!({}))
    }

    /// The Secret with the passwords, API token and peer CA. It has no owner reference, so it outlives the StatefulSet: the data
    /// on retained volumes would be inaccessible without it.
    #[must_use]
    pub fn secret(&self, content: &BTreeMap<&'static str, String>) -> Object {
        self.object(Kind::Secret, self.cluster.shared(), false, json!({ "type": "Opaque", "stringData": content }))
    }

    /// The primary's empty EndpointSlice for an address family, at the epoch of `mark`.
    #[must_use]
    pub fn slice(&self, family: &str, mark: &EpochMark) -> Object {
        let address = if family == "v6" { "IPv6" } else { "IPv4" };
        let body = json!({
            "addressType": address,
            "endpoints": [],
            "ports": [{ "name": "db", "port": self.port, "protocol": "TCP" }],
        });
        let mut object = self.object(Kind::EndpointSlice, self.cluster.slice(family), true, body);
        let metadata = &mut object.body["metadata"];
        metadata["labels"]["kubernetes.io/service-name"] = json!(self.cluster.primary());
        metadata["labels"]["endpointslice.kubernetes.io/managed-by"] = json!("regent.dev");
        metadata["annotations"] = json!({ names::EPOCH: mark.epoch, names::HOLDER: mark.holder });
        object
    }

    /// Kind and name of all the cluster's objects, for the preflight check. The Secret is omitted, because it is never read.
    #[must_use]
    pub fn object_keys(&self) -> Vec<(Kind, String)> {
        let mut object_keys: Vec<(Kind, String)> =
            self.to_apply(&EpochMark::default()).into_iter().map(|object| (object.kind, object.name)).collect();
        object_keys.push((Kind::ConfigMap, self.cluster.shared()));
        object_keys.push((Kind::PodDisruptionBudget, self.cluster.shared()));
        object_keys.extend(["v4", "v6"].map(|family| (Kind::EndpointSlice, self.cluster.slice(family))));
        object_keys
    }

    fn primary_service(&self, mark: &EpochMark) -> Object {
        // The `routing` module sets the selector, which depends on the routing mode. The type of a client Service is the user's.
        let spec = json!({
            "ipFamilyPolicy": "PreferDualStack",
            "ports": [{ "name": "db", "port": self.port, "targetPort": self.port, "protocol": "TCP" }],
        });
        let mut object = self.object(Kind::Service, self.cluster.primary(), true, json!({ "spec": spec }));
        object.body["metadata"]["annotations"] = json!({ names::LAST_EPOCH: mark.epoch, names::LAST_HOLDER: mark.holder });
        object
    }

    fn replicas_service(&self) -> Object {
        let mut selector = json!({ names::CLUSTER: self.cluster.as_str() });
        // The only member serves the reads in any role.
        if self.replicas != 1 {
            selector[names::ROLE] = json!("replica");
        }
        let ports = json!([{ "name": "db", "port": self.port, "targetPort": self.port, "protocol": "TCP" }]);
        let spec = json!({ "ipFamilyPolicy": "PreferDualStack", "selector": selector, "ports": ports });
        self.object(Kind::Service, self.cluster.replicas(), true, json!({ "spec": spec }))
    }

    fn router_service(&self) -> Object {
        let selector = json!({ names::CLUSTER: self.cluster.as_str() });
        let ports = json!([{ "name": "db", "port": self.port, "targetPort": names::ROUTER_PORT, "protocol": "TCP" }]);
        let spec = json!({ "ipFamilyPolicy": "PreferDualStack", "selector": selector, "ports": ports });
        self.object(Kind::Service, self.cluster.routers(), true, json!({ "spec": spec }))
    }

    /// The headless Service. It also publishes unready pods, because members must resolve each other before they are ready.
    fn peer_service(&self) -> Object {
        let port = |name: &str, port: u16| json!({ "name": name, "port": port, "targetPort": port, "protocol": "TCP" });
        let spec = json!({
            "type": "ClusterIP",
            "clusterIP": "None",
            "ipFamilyPolicy": "PreferDualStack",
            "publishNotReadyAddresses": true,
            "selector": { names::CLUSTER: self.cluster.as_str() },
            "ports": [port("regent-peer", names::PEER_PORT), port("regent-api", names::API_PORT)],
        });
        self.object(Kind::Service, self.cluster.peers(), true, json!({ "spec": spec }))
    }

    /// The agents' minimal permissions.
    fn role(&self) -> Object {
        let mut rules = vec![
            json!({ "apiGroups": ["events.k8s.io"], "resources": ["events"], "verbs": ["create", "patch"] }),
            json!({ "apiGroups": [""], "resources": ["configmaps"], "resourceNames": [self.cluster.shared()], "verbs": ["get", "update"] }),
        ];
        // The agent of a terminating pod reads the StatefulSet to check whether it still includes the pod's ordinal. If not, the
        // member leaves the cluster.
        rules.push(
            json!({ "apiGroups": ["apps"], "resources": ["statefulsets"], "resourceNames": [self.owner.name], "verbs": ["get"] }),
        );
        if self.needs.ways.contains(&Repoint::ServiceSelector) {
            let services = json!([self.cluster.primary()]);
            rules.push(
                json!({ "apiGroups": [""], "resources": ["services"], "resourceNames": services, "verbs": ["get", "update"] }),
            );
        }
        if self.needs.ways.iter().any(|mode| *mode != Repoint::ServiceSelector) {
            let slices = json!([self.cluster.slice("v4"), self.cluster.slice("v6")]);
            let group = json!(["discovery.k8s.io"]);
            rules.push(json!({ "apiGroups": group, "resources": ["endpointslices"], "resourceNames": slices, "verbs": ["get", "update"] }));
            // OpenShift requires this to write an arbitrary address into a slice.
            rules.push(json!({ "apiGroups": group, "resources": ["endpointslices/restricted"], "verbs": ["create"] }));
        }
        if self.needs.ways.contains(&Repoint::PodLabel) {
            rules.push(json!({ "apiGroups": [""], "resources": ["pods"], "verbs": ["patch"] }));
        }
        self.object(Kind::Role, self.cluster.agent_role(), true, json!({ "rules": rules }))
    }

    fn role_binding(&self) -> Object {
        let role = json!({ "apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": self.cluster.agent_role() });
        let subject = |account| json!({ "kind": "ServiceAccount", "name": account, "namespace": self.namespace });
        let subjects: Vec<Value> = self.needs.accounts.iter().map(subject).collect();
        self.object(Kind::RoleBinding, self.cluster.agent_role(), true, json!({ "roleRef": role, "subjects": subjects }))
    }

    fn object(&self, kind: Kind, name: String, owned: bool, mut body: Value) -> Object {
        body["apiVersion"] = json!(kind.api_version());
        body["kind"] = json!(kind.as_str());
        body["metadata"] = json!({
            "name": name,
            "namespace": self.namespace,
            "labels": { names::MANAGED_BY: names::REGENT, names::CLUSTER: self.cluster.as_str() },
        });
        if owned {
            body["metadata"]["ownerReferences"] = json!([self.owner]);
        }
        Object { kind, name, body }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inject::KNOWN;

    /// The Role of cluster `c` for this routing mode, with only the name as metadata.
    fn role(repoint: &str) -> Value {
        let set = json!({
            "metadata": { "name": "c", "namespace": "shop", "uid": "u-1" },
            "spec": {
                "serviceName": "c", "selector": {}, "volumeClaimTemplates": [{ "metadata": { "name": "data" } }],
                "template": {
                    "metadata": { "labels": { names::INJECT: names::ENABLED }, "annotations": { "regent.dev/repoint": repoint } },
                    "spec": { "containers": [{
                        "name": "db", "image": "postgres:17", "volumeMounts": [{ "name": "data", "mountPath": "/var/lib/postgresql/data" }],
                    }] },
                },
            },
        });
        let blueprint = Blueprint::of(&serde_json::from_value(set).unwrap(), KNOWN).unwrap().unwrap();
        let mut role = blueprint.role().body;
        role["metadata"] = json!({ "name": role["metadata"]["name"] });
        role
    }

    /// The RBAC tests against an API server use the files in `charts/tests/roles`, so those must match the agents' real Roles.
    #[test]
    fn role_fixtures_match_the_generated_roles() {
        for repoint in ["endpointSlice", "serviceSelector", "podLabel"] {
            let path = format!("{}/../charts/tests/roles/{repoint}.json", env!("CARGO_MANIFEST_DIR"));
            let text = serde_json::to_string_pretty(&role(repoint)).unwrap() + "\n";
            if std::env::var_os("REGENT_UPDATE_ROLES").is_some() {
                std::fs::write(&path, &text).unwrap();
            }
            let fixture = std::fs::read_to_string(&path).unwrap_or_default();
            assert_eq!(fixture, text, "regenerate {path} with REGENT_UPDATE_ROLES=1, and review the diff");
        }
    }
}
