//! Reconciles one StatefulSet: applies its cluster's objects, then cleans up stale endpoints, role labels and members.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::api::{Api, DynamicObject, ListParams};
use kube::core::{Selector, SelectorExt};
use kube::{Client, ResourceExt};
use serde_json::json;

use super::advice;
use super::api::Objects;
use super::blueprint::Blueprint;
use super::grace_periods::GracePeriods;
use super::inherited::InheritedMetadata;
use super::janitor;
use super::objects::{EpochMark, Kind};
use super::platform::Platform;
use super::preflight::{self, Preflight, is_bootstrapped};
use super::queue::{Depth, Key};
use super::secrets::{self, Tokens};
use super::trust::CA_CERT;
use crate::client::{ApiError, call};
pub use crate::compat::cluster_reconciler::*;
use crate::events::{Events, Note};
use crate::inject::{KNOWN, Repoint};
use crate::metrics::Metrics;
use crate::names;

/// Requeue delay while objects of a previous StatefulSet are being deleted.
const DELETION_WAIT: Duration = Duration::from_secs(2);

/// When the next reconcile is due, and how much it must cover.
pub(super) type Requeue = Option<(Duration, Depth)>;

pub struct Reconciler {
    pub(super) client: Client,
    pub(super) metrics: Arc<Metrics>,
    pub(super) tokens: Tokens,
    pub(super) agent_port: u16,
    events: Events,
    reported_events: Mutex<HashMap<(Key, Depth), Vec<Note>>>,
    pub(super) grace_periods: GracePeriods,
    platform: Platform,
    pub(super) poller: Arc<super::poller::Poller>,
}

/// A failed reconcile. It is retried.
#[derive(Debug, thiserror::Error)]
pub enum ReconcileError {
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error("cannot create the peer CA: {0}")]
    Authority(String),
}

enum ApplyOutcome {
    Done,
    Refused,
    Wait,
}

impl Reconciler {
    /// `agent_port` is the agents' API port in their pods.
    #[must_use]
    pub fn new(client: Client, events: Events, metrics: Arc<Metrics>, tokens: Tokens, agent_port: u16) -> Self {
        let (reported_events, grace_periods, platform) = (Mutex::default(), GracePeriods::default(), Platform::default());
        Self { client, metrics, tokens, agent_port, events, reported_events, grace_periods, platform, poller: Arc::default() }
    }

    /// Reconciles once, and returns the requeue delay. After an error, it is safe to retry at any time.
    pub async fn reconcile(&self, key: &Key, depth: Depth) -> Result<Option<Duration>, ReconcileError> {
        Ok(self.reconcile_once(key, depth).await?.map(|(delay, _)| delay))
    }

    pub(super) async fn reconcile_once(&self, key: &Key, depth: Depth) -> Result<Requeue, ReconcileError> {
        let sets: Api<StatefulSet> = Api::namespaced(self.client.clone(), &key.0);
        let found = call(format!("read StatefulSet {}/{}", key.0, key.1), sets.get_opt(&key.1)).await?;
        let Some(set) = found.filter(|set| set.metadata.deletion_timestamp.is_none()) else {
            self.clear_reported_events(key);
            return Ok(None);
        };
        let mut notes = Vec::new();
        let result = match Blueprint::of(&set, KNOWN) {
            Ok(Some(blueprint)) => self.run(&set, &blueprint, depth, &mut notes).await,
            Ok(None) => {
                notes.extend(advice::label_warning(&set));
                Ok(None)
            }
            Err(refusal) => {
                notes.push(Note::warning(
                    refusal.reason(),
                    "Inject",
                    format!("pods of this StatefulSet will be refused: {refusal}"),
                ));
                Ok(None)
            }
        };
        if let Err(ReconcileError::Api(error)) = &result
            && error.code() == Some(403)
        {
            notes.push(Note::warning("Forbidden", "Reconcile", error.to_string()));
        }
        self.emit_events(key, depth, &set, notes);
        result
    }

    async fn run(
        &self,
        set: &StatefulSet,
        blueprint: &Blueprint,
        depth: Depth,
        notes: &mut Vec<Note>,
    ) -> Result<Requeue, ReconcileError> {
        let inherited = InheritedMetadata::of(&self.client, set).await?;
        let objects = &Objects::new(self.client.clone(), &blueprint.namespace).inheriting(inherited);
        if depth == Depth::Objects {
            match self.apply_objects(objects, blueprint, notes).await? {
                ApplyOutcome::Done => {}
                ApplyOutcome::Refused => return Ok(None),
                ApplyOutcome::Wait => return Ok(Some((DELETION_WAIT, Depth::Objects))),
            }
        }
        Ok(self.clean_up(objects, blueprint, notes).await?.map(|delay| (delay, Depth::Janitor)))
    }

    /// Applies the cluster's objects, unless the preflight check finds a conflict.
    async fn apply_objects(
        &self,
        objects: &Objects,
        blueprint: &Blueprint,
        notes: &mut Vec<Note>,
    ) -> Result<ApplyOutcome, ReconcileError> {
        match preflight::check(objects, blueprint).await? {
            Preflight::NoConflict(found) => self.write_all(objects, blueprint, &found, notes).await.map(|()| ApplyOutcome::Done),
            Preflight::Terminating => Ok(ApplyOutcome::Wait),
            Preflight::Blocked(obstacle) => {
                let text = format!("{obstacle}; nothing was changed, and the pods wait");
                notes.push(Note::warning(obstacle.reason(), "Reconcile", text));
                Ok(ApplyOutcome::Refused)
            }
        }
    }

    async fn write_all(
        &self,
        objects: &Objects,
        blueprint: &Blueprint,
        existing: &[(Kind, DynamicObject)],
        notes: &mut Vec<Note>,
    ) -> Result<(), ReconcileError> {
        let mut ca_cert = None;
        if !is_bootstrapped(existing) {
            let mut content =
                secrets::generate(blueprint, &self.tokens).map_err(|error| ReconcileError::Authority(error.to_string()))?;
            let is_new = objects.create(&blueprint.secret(&content)).await?;
            ca_cert = content.remove(CA_CERT).filter(|_| is_new);
        } else if objects.is_missing(&blueprint.secret(&BTreeMap::new())).await? {
            self.replace_secret(objects, blueprint, notes).await?;
        }
        self.ensure_bootstrap_record(objects, blueprint, existing, ca_cert).await?;
        adopt_slices(objects, blueprint, existing).await?;
        let blueprint = &blueprint.clone().with_rbac_for(&self.pods(blueprint).await?);
        let mark = newest_epoch(existing);
        let mut orphans = Vec::new();
        for object in blueprint.to_apply(&mark) {
            if objects.apply(&object).await?.metadata.owner_references.is_none_or(|owners| owners.is_empty()) {
                orphans.push(format!("{} {}", object.kind.as_str(), object.name));
            }
            if object.name == blueprint.cluster.primary() && blueprint.repoint != Repoint::ServiceSelector {
                // Create both slices, whichever IP families the Service has, because a dual-stack pod publishes itself in both.
                for family in ["v4", "v6"] {
                    if objects.create(&blueprint.slice(family, &mark)).await? {
                        tracing::info!(cluster = %blueprint.cluster, family, epoch = mark.epoch, "EndpointSlice created");
                    }
                }
            }
        }
        if !orphans.is_empty() {
            notes.push(Note::warning(
                "Orphans",
                "Reconcile",
                format!(
                    "setting an owner reference needs the delete permission here, which Regent does not have: after you \
                 permanently delete this StatefulSet, delete {}",
                    orphans.join(", "),
                ),
            ));
        }
        notes.extend(blueprint.warnings.iter().map(|text| Note::warning("Ignored", "Inject", text.clone())));
        notes.extend(dns_warning(objects, blueprint).await?);
        notes.extend(self.gated_pod_warning(blueprint).await?);
        self.ensure_disruption_budget(objects, blueprint, notes).await?;
        notes.extend(advice::warnings(blueprint, blueprint.replicas == 2 && self.wants_witness(blueprint).await?));
        notes.extend(self.platform.warning(&self.client).await);
        Ok(())
    }

    /// Creates the bootstrap record (a ConfigMap) or updates its owner. It must live as long as the volumes, whose retention
    /// policy can change at any time. `ca_cert` is set if the CA was just created, so that agents can be verified from the start.
    async fn ensure_bootstrap_record(
        &self,
        objects: &Objects,
        blueprint: &Blueprint,
        existing: &[(Kind, DynamicObject)],
        ca_cert: Option<String>,
    ) -> Result<(), ApiError> {
        let mut desired = blueprint.record();
        let Some((_, record)) = existing.iter().find(|(kind, _)| *kind == Kind::ConfigMap) else {
            if let Some(ca_cert) = ca_cert {
                desired.body["data"] = json!({ CA_CERT: ca_cert });
            }
            return objects.create(&desired).await.map(drop);
        };
        let owned = !desired.body["metadata"]["ownerReferences"].is_null();
        if record.metadata.owner_references.as_ref().is_some_and(|owners| !owners.is_empty()) == owned {
            return Ok(());
        }
        let mut changed = record.clone();
        changed.metadata.owner_references = owned.then(|| vec![blueprint.owner.clone()]);
        objects.set_owners(Kind::ConfigMap, &changed).await
    }

    /// Applies Regent's PodDisruptionBudget, or only warns if the user has one: Kubernetes evicts no pod that two budgets cover.
    async fn ensure_disruption_budget(
        &self,
        objects: &Objects,
        blueprint: &Blueprint,
        notes: &mut Vec<Note>,
    ) -> Result<(), ApiError> {
        let api: Api<PodDisruptionBudget> = Api::namespaced(self.client.clone(), &blueprint.namespace);
        let all = call(format!("list PodDisruptionBudgets of {}", blueprint.namespace), api.list(&ListParams::default())).await?;
        let covers = |budget: &&PodDisruptionBudget| {
            let selector = budget.spec.as_ref().and_then(|spec| spec.selector.clone()).unwrap_or_default();
            Selector::try_from(selector).is_ok_and(|selector| selector.matches(&blueprint.labels))
        };
        let own_name = blueprint.cluster.shared();
        let (ours, foreign): (Vec<_>, Vec<_>) = all.items.iter().filter(covers).partition(|budget| budget.name_any() == own_name);
        match (ours.first(), foreign.first()) {
            (ours, None) => {
                // Keep the current `maxUnavailable`, which the cleanup phase maintains.
                let evictable = ours.and_then(|budget| budget.spec.as_ref()?.max_unavailable.clone());
                objects.apply(&blueprint.budget(&evictable.unwrap_or(IntOrString::Int(1)))).await?;
            }
            (None, Some(other)) => notes.push(Note::warning(
                "OwnBudget",
                "Reconcile",
                format!(
                    "PodDisruptionBudget {} covers these pods and allows a drain while a member has no copy of the data yet: \
                     disable it at its source, and Regent creates one that prevents this",
                    other.name_any()
                ),
            )),
            (Some(_), Some(other)) => notes.push(Note::warning(
                "TwoBudgets",
                "Reconcile",
                format!(
                    "PodDisruptionBudgets {own_name} and {other} cover the same pods, so every drain will fail: disable {other} at \
                     its source",
                    other = other.name_any()
                ),
            )),
        }
        Ok(())
    }

    /// Warns about a pod that was created while the webhook was absent. Such a pod never starts: only the webhook removes its
    /// scheduling gate, and the webhook changes only new pods.
    async fn gated_pod_warning(&self, blueprint: &Blueprint) -> Result<Option<Note>, ApiError> {
        let api: Api<Pod> = Api::namespaced(self.client.clone(), &blueprint.namespace);
        let params = ListParams::default().labels(&format!("{}={}", names::INJECT, names::ENABLED));
        let pods = call(format!("list pods of {}", blueprint.namespace), api.list(&params)).await?;
        let is_gated = |pod: &&Pod| {
            let gates = pod.spec.as_ref().and_then(|spec| spec.scheduling_gates.as_deref()).unwrap_or_default();
            let is_ours = pod.owner_references().iter().any(|owner| owner.uid == blueprint.owner.uid);
            is_ours && pod.metadata.deletion_timestamp.is_none() && gates.iter().any(|gate| gate.name == names::GATE)
        };
        Ok(pods.items.iter().find(is_gated).map(|pod| {
            let (name, namespace) = (pod.name_any(), &blueprint.namespace);
            let text = format!(
                "pod {name} was created while Regent's webhook was absent, and cannot start: run kubectl -n {namespace} delete \
                 pod {name}, and its replacement is injected"
            );
            Note::warning("NotInjected", "Inject", text)
        }))
    }

    /// Emits an Event for each note that the previous reconcile did not report.
    fn emit_events(&self, key: &Key, depth: Depth, set: &StatefulSet, notes: Vec<Note>) {
        let Ok(mut reported) = self.reported_events.lock() else { return };
        let before = reported.entry((key.clone(), depth)).or_default();
        for note in notes.iter().filter(|note| !before.contains(note)) {
            tracing::info!(namespace = key.0, set = key.1, reason = note.reason, text = note.text, "Event emitted");
            self.events.record(object_reference(set), note.clone());
        }
        *before = notes;
    }

    fn clear_reported_events(&self, key: &Key) {
        if let Ok(mut reported) = self.reported_events.lock() {
            reported.retain(|(other, _), _| other != key);
        }
    }
}

impl ReconcileError {
    /// The kind of the affected object, as a metric label.
    #[must_use]
    pub fn object(&self) -> &'static str {
        let Self::Api(ApiError::Kube { what, .. } | ApiError::Timeout(what)) = self else { return "authority" };
        let kinds =
            ["StatefulSet", "Service", "ConfigMap", "Secret", "EndpointSlice", "RoleBinding", "Role", "PodDisruptionBudget"];
        kinds.into_iter().find(|kind| what.split(' ').any(|word| word == *kind)).unwrap_or("other")
    }
}

/// Warns if the StatefulSet's own Service does not give the members the DNS names that they need.
async fn dns_warning(objects: &Objects, blueprint: &Blueprint) -> Result<Option<Note>, ApiError> {
    let Some(name) = &blueprint.service else { return Ok(None) };
    let (fault, remedy) = match objects.get(Kind::Service, name).await? {
        None => ("does not exist", "create it"),
        Some(service) if service.data["spec"]["clusterIP"] != "None" => ("is not headless", "delete and recreate it"),
        Some(service) if service.data["spec"]["publishNotReadyAddresses"] != true => {
            let text = format!(
                "Service {name} (serviceName of this StatefulSet) publishes only ready pods, so the next primary cannot find \
                 one that is switching over: set publishNotReadyAddresses: true"
            );
            return Ok(Some(Note::warning("NamesTooFew", "Reconcile", text)));
        }
        Some(_) => return Ok(None),
    };
    Ok(Some(Note::warning(
        "NoPodNames",
        "Reconcile",
        format!(
            "Service {name} (serviceName of this StatefulSet) {fault}, so the members' names do not resolve and no replica \
             will join: {remedy} with clusterIP: None and a selector for these pods; clients are served by {}",
            blueprint.cluster.primary(),
        ),
    )))
}

/// Makes this StatefulSet the owner of the EndpointSlices that an earlier one left behind, so that they are deleted with it.
async fn adopt_slices(objects: &Objects, blueprint: &Blueprint, existing: &[(Kind, DynamicObject)]) -> Result<(), ApiError> {
    let is_orphan = |object: &DynamicObject| object.metadata.owner_references.as_ref().is_none_or(Vec::is_empty);
    for (kind, slice) in existing.iter().filter(|(kind, slice)| *kind == Kind::EndpointSlice && is_orphan(slice)) {
        let mut owned = slice.clone();
        owned.metadata.owner_references = Some(vec![blueprint.owner.clone()]);
        objects.set_owners(*kind, &owned).await?;
    }
    Ok(())
}

/// The newest epoch annotated on the slices and the Service.
fn newest_epoch(existing: &[(Kind, DynamicObject)]) -> EpochMark {
    let marks = existing.iter().filter_map(|(kind, object)| {
        let (epoch, holder) = match kind {
            Kind::EndpointSlice => (names::EPOCH, names::HOLDER),
            Kind::Service => (names::LAST_EPOCH, names::LAST_HOLDER),
            _ => return None,
        };
        let holder = object.annotations().get(holder).cloned().unwrap_or_default();
        Some(EpochMark { epoch: object.annotations().get(epoch)?.clone(), holder })
    });
    marks.fold(None, |best, next| janitor::newer(best, Some(next))).unwrap_or_default()
}

fn object_reference(set: &StatefulSet) -> ObjectReference {
    ObjectReference {
        api_version: Some("apps/v1".to_owned()),
        kind: Some("StatefulSet".to_owned()),
        name: set.metadata.name.clone(),
        namespace: set.metadata.namespace.clone(),
        uid: set.metadata.uid.clone(),
        ..ObjectReference::default()
    }
}
