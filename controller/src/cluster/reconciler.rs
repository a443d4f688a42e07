//! Reconciles one StatefulSet: first its objects, then the cleanup.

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
use super::janitor;
use super::objects::{Kind, Seen};
use super::platform::Platform;
use super::preflight::{self, Preflight, is_founded};
use super::queue::{Depth, Key};
use super::secrets::{self, Tokens};
use super::trust::AUTHORITY;
use crate::client::{ApiError, call};
use crate::events::{Events, Note};
use crate::inject::{KNOWN, Repoint};
use crate::metrics::Metrics;
use crate::names;

/// How long objects of a predecessor are waited for before the next look.
const LEAVING: Duration = Duration::from_secs(2);

/// Looks at StatefulSets and does what they ask for.
pub struct Reconciler {
    pub(super) client: Client,
    pub(super) metrics: Arc<Metrics>,
    pub(super) tokens: Tokens,
    pub(super) agent_port: u16,
    events: Events,
    told: Mutex<HashMap<(Key, Depth), Vec<Note>>>,
    pub(super) doubts: GracePeriods,
    platform: Platform,
}

/// A look that failed; it is repeated.
#[derive(Debug, thiserror::Error)]
pub enum LookError {
    /// The API server.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The CA of the peers.
    #[error("cannot create the peer CA: {0}")]
    Authority(String),
}

enum Made {
    Done,
    Refused,
    Wait,
}

// === impl Reconciler ===

impl Reconciler {
    /// A reconciler that acts through `client`. Agents answer at `agent_port` of their pods.
    #[must_use]
    pub fn new(client: Client, events: Events, metrics: Arc<Metrics>, tokens: Tokens, agent_port: u16) -> Self {
        let (told, doubts, platform) = (Mutex::default(), GracePeriods::default(), Platform::default());
        Self { client, metrics, tokens, agent_port, events, told, doubts, platform }
    }

    /// One look. Returns when the next is wanted, if nothing happens before.
    ///
    /// # Errors
    /// When the API server fails or refuses; the look may be repeated at any time.
    pub async fn look(&self, key: &Key, depth: Depth) -> Result<Option<Duration>, LookError> {
        let sets: Api<StatefulSet> = Api::namespaced(self.client.clone(), &key.0);
        let found = call(format!("read StatefulSet {}/{}", key.0, key.1), sets.get_opt(&key.1)).await?;
        let Some(set) = found.filter(|set| set.metadata.deletion_timestamp.is_none()) else {
            self.forget(key);
            return Ok(None);
        };
        let mut notes = Vec::new();
        let again = match Blueprint::of(&set, KNOWN) {
            Ok(Some(blueprint)) => self.follow(&blueprint, depth, &mut notes).await,
            Ok(None) => {
                notes.extend(advice::on_label(&set));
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
        if let Err(LookError::Api(error)) = &again
            && error.code() == Some(403)
        {
            notes.push(Note::warning("Forbidden", "Reconcile", error.to_string()));
        }
        self.tell(key, depth, &set, notes);
        again
    }

    async fn follow(&self, blueprint: &Blueprint, depth: Depth, notes: &mut Vec<Note>) -> Result<Option<Duration>, LookError> {
        if depth == Depth::Objects {
            match self.make(blueprint, notes).await? {
                Made::Done => {}
                Made::Refused => return Ok(None),
                Made::Wait => return Ok(Some(LEAVING)),
            }
        }
        Ok(self.tidy(blueprint, notes).await?)
    }

    /// Makes the objects, or touches nothing if something is in the way.
    async fn make(&self, blueprint: &Blueprint, notes: &mut Vec<Note>) -> Result<Made, LookError> {
        let objects = Objects::new(self.client.clone(), &blueprint.namespace);
        match preflight::survey(&objects, blueprint).await? {
            Preflight::Free(found) => self.write(&objects, blueprint, &found, notes).await.map(|()| Made::Done),
            Preflight::Leaving => Ok(Made::Wait),
            Preflight::Blocked(obstacle) => {
                let text = format!("{obstacle}; nothing was changed, and the pods wait");
                notes.push(Note::warning(obstacle.reason(), "Reconcile", text));
                Ok(Made::Refused)
            }
        }
    }

    async fn write(
        &self,
        objects: &Objects,
        blueprint: &Blueprint,
        found: &[(Kind, DynamicObject)],
        notes: &mut Vec<Note>,
    ) -> Result<(), LookError> {
        let mut authority = None;
        if !is_founded(found) {
            let mut content = secrets::fresh(blueprint, &self.tokens).map_err(|error| LookError::Authority(error.to_string()))?;
            let is_new = objects.create(&blueprint.secret(&content)).await?;
            authority = content.remove(AUTHORITY).filter(|_| is_new);
        } else if objects.is_missing(&blueprint.secret(&BTreeMap::new())).await? {
            self.replace_secret(objects, blueprint, notes).await?;
        }
        self.record(objects, blueprint, found, authority).await?;
        adopt(objects, blueprint, found).await?;
        let blueprint = &blueprint.clone().with_rights_of(&self.pods(blueprint).await?);
        let seen = newest(found);
        let mut orphans = Vec::new();
        for object in blueprint.applied(&seen) {
            if objects.apply(&object).await?.metadata.owner_references.is_none_or(|owners| owners.is_empty()) {
                orphans.push(format!("{} {}", object.kind.as_str(), object.name));
            }
            if object.name == blueprint.cluster.primary() && blueprint.repoint != Repoint::ServiceSelector {
                // Whatever the Service has: a pod with addresses of both families names itself in both.
                for family in ["v4", "v6"] {
                    if objects.create(&blueprint.slice(family, &seen)).await? {
                        tracing::info!(cluster = %blueprint.cluster, family, epoch = seen.epoch, "EndpointSlice created");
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
        notes.extend(unnamed(objects, blueprint).await?);
        notes.extend(self.held(blueprint).await?);
        self.budget(objects, blueprint, notes).await?;
        notes.extend(advice::on(blueprint, blueprint.replicas == 2 && self.wants_witness(blueprint).await?));
        notes.extend(self.platform.note(&self.client).await);
        Ok(())
    }

    /// The founding record lives as long as the volumes do, and what becomes of them may be decided anew at any time. `authority`: the
    /// certificate of a CA that was made this moment, by which agents are known from their first word on.
    async fn record(
        &self,
        objects: &Objects,
        blueprint: &Blueprint,
        found: &[(Kind, DynamicObject)],
        authority: Option<String>,
    ) -> Result<(), ApiError> {
        let mut wanted = blueprint.record();
        let Some((_, record)) = found.iter().find(|(kind, _)| *kind == Kind::ConfigMap) else {
            if let Some(authority) = authority {
                wanted.body["data"] = json!({ AUTHORITY: authority });
            }
            return objects.create(&wanted).await.map(drop);
        };
        let owned = !wanted.body["metadata"]["ownerReferences"].is_null();
        if record.metadata.owner_references.as_ref().is_some_and(|owners| !owners.is_empty()) == owned {
            return Ok(());
        }
        let mut changed = record.clone();
        changed.metadata.owner_references = owned.then(|| vec![blueprint.owner.clone()]);
        objects.give(Kind::ConfigMap, &changed).await
    }

    /// Kubernetes evicts no pod that two budgets cover, so the user's own is left alone.
    async fn budget(&self, objects: &Objects, blueprint: &Blueprint, notes: &mut Vec<Note>) -> Result<(), ApiError> {
        let api: Api<PodDisruptionBudget> = Api::namespaced(self.client.clone(), &blueprint.namespace);
        let all = call(format!("list PodDisruptionBudgets of {}", blueprint.namespace), api.list(&ListParams::default())).await?;
        let covers = |budget: &&PodDisruptionBudget| {
            let selector = budget.spec.as_ref().and_then(|spec| spec.selector.clone()).unwrap_or_default();
            Selector::try_from(selector).is_ok_and(|selector| selector.matches(&blueprint.labels))
        };
        let own = blueprint.cluster.shared();
        let (ours, theirs): (Vec<_>, Vec<_>) = all.items.iter().filter(covers).partition(|budget| budget.name_any() == own);
        match (ours.first(), theirs.first()) {
            (ours, None) => {
                // How many a drain may take now is the janitor's part.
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
                    "PodDisruptionBudgets {own} and {other} cover the same pods, so every drain will fail: disable {other} at \
                     its source",
                    other = other.name_any()
                ),
            )),
        }
        Ok(())
    }

    /// A pod that was made while no webhook ran: it waits for good, since only a new pod is injected.
    async fn held(&self, blueprint: &Blueprint) -> Result<Option<Note>, ApiError> {
        let api: Api<Pod> = Api::namespaced(self.client.clone(), &blueprint.namespace);
        let params = ListParams::default().labels(&format!("{}={}", names::INJECT, names::ENABLED));
        let pods = call(format!("list pods of {}", blueprint.namespace), api.list(&params)).await?;
        let waits = |pod: &&Pod| {
            let gates = pod.spec.as_ref().and_then(|spec| spec.scheduling_gates.as_deref()).unwrap_or_default();
            let ours = pod.owner_references().iter().any(|owner| owner.uid == blueprint.owner.uid);
            ours && pod.metadata.deletion_timestamp.is_none() && gates.iter().any(|gate| gate.name == names::GATE)
        };
        Ok(pods.items.iter().find(waits).map(|pod| {
            let (name, namespace) = (pod.name_any(), &blueprint.namespace);
            let text = format!(
                "pod {name} was created while Regent's webhook was absent, and cannot start: run kubectl -n {namespace} delete \
                 pod {name}, and its replacement is injected"
            );
            Note::warning("NotInjected", "Inject", text)
        }))
    }

    /// Events for what was not said already.
    fn tell(&self, key: &Key, depth: Depth, set: &StatefulSet, notes: Vec<Note>) {
        let Ok(mut told) = self.told.lock() else { return };
        let before = told.entry((key.clone(), depth)).or_default();
        for note in notes.iter().filter(|note| !before.contains(note)) {
            tracing::info!(namespace = key.0, set = key.1, reason = note.reason, text = note.text, "told");
            self.events.tell(reference(set), note.clone());
        }
        *before = notes;
    }

    fn forget(&self, key: &Key) {
        if let Ok(mut told) = self.told.lock() {
            told.retain(|(told, _), _| told != key);
        }
    }
}

impl LookError {
    /// What it was about, one word for metrics.
    #[must_use]
    pub fn object(&self) -> &'static str {
        let Self::Api(ApiError::Kube { what, .. } | ApiError::Timeout(what)) = self else { return "authority" };
        let kinds =
            ["StatefulSet", "Service", "ConfigMap", "Secret", "EndpointSlice", "RoleBinding", "Role", "PodDisruptionBudget"];
        kinds.into_iter().find(|kind| what.split(' ').any(|word| word == *kind)).unwrap_or("other")
    }
}

/// Members know each other by names that the set's own Service gives them: says so if it gives none.
async fn unnamed(objects: &Objects, blueprint: &Blueprint) -> Result<Option<Note>, ApiError> {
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

/// Takes over slices whose StatefulSet was deleted without them: orphans would outlive the next one as well.
async fn adopt(objects: &Objects, blueprint: &Blueprint, found: &[(Kind, DynamicObject)]) -> Result<(), ApiError> {
    let orphan = |object: &DynamicObject| object.metadata.owner_references.as_ref().is_none_or(Vec::is_empty);
    for (kind, slice) in found.iter().filter(|(kind, slice)| *kind == Kind::EndpointSlice && orphan(slice)) {
        let mut owned = slice.clone();
        owned.metadata.owner_references = Some(vec![blueprint.owner.clone()]);
        objects.give(*kind, &owned).await?;
    }
    Ok(())
}

/// The newest epoch that slices and Service tell of.
fn newest(found: &[(Kind, DynamicObject)]) -> Seen {
    let told = found.iter().filter_map(|(kind, object)| {
        let (epoch, holder) = match kind {
            Kind::EndpointSlice => (names::EPOCH, names::HOLDER),
            Kind::Service => (names::LAST_EPOCH, names::LAST_HOLDER),
            _ => return None,
        };
        let holder = object.annotations().get(holder).cloned().unwrap_or_default();
        Some(Seen { epoch: object.annotations().get(epoch)?.clone(), holder })
    });
    told.fold(None, |best, next| janitor::newer(best, Some(next))).unwrap_or_default()
}

fn reference(set: &StatefulSet) -> ObjectReference {
    ObjectReference {
        api_version: Some("apps/v1".to_owned()),
        kind: Some("StatefulSet".to_owned()),
        name: set.metadata.name.clone(),
        namespace: set.metadata.namespace.clone(),
        uid: set.metadata.uid.clone(),
        ..ObjectReference::default()
    }
}
