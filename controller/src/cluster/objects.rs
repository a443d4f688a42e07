//! The JSON of a cluster's objects, both those that are reapplied and those that are created once.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::api::DynamicObject;
use serde_json::{Value, json};

use super::blueprint::Blueprint;
use crate::inject::Repoint;
use crate::names;

/// A kind of object that the controller makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// `v1`
    Service,
    /// `v1`
    ConfigMap,
    /// `v1`
    Secret,
    /// `discovery.k8s.io/v1`
    EndpointSlice,
    /// `rbac.authorization.k8s.io/v1`
    Role,
    /// `rbac.authorization.k8s.io/v1`
    RoleBinding,
    /// `policy/v1`
    PodDisruptionBudget,
    /// `v1`
    ServiceAccount,
    /// `networking.k8s.io/v1`
    NetworkPolicy,
    /// `apps/v1`
    StatefulSet,
    /// `regent.dev/v1alpha1`
    Backup,
    /// `v1`
    PersistentVolumeClaim,
    /// `batch/v1`
    Job,
    /// `batch/v1`
    CronJob,
    /// `snapshot.storage.k8s.io/v1`
    VolumeSnapshot,
    /// The same, and of no namespace.
    VolumeSnapshotContent,
    /// `apps/v1`
    Deployment,
}

/// One object.
#[derive(Clone, Debug, PartialEq)]
pub struct Object {
    /// Its kind.
    pub kind: Kind,
    /// Its name.
    pub name: String,
    /// All of it.
    pub body: Value,
}

/// The newest epoch that the controller has seen, and who holds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    /// As the annotation says it.
    pub epoch: String,
    /// As the annotation says it.
    pub holder: String,
}

/// Whether a member has claimed this founding record: the cluster was founded.
#[must_use]
pub fn is_claimed(record: &DynamicObject) -> bool {
    record.data["data"][names::FOUNDED].as_str().is_some_and(|nonce| !nonce.is_empty())
}

// === impl Kind ===

impl Kind {
    /// Group and version, as an object names them.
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

    /// The kind, as an object names it.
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

// === impl Object ===

impl Object {
    /// The same, and it goes with nobody: where only who may delete an object may give it owners.
    #[must_use]
    pub fn orphan(&self) -> Self {
        let mut orphan = self.clone();
        orphan.body["metadata"].as_object_mut().into_iter().for_each(|metadata| drop(metadata.remove("ownerReferences")));
        orphan
    }
}

// === impl Seen ===

impl Default for Seen {
    fn default() -> Self {
        Self { epoch: "0".to_owned(), holder: String::new() }
    }
}

// === impl Blueprint ===

impl Blueprint {
    /// What is applied on every round. `seen` is written down on the primary Service.
    #[must_use]
    pub fn applied(&self, seen: &Seen) -> Vec<Object> {
        vec![self.primary(seen), self.replicas_service(), self.routers(), self.peers(), self.role(), self.binding()]
    }

    /// The budget: a drain takes so many members at a time.
    #[must_use]
    pub fn budget(&self, evictable: &IntOrString) -> Object {
        let spec = json!({
            "maxUnavailable": evictable,
            "unhealthyPodEvictionPolicy": "AlwaysAllow",
            "selector": { "matchLabels": { names::CLUSTER: self.cluster.as_str() } },
        });
        self.object(Kind::PodDisruptionBudget, self.cluster.shared(), true, json!({ "spec": spec }))
    }

    /// The founding record, empty: the first member claims it.
    #[must_use]
    pub fn record(&self) -> Object {
        self.object(Kind::ConfigMap, self.cluster.shared(), !self.keeps_volumes, json!({}))
    }

    /// Passwords, token and CA of the peers. Nobody owns it: volumes that are kept after all would be locked without it.
    #[must_use]
    pub fn secret(&self, content: &BTreeMap<&'static str, String>) -> Object {
        self.object(Kind::Secret, self.cluster.shared(), false, json!({ "type": "Opaque", "stringData": content }))
    }

    /// The primary's slice for an address family, without an endpoint, at the epoch that was seen.
    #[must_use]
    pub fn slice(&self, family: &str, seen: &Seen) -> Object {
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
        metadata["annotations"] = json!({ names::EPOCH: seen.epoch, names::HOLDER: seen.holder });
        object
    }

    /// Kind and name of everything that this cluster has, to be looked at before anything is touched. The Secret is not among
    /// them: it is never read.
    #[must_use]
    pub fn places(&self) -> Vec<(Kind, String)> {
        let mut places: Vec<(Kind, String)> =
            self.applied(&Seen::default()).into_iter().map(|object| (object.kind, object.name)).collect();
        places.push((Kind::ConfigMap, self.cluster.shared()));
        places.push((Kind::PodDisruptionBudget, self.cluster.shared()));
        places.extend(["v4", "v6"].map(|family| (Kind::EndpointSlice, self.cluster.slice(family))));
        places
    }

    fn primary(&self, seen: &Seen) -> Object {
        // Its selector changes with the way in which clients are led: see `way`.
        let spec = json!({
            "type": "ClusterIP",
            "ipFamilyPolicy": "PreferDualStack",
            "ports": [{ "name": "db", "port": self.port, "targetPort": self.port, "protocol": "TCP" }],
        });
        let mut object = self.object(Kind::Service, self.cluster.primary(), true, json!({ "spec": spec }));
        object.body["metadata"]["annotations"] = json!({ names::LAST_EPOCH: seen.epoch, names::LAST_HOLDER: seen.holder });
        object
    }

    fn replicas_service(&self) -> Object {
        let selector = json!({ names::CLUSTER: self.cluster.as_str(), names::ROLE: "replica" });
        let ports = json!([{ "name": "db", "port": self.port, "targetPort": self.port, "protocol": "TCP" }]);
        let spec = json!({ "type": "ClusterIP", "ipFamilyPolicy": "PreferDualStack", "selector": selector, "ports": ports });
        self.object(Kind::Service, self.cluster.replicas(), true, json!({ "spec": spec }))
    }

    fn routers(&self) -> Object {
        let selector = json!({ names::CLUSTER: self.cluster.as_str() });
        let ports = json!([{ "name": "db", "port": self.port, "targetPort": names::ROUTER_PORT, "protocol": "TCP" }]);
        let spec = json!({ "type": "ClusterIP", "ipFamilyPolicy": "PreferDualStack", "selector": selector, "ports": ports });
        self.object(Kind::Service, self.cluster.routers(), true, json!({ "spec": spec }))
    }

    /// Members find one another before they are ready.
    fn peers(&self) -> Object {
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

    /// What the agents may do, and no more.
    fn role(&self) -> Object {
        let mut rules = vec![
            json!({ "apiGroups": ["events.k8s.io"], "resources": ["events"], "verbs": ["create", "patch"] }),
            json!({ "apiGroups": [""], "resources": ["configmaps"], "resourceNames": [self.cluster.shared()], "verbs": ["get", "update"] }),
        ];
        // A pod that is ended asks whether its StatefulSet has a place for it still: if not, its member leaves the cluster.
        rules.push(
            json!({ "apiGroups": ["apps"], "resources": ["statefulsets"], "resourceNames": [self.owner.name], "verbs": ["get"] }),
        );
        if self.needs.ways.contains(&Repoint::ServiceSelector) {
            let services = json!([self.cluster.primary()]);
            rules.push(
                json!({ "apiGroups": [""], "resources": ["services"], "resourceNames": services, "verbs": ["get", "update"] }),
            );
        }
        if self.needs.ways.iter().any(|way| *way != Repoint::ServiceSelector) {
            let slices = json!([self.cluster.slice("v4"), self.cluster.slice("v6")]);
            let group = json!(["discovery.k8s.io"]);
            rules.push(json!({ "apiGroups": group, "resources": ["endpointslices"], "resourceNames": slices, "verbs": ["get", "update"] }));
            // OpenShift asks for this where a slice names an address of its own choice.
            rules.push(json!({ "apiGroups": group, "resources": ["endpointslices/restricted"], "verbs": ["create"] }));
        }
        if self.needs.ways.contains(&Repoint::PodLabel) {
            rules.push(json!({ "apiGroups": [""], "resources": ["pods"], "verbs": ["patch"] }));
        }
        self.object(Kind::Role, self.cluster.agent_role(), true, json!({ "rules": rules }))
    }

    fn binding(&self) -> Object {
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

    /// The Role of cluster `c` in this way of leading clients, without what only a cluster has.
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

    /// The tests of rights on an API server use these files, so that they try what agents really get.
    #[test]
    fn the_roles_that_are_tested_are_those_that_agents_get() {
        for repoint in ["endpointSlice", "serviceSelector", "podLabel"] {
            let path = format!("{}/../charts/tests/roles/{repoint}.json", env!("CARGO_MANIFEST_DIR"));
            let text = serde_json::to_string_pretty(&role(repoint)).unwrap() + "\n";
            if std::env::var_os("REGENT_UPDATE_ROLES").is_some() {
                std::fs::write(&path, &text).unwrap();
            }
            let tested = std::fs::read_to_string(&path).unwrap_or_default();
            assert_eq!(tested, text, "write {path} anew by REGENT_UPDATE_ROLES=1, and look at the difference");
        }
    }
}
