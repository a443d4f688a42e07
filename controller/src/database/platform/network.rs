//! Applies `allowedClients` and the Service templates.

use std::collections::BTreeMap;

use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::spec::ServiceTemplate;
use super::status::PlatformStatus;
use super::{Platform, pod};
use crate::cluster::api::Objects;
use crate::cluster::objects::{Kind, Object};
use crate::database::problem::Problem;
use crate::database::{proxy, template};
use crate::names;

/// A separate field manager, so that a template and the rest of its Service do not overwrite each other.
const TEMPLATE_MANAGER: &str = "regent-service-templates";

fn ports(numbers: &[u16]) -> Value {
    numbers.iter().map(|port| json!({ "protocol": "TCP", "port": port })).collect()
}

impl Platform<'_> {
    /// NetworkPolicies add up, so the members' and the proxies' own policies stay as they are.
    pub(super) async fn allow_clients(&self, status: &mut PlatformStatus) -> Result<(), Problem> {
        let (cluster, engine, from) = (self.cluster.as_str(), self.database.spec.engine, &self.spec.allowed_clients);
        let clients = json!({ "from": from, "ports": ports(&[engine.port(), names::ROUTER_PORT, names::READ_ROUTER_PORT]) });
        // A rule with an empty `from` would admit everyone.
        let clients = (!from.is_empty()).then_some(clients);
        let scrapers = self.spec.metrics.as_ref().map(|_| json!({ "ports": ports(&[pod::exporter_port(engine)]) }));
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

    pub(super) async fn apply_services(&self, status: &mut PlatformStatus) -> Result<(), Problem> {
        let services = self.spec.services.clone().unwrap_or_default();
        let mut templates: BTreeMap<String, Option<&ServiceTemplate>> =
            status.services.keys().map(|name| (name.clone(), None)).collect();
        let members = (0..self.database.spec.members).map(|ordinal| (self.member_service(ordinal), services.members.as_ref()));
        let others = [
            (self.cluster.primary(), services.primary.as_ref()),
            (self.cluster.replicas(), services.replicas.as_ref()),
            (proxy::name(self.database), self.database.spec.proxy.as_ref().and(services.proxy.as_ref())),
        ];
        templates.extend(members.chain(others).filter(|(_, template)| template.is_some()));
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
        let Some(found) = found else {
            return template.map_or(Ok(String::new()), |_| Err(Problem::new("Changing", format!("waiting for Service {name}"))));
        };
        let mut spec = template.cloned().unwrap_or_default();
        let annotations = std::mem::take(&mut spec.annotations);
        if let Some(key) = annotations.keys().find(|key| key.starts_with("regent.dev/")) {
            return Err(Problem::invalid(format!("the annotation {key} is reserved: remove it")));
        }
        // With the UID, the request cannot create a Service that was deleted meanwhile.
        let metadata = json!({ "name": name, "uid": found.uid(), "annotations": annotations });
        let body = json!({ "apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec });
        let objects = Objects::with_manager(TEMPLATE_MANAGER, self.client.clone(), &found.namespace().unwrap_or_default());
        let applied = objects.apply(&Object { kind: Kind::Service, name: name.to_owned(), body }).await?;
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
