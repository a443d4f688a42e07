//! The cleanup phase of a reconcile: stale endpoints, role labels, and members whose pods are permanently gone.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;
use kube::api::{Api, ListParams, Patch, PatchParams, PostParams};
use serde_json::json;

use super::agents;
use super::api::Objects;
use super::blueprint::Blueprint;
use super::janitor::{Stale, emptied, epoch_of_slice, newer, stale_reason, target};
use super::members::{Removal, Role, View};
use super::objects::{EpochMark, Kind};
use super::ownership::{Ownership, ownership};
use super::reconciler::Reconciler;
use super::routing;
use super::trust::Trust;
use super::unjoined;
use crate::client::{ApiError, call};
use crate::events::Note;
use crate::names;

/// The requeue delay when nothing is pending.
const IDLE_REQUEUE: Duration = Duration::from_secs(15);
/// The requeue delay while a member must be removed, a pod's role is uncertain, or a deleted pod still runs the primary.
const FAST_REQUEUE: Duration = Duration::from_secs(2);
/// `FAST_REQUEUE` applies while a pod younger than this has no role. Such a pod will probably start to replicate soon, and
/// Kubernetes has no event for that.
const NEW_POD_AGE: SignedDuration = SignedDuration::from_mins(2);
const CONFLICT_REQUEUE: Duration = Duration::from_millis(300);
/// How many agents are asked for the cluster view before the reconcile continues without one.
const MAX_POLLED_AGENTS: usize = 3;

/// The outcome of checking the endpoint in the primary's EndpointSlice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SliceOutcome {
    Unchanged,
    Emptied,
    /// The pod object is gone, but its server is still the primary.
    StillServing,
}

impl Reconciler {
    pub(super) async fn clean_up(
        &self,
        objects: &Objects,
        blueprint: &Blueprint,
        notes: &mut Vec<Note>,
    ) -> Result<Option<Duration>, ApiError> {
        let slices = self.slices(blueprint).await?;
        let slice_epoch = slices.iter().map(epoch_of_slice).fold(None, newer);
        let service = self.primary_service(blueprint).await?;
        let selector_pod = service.as_ref().and_then(|service| routing::selected_pod(service, slice_epoch.as_ref()));
        let trust = self.load_trust(blueprint).await?;
        let (mut slice_pod, mut still_serving) = (None, false);
        for slice in &slices {
            match self.clean_slice(blueprint, slice, selector_pod.is_some(), &trust, notes).await {
                Ok(SliceOutcome::Emptied) => {}
                Ok(outcome) => {
                    still_serving |= outcome == SliceOutcome::StillServing;
                    slice_pod = slice_pod.or_else(|| target(slice));
                }
                Err(error) if error.is_conflict() => return Ok(Some(CONFLICT_REQUEUE)),
                Err(error) => return Err(error),
            }
        }
        if let Some(service) = &service {
            match self.set_selector(blueprint, service, slice_epoch.as_ref()).await {
                Err(error) if error.is_conflict() => return Ok(Some(CONFLICT_REQUEUE)),
                result => result?,
            }
            record_epoch(objects, blueprint, service, newer(slice_epoch, routing::service_epoch(service))).await?;
        }
        let pods = self.pods(blueprint).await?;
        let addresses = pods.iter().filter_map(|pod| Some((pod.name_any(), pod_ip(pod)?))).collect();
        self.poller.follow(
            (blueprint.namespace.clone(), blueprint.owner.name.clone()),
            addresses,
            self.agent_port,
            trust.clone(),
            false,
        );
        let view = self.fetch_view(&pods, &trust, selector_pod.or_else(|| slice_pod.map(|(name, _)| name))).await;
        // A selector has no UID and may match a recreated pod, so confirm with the agents that the pod is the primary.
        let is_primary = |name: &str| view.as_ref().is_none_or(|view| view.is_primary(name));
        let uid = |name: &str| pods.iter().find(|pod| pod.name_any() == name)?.metadata.uid.as_deref();
        let primary = selector_pod.map_or_else(|| slice_pod.map(|(_, uid)| uid), |name| uid(name).filter(|_| is_primary(name)));
        let roles_pending = self.label_roles(&pods, view.as_ref(), primary).await?;
        let has_leader = view.as_ref().is_some_and(|view| view.leader.is_some());
        if has_leader {
            self.grace_periods.reset(&blueprint.owner.uid);
        }
        if has_leader || self.grace_periods.has_expired(&blueprint.owner.uid, Instant::now()) {
            notes.extend(unjoined::warning(&pods, view.as_ref(), Timestamp::now()));
        }
        let is_shrinking = match &view {
            Some(view) => {
                update_disruption_budget(objects, blueprint, view).await?;
                let removal = self.next_removal(blueprint, view).await?;
                self.remove_member(blueprint, (view, removal), &pods, &trust, notes).await
            }
            None => false,
        };
        Ok(Some(if is_shrinking || roles_pending || still_serving { FAST_REQUEUE } else { IDLE_REQUEUE }))
    }

    /// Loads the cluster's CA from its ConfigMap.
    async fn load_trust(&self, blueprint: &Blueprint) -> Result<Trust, ApiError> {
        let api: Api<ConfigMap> = Api::namespaced(self.client.clone(), &blueprint.namespace);
        let name = blueprint.cluster.shared();
        let record = call(format!("read ConfigMap {name}"), api.get_opt(&name)).await?;
        Ok(Trust::of(record.as_ref()))
    }

    async fn primary_service(&self, blueprint: &Blueprint) -> Result<Option<Service>, ApiError> {
        let api: Api<Service> = Api::namespaced(self.client.clone(), &blueprint.namespace);
        let name = blueprint.cluster.primary();
        let service = call(format!("read Service {name}"), api.get_opt(&name)).await?;
        Ok(service.filter(|service| ownership(&service.metadata, blueprint) == Ownership::Ours))
    }

    /// Updates the primary Service's selector. The write checks the resourceVersion, so an agent's concurrent write wins.
    async fn set_selector(
        &self,
        blueprint: &Blueprint,
        service: &Service,
        slice_epoch: Option<&EpochMark>,
    ) -> Result<(), ApiError> {
        let Some(desired) = routing::selector(blueprint.repoint, &blueprint.cluster, service, slice_epoch) else { return Ok(()) };
        let current = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
        let removals = current.into_iter().flat_map(|current| current.keys()).map(|name| (name.clone(), None));
        let selector: BTreeMap<String, Option<String>> =
            removals.chain(desired.into_iter().map(|(name, value)| (name, Some(value)))).collect();
        let metadata = json!({ "resourceVersion": service.metadata.resource_version });
        let patch = json!({ "metadata": metadata, "spec": { "selector": selector } });
        let api: Api<Service> = Api::namespaced(self.client.clone(), &blueprint.namespace);
        let (name, params) =
            (service.name_any(), PatchParams { field_manager: Some(names::FIELD_MANAGER.to_owned()), ..PatchParams::default() });
        call(format!("write the selector of Service {name}"), api.patch(&name, &params, &Patch::Merge(patch))).await?;
        tracing::info!(cluster = %blueprint.cluster, ?selector, "selector of the primary Service written");
        Ok(())
    }

    async fn slices(&self, blueprint: &Blueprint) -> Result<Vec<EndpointSlice>, ApiError> {
        let api: Api<EndpointSlice> = Api::namespaced(self.client.clone(), &blueprint.namespace);
        let mut slices = Vec::new();
        for family in ["v4", "v6"] {
            let name = blueprint.cluster.slice(family);
            slices.extend(call(format!("read EndpointSlice {name}"), api.get_opt(&name)).await?);
        }
        slices.retain(|slice| ownership(&slice.metadata, blueprint) == Ownership::Ours);
        Ok(slices)
    }

    /// Empties the slice if its pod is gone, or if the Service's selector has `superseded` it. The slice was read before the pod
    /// and the write checks its resourceVersion, so an agent's concurrent write wins.
    async fn clean_slice(
        &self,
        blueprint: &Blueprint,
        slice: &EndpointSlice,
        superseded: bool,
        trust: &Trust,
        notes: &mut Vec<Note>,
    ) -> Result<SliceOutcome, ApiError> {
        let Some((name, _)) = target(slice) else { return Ok(SliceOutcome::Unchanged) };
        let pods: Api<Pod> = Api::namespaced(self.client.clone(), &blueprint.namespace);
        let pod = call(format!("read Pod {name}"), pods.get_opt(name)).await?;
        let superseded = superseded.then_some(Stale::Overtaken);
        let Some(reason) = superseded.or_else(|| stale_reason(slice, pod.as_ref())) else { return Ok(SliceOutcome::Unchanged) };
        if matches!(reason, Stale::Gone | Stale::Replaced) && self.endpoint_is_still_primary(slice, trust, name).await {
            tracing::info!(cluster = %blueprint.cluster, pod = name, why = reason.as_str(), "endpoint kept: its server is still the primary");
            return Ok(SliceOutcome::StillServing);
        }
        let api: Api<EndpointSlice> = Api::namespaced(self.client.clone(), &blueprint.namespace);
        let params = PostParams { field_manager: Some(names::FIELD_MANAGER.to_owned()), ..PostParams::default() };
        let action = format!("empty EndpointSlice {}", slice.name_any());
        call(action, api.replace(&slice.name_any(), &params, &emptied(slice))).await?;
        self.metrics.janitor.with_label_values(&[reason.as_str()]).inc();
        tracing::info!(cluster = %blueprint.cluster, pod = name, why = reason.as_str(), "endpoint of the primary removed");
        if reason == Stale::Overtaken {
            return Ok(SliceOutcome::Emptied);
        }
        let text = format!(
            "the primary Service pointed to pod {name}, which is {}: endpoint removed until a primary publishes itself",
            reason.as_str()
        );
        notes.push(Note::warning("EndpointRemoved", "Tidy", text));
        Ok(SliceOutcome::Emptied)
    }

    /// Asks the endpoint's agent whether it is still primary. A pod may keep running after it or its Node is force-deleted. Its
    /// endpoint must then stay, because its agent could no longer write it back into an emptied slice.
    async fn endpoint_is_still_primary(&self, slice: &EndpointSlice, trust: &Trust, name: &str) -> bool {
        let address = slice.endpoints.first().and_then(|endpoint| endpoint.addresses.first());
        let Some(Ok(address)) = address.map(|address| address.parse::<IpAddr>()) else { return false };
        agents::is_primary(address, self.agent_port, trust, &slice.namespace().unwrap_or_default(), name).await
    }

    pub(super) async fn pods(&self, blueprint: &Blueprint) -> Result<Vec<Pod>, ApiError> {
        let api: Api<Pod> = Api::namespaced(self.client.clone(), &blueprint.namespace);
        let params = ListParams::default().labels(&format!("{}={}", names::CLUSTER, blueprint.cluster));
        let mut pods = call(format!("list pods of cluster {}", blueprint.cluster), api.list(&params)).await?.items;
        let witness = names::witness_set_name(&blueprint.owner.name);
        pods.retain(|pod| {
            let mut owners = pod.owner_references().iter();
            owners.any(|owner| owner.uid == blueprint.owner.uid || (owner.name == witness && names::is_witness(pod.labels())))
        });
        Ok(pods)
    }

    /// Fetches the cluster view from the agents. It prefers the reply of the pod `primary`.
    async fn fetch_view(&self, pods: &[Pod], trust: &Trust, primary: Option<&str>) -> Option<View> {
        let mut order: Vec<&Pod> = pods.iter().collect();
        order.sort_by_key(|pod| pod.metadata.name.as_deref() != primary);
        // Concurrent, so that an unreachable cluster delays the reconciles of others by at most one timeout.
        let requests = order
            .into_iter()
            .filter_map(pod_ip)
            .take(MAX_POLLED_AGENTS)
            .map(|address| agents::view(address, self.agent_port, trust));
        let mut replies: FuturesOrdered<_> = requests.collect();
        while let Some(reply) = replies.next().await {
            match reply {
                Ok(view) => return Some(view),
                Err(error) => tracing::debug!(%error, "cannot read the cluster status from an agent"),
            }
        }
        None
    }

    /// Updates the advisory role labels, skipping deleted or replaced pods. Returns whether any role is still uncertain.
    async fn label_roles(&self, pods: &[Pod], view: Option<&View>, primary_uid: Option<&str>) -> Result<bool, ApiError> {
        let pod_ids: Vec<(&str, &str)> =
            pods.iter().filter_map(|pod| Some((pod.metadata.name.as_deref()?, pod.metadata.uid.as_deref()?))).collect();
        let roles = View::roles(view, primary_uid, &pod_ids);
        // Check again soon if a former primary is draining, because it becomes a replica in a few seconds.
        let mut is_pending = view.is_some_and(|view| view.members.iter().any(|member| member.draining));
        for pod in pods {
            let (Some(name), Some(uid)) = (pod.metadata.name.as_deref(), pod.metadata.uid.as_deref()) else { continue };
            let Some(role) = roles.get(name).copied() else { continue };
            let before = pod.labels().get(names::ROLE).map(String::as_str);
            if role != Role::Unknown {
                self.grace_periods.reset(uid);
            } else if before == Some(Role::Replica.as_str()) && !self.grace_periods.has_expired(uid, Instant::now()) {
                is_pending = true;
                continue;
            }
            let is_new = pod.creation_timestamp().is_some_and(|created| Timestamp::now().duration_since(created.0) < NEW_POD_AGE);
            is_pending |= is_new && role == Role::Unknown && view.is_some();
            let role = role.as_str();
            if before == Some(role) {
                continue;
            }
            let api: Api<Pod> = Api::namespaced(self.client.clone(), &pod.namespace().unwrap_or_default());
            let patch = json!({ "metadata": { "uid": uid, "labels": { names::ROLE: role } } });
            match call(format!("label Pod {name}"), api.patch(name, &PatchParams::default(), &Patch::Merge(patch))).await {
                Ok(_) => tracing::info!(pod = name, role, "role label updated"),
                // 422: the pod was replaced, and the patch cannot change a UID.
                Err(error) if error.is_conflict() || matches!(error.code(), Some(404 | 422)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(is_pending)
    }

    /// Whether the witness's StatefulSet exists and is not scaled to 0.
    pub(super) async fn wants_witness(&self, blueprint: &Blueprint) -> Result<bool, ApiError> {
        let objects = Objects::new(self.client.clone(), &blueprint.namespace);
        let set = objects.get(Kind::StatefulSet, &names::witness_set_name(&blueprint.owner.name)).await?;
        Ok(set.is_some_and(|set| set.data["spec"]["replicas"] != 0))
    }

    /// The next member to remove. With only two database members a stopped witness stays: removing it would not improve fault
    /// tolerance, and the disruption budget would then allow node drains again.
    async fn next_removal(&self, blueprint: &Blueprint, view: &View) -> Result<Removal, ApiError> {
        Ok(match view.witness().filter(|_| view.can_drop_witness(blueprint.replicas)) {
            Some(witness) if !self.wants_witness(blueprint).await? => Removal::Now(witness.clone()),
            _ => view.next_removal(&blueprint.owner.name, blueprint.first, blueprint.replicas),
        })
    }

    /// Removes one member whose pod will not return. Returns whether removals may still be pending.
    async fn remove_member(
        &self,
        blueprint: &Blueprint,
        (view, removal): (&View, Removal),
        pods: &[Pod],
        trust: &Trust,
        notes: &mut Vec<Note>,
    ) -> bool {
        let member = match removal {
            Removal::Nobody => return false,
            Removal::Later(why) => {
                tracing::info!(cluster = %blueprint.cluster, why, "member removal pending");
                // Warn about a missing Raft leader only after the grace period. A cluster that has a quorum elects a new leader
                // within that time.
                if view.leader.is_none() && self.grace_periods.has_expired(&blueprint.owner.uid, Instant::now()) {
                    let text = "cannot remove members, because the others have no majority without them: restore the replica \
                        count, wait until `regentctl list` shows all members, and scale down again";
                    notes.push(Note::warning("MemberNotRemoved", "Scale", text.to_owned()));
                }
                return true;
            }
            Removal::Now(member) => member,
        };
        // Wait while the pod runs: pods stop one by one, the scale-down may be cancelled, and a running member leaves by itself.
        if pods.iter().any(|pod| pod.name_any() == member.name && pod.metadata.deletion_timestamp.is_none()) {
            return true;
        }
        let leader = view.members.iter().find(|member| Some(member.id) == view.leader);
        let leader = leader.and_then(|leader| pods.iter().find(|pod| pod.metadata.name.as_deref() == Some(leader.name.as_str())));
        let Some(host) = leader.and_then(pod_ip) else { return true };
        let tokens = self.tokens.all(&blueprint.namespace, &blueprint.cluster);
        match agents::remove(host, self.agent_port, trust, member.id, tokens).await {
            Ok(()) => notes.push(Note::normal(
                "MemberRemoved",
                "Scale",
                format!("member {} ({}) left the cluster: the StatefulSet was scaled down", member.id, member.name),
            )),
            Err(error) => {
                let text = format!(
                    "cannot remove member {} ({}): {error}; retrying. If it keeps failing, restore the replica count, or run \
                     regentctl member remove {}",
                    member.id, member.name, member.id
                );
                notes.push(Note::warning("MemberNotRemoved", "Scale", text));
            }
        }
        true
    }
}

/// Allows evictions only while every member has a copy of the data.
async fn update_disruption_budget(objects: &Objects, blueprint: &Blueprint, view: &View) -> Result<(), ApiError> {
    let Some(budget) = objects.get(Kind::PodDisruptionBudget, &blueprint.cluster.shared()).await? else { return Ok(()) };
    let evictable = view.evictable(&blueprint.owner.name, blueprint.first, blueprint.replicas);
    if ownership(&budget.metadata, blueprint) == Ownership::Ours && budget.data["spec"]["maxUnavailable"] != evictable {
        objects.apply(&blueprint.budget(&IntOrString::Int(evictable))).await?;
        tracing::info!(cluster = %blueprint.cluster, evictable, "disruption budget updated");
    }
    Ok(())
}

/// Records the newest epoch on the Service, so that the epoch survives the deletion of the slice.
async fn record_epoch(
    objects: &Objects,
    blueprint: &Blueprint,
    service: &Service,
    newest: Option<EpochMark>,
) -> Result<(), ApiError> {
    let Some(newest) = newest else { return Ok(()) };
    let annotation = |name: &str| service.annotations().get(name).cloned().unwrap_or_default();
    let before = EpochMark { epoch: annotation(names::LAST_EPOCH), holder: annotation(names::LAST_HOLDER) };
    if newer(Some(before.clone()), Some(newest.clone())) == Some(before) {
        return Ok(());
    }
    let primary = blueprint.to_apply(&newest).into_iter().find(|object| object.name == blueprint.cluster.primary());
    if let Some(primary) = primary {
        objects.apply(&primary).await?;
    }
    Ok(())
}

fn pod_ip(pod: &Pod) -> Option<IpAddr> {
    pod.status.as_ref()?.pod_ip.as_deref()?.parse().ok()
}
