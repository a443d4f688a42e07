//! Applies `allowedClients` and the Service templates.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ManagedFieldsEntry, OwnerReference};
use kube::ResourceExt as _;
use kube::api::DynamicObject;
use serde_json::{Value, json};

use super::spec::ServiceTemplate;
use super::status::PlatformStatus;
use super::{Platform, pod};
use crate::cluster::api::Objects;
use crate::cluster::inherited::InheritedMetadata;
use crate::cluster::objects::{Kind, Object};
use crate::database::problem::Problem;
use crate::database::{proxy, template};
use crate::names;

/// A separate field manager, so that a template and the rest of its Service do not overwrite each other.
const TEMPLATE_MANAGER: &str = "regent-service-templates";

fn ports(numbers: &[u16]) -> Value {
    numbers.iter().map(|port| json!({ "protocol": "TCP", "port": port })).collect()
}

/// The part of a Service that `template` describes.
fn template_fields(template: &ServiceTemplate) -> Result<Value, Problem> {
    let mut spec = template.clone();
    let annotations = std::mem::take(&mut spec.annotations);
    match annotations.keys().find(|key| key.starts_with("regent.dev/")) {
        Some(key) => Err(Problem::invalid(format!("the annotation {key} is reserved: remove it"))),
        None => Ok(json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "annotations": annotations }, "spec": spec })),
    }
}

impl Platform<'_> {
    /// NetworkPolicies add up, so the members' and the proxies' own policies stay as they are.
    pub(super) async fn allow_clients(&self, status: &mut PlatformStatus) -> Result<(), Problem> {
        let (cluster, engine, from) = (self.cluster.as_str(), self.database.spec.engine, &self.spec.allowed_clients);
        // A rule with an empty `from` would admit everyone.
        let rule = |from: &[Value], numbers: &[u16]| (!from.is_empty()).then(|| json!({ "from": from, "ports": ports(numbers) }));
        let clients = rule(from, &[engine.port(), names::ROUTER_PORT, names::READ_ROUTER_PORT]);
        let scrapers =
            self.spec.metrics.as_ref().and_then(|metrics| rule(&metrics.allowed_scrapers, &[pod::exporter_port(engine)]));
        let policy = |pods: Value, rules: Vec<&Value>| {
            (!rules.is_empty()).then(|| json!({ "podSelector": pods, "policyTypes": ["Ingress"], "ingress": rules }))
        };
        let members = policy(template::selector(cluster), clients.iter().chain(&scrapers).collect());
        let proxies = policy(json!({ "matchLabels": { proxy::LABEL: cluster } }), clients.iter().collect());
        let is_wanted = members.is_some();
        if is_wanted || status.clients_policy {
            status.clients_policy = true;
            for (suffix, spec) in [("clients", members), ("proxy-clients", self.database.spec.proxy.as_ref().and(proxies))] {
                let applied = self.ensure(Kind::NetworkPolicy, &format!("{cluster}-{suffix}"), spec).await;
                applied.map_err(|problem| problem.about("allowedClients"))?;
            }
            status.clients_policy = is_wanted;
        }
        Ok(())
    }

    pub(super) fn member_service(&self, ordinal: impl std::fmt::Display) -> String {
        format!("{}-member-{ordinal}", self.cluster)
    }

    /// By the name of their Service.
    fn templates(&self) -> BTreeMap<String, &ServiceTemplate> {
        let Some(services) = &self.spec.services else { return BTreeMap::new() };
        let members = (0..self.database.spec.members).map(|ordinal| (self.member_service(ordinal), services.members.as_ref()));
        let others = [
            (self.cluster.primary(), services.primary.as_ref()),
            (self.cluster.replicas(), services.replicas.as_ref()),
            (proxy::name(self.database), self.database.spec.proxy.as_ref().and(services.proxy.as_ref())),
        ];
        members.chain(others).filter_map(|(name, template)| Some((name, template?))).collect()
    }

    /// Creates the missing Services with their templates, before anything else can create them without. A cloud's webhook may
    /// choose the kind of load balancer only at that time.
    pub(super) async fn create_services(&self, inherited: &InheritedMetadata) -> Result<(), Problem> {
        for (name, template) in self.templates() {
            if self.objects.get(Kind::Service, &name).await?.is_none() {
                let mut service = self.plain_service(&name);
                let fields = template_fields(template)?;
                service.body["metadata"]["annotations"] = fields["metadata"]["annotations"].clone();
                for (field, value) in fields["spec"].as_object().into_iter().flatten() {
                    service.body["spec"][field] = value.clone();
                }
                self.template_objects().inheriting(inherited.clone()).apply(&service).await?;
            }
        }
        Ok(())
    }

    /// What the Service's own controller would create, or enough of it for that controller to complete it.
    fn plain_service(&self, name: &str) -> Object {
        if let Some(ordinal) = name.strip_prefix(&self.member_service("")) {
            return self.object(Kind::Service, name, json!({ "spec": self.member_service_spec(ordinal) }));
        } else if name == proxy::name(self.database) {
            return proxy::service(self.database);
        }
        let ports = json!([{ "name": "db", "port": self.database.spec.engine.port(), "protocol": "TCP" }]);
        let mut service =
            self.object(Kind::Service, name, json!({ "spec": { "ipFamilyPolicy": "PreferDualStack", "ports": ports } }));
        service.body["metadata"]["labels"] = json!({ names::MANAGED_BY: names::REGENT, names::CLUSTER: self.cluster.as_str() });
        // The StatefulSet becomes its controlling owner, if it is ever created.
        let mut owner = template::owner(self.database);
        owner["controller"] = json!(false);
        service.body["metadata"]["ownerReferences"] = json!([owner]);
        service
    }

    fn template_objects(&self) -> Objects {
        Objects::with_manager(TEMPLATE_MANAGER, self.client.clone(), &self.database.namespace().unwrap_or_default())
    }

    pub(super) async fn apply_services(&self, status: &mut PlatformStatus) -> Result<(), Problem> {
        let mut templates: BTreeMap<String, Option<&ServiceTemplate>> =
            status.services.keys().map(|name| (name.clone(), None)).collect();
        templates.extend(self.templates().into_iter().map(|(name, template)| (name, Some(template))));
        let mut result = Ok(());
        for (name, template) in templates {
            status.services.entry(name.clone()).or_default();
            match self.apply_service(&name, template).await {
                Ok(_) if template.is_none() => drop(status.services.remove(&name)),
                Ok(address) => drop(status.services.insert(name, address)),
                Err(problem) => result = Err(problem.about("services")),
            }
        }
        result
    }

    /// Returns the load balancer's address. Without a template, the Service gets its defaults back.
    async fn apply_service(&self, name: &str, template: Option<&ServiceTemplate>) -> Result<String, Problem> {
        if let Some(ordinal) = name.strip_prefix(&self.member_service("")) {
            self.ensure(Kind::Service, name, template.map(|_| self.member_service_spec(ordinal))).await?;
        }
        let has_label =
            |labels: &BTreeMap<String, String>, key: &str, value: &str| labels.get(key).is_some_and(|found| found == value);
        let found = self.objects.get(Kind::Service, name).await?.filter(|found| {
            let labels = found.labels();
            self.observer.is_ours(&found.metadata)
                || (has_label(labels, names::MANAGED_BY, names::REGENT)
                    && has_label(labels, names::CLUSTER, self.cluster.as_str()))
        });
        // Until its own controller has completed a new Service, that would lose the fields that `create_services` has set.
        let has_own_manager = |found: &DynamicObject| {
            let applies = |entry: &&ManagedFieldsEntry| entry.operation.as_deref() == Some("Apply");
            found.managed_fields().iter().filter(applies).any(|entry| entry.manager.as_deref() != Some(TEMPLATE_MANAGER))
        };
        let Some(found) = found.filter(has_own_manager) else {
            return template.map_or(Ok(String::new()), |_| Err(Problem::new("Changing", format!("waiting for Service {name}"))));
        };
        let mut body = template_fields(&template.cloned().unwrap_or_default())?;
        // With the UID, the request cannot create a Service that was deleted meanwhile.
        (body["metadata"]["name"], body["metadata"]["uid"]) = (json!(name), json!(found.uid()));
        let is_database = |owner: &&OwnerReference| Some(&owner.uid) == self.database.metadata.uid.as_ref();
        body["metadata"]["ownerReferences"] = json!(Vec::from_iter(found.owner_references().iter().filter(is_database)));
        let applied = self.template_objects().apply(&Object { kind: Kind::Service, name: name.to_owned(), body }).await?;
        let ingress = &applied.data["status"]["loadBalancer"]["ingress"][0];
        Ok(ingress["ip"].as_str().or_else(|| ingress["hostname"].as_str()).unwrap_or_default().to_owned())
    }

    fn member_service_spec(&self, ordinal: &str) -> Value {
        let pod = format!("{}-{ordinal}", self.cluster);
        json!({
            "selector": { names::CLUSTER: self.cluster.as_str(), "statefulset.kubernetes.io/pod-name": pod },
            "publishNotReadyAddresses": true,
            "ports": [
                { "name": "db", "port": self.database.spec.engine.port(), "protocol": "TCP" },
                { "name": "regent-api", "port": names::API_PORT, "protocol": "TCP" },
            ],
        })
    }
}
