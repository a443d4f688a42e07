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
use super::janitor::{Stale, emptied, newer, seen, stale, target};
use super::members::{Leaving, Role, View};
use super::objects::{Kind, Seen};
use super::reconciler::Reconciler;
use super::standing::{Standing, standing};
use super::trust::Trust;
use super::unjoined;
use super::way;
use crate::client::{ApiError, call};
use crate::events::Note;
use crate::names;

/// A cluster that nothing happens to is looked at this often: a replica that left its stream tells nobody.
const CALM: Duration = Duration::from_secs(15);
/// While members have to leave, or a replica may have lost its stream.
const SOON: Duration = Duration::from_secs(2);
/// A pod younger than this probably starts to stream soon, and Kubernetes has no event for that.
const NEW_POD: SignedDuration = SignedDuration::from_mins(2);
/// After a lost race.
const RACED: Duration = Duration::from_millis(300);
/// Agents that are asked for a view before the look goes on without.
const ASKED: usize = 3;

/// What became of a slice's endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Swept {
    Kept,
    Emptied,
    /// Its pod is gone from the API, and serves.
    Lingers,
}

impl Reconciler {
    pub(super) async fn tidy(&self, blueprint: &Blueprint, notes: &mut Vec<Note>) -> Result<Option<Duration>, ApiError> {
        let slices = self.slices(blueprint).await?;
        let newest = slices.iter().map(seen).fold(None, newer);
        let service = self.primary_service(blueprint).await?;
        let selected = service.as_ref().and_then(|service| way::selected(service, newest.as_ref()));
        let trust = self.trust(blueprint).await?;
        let (mut named, mut lingers) = (None, false);
        for slice in &slices {
            match self.sweep(blueprint, slice, selected.is_some(), &trust, notes).await {
                Ok(Swept::Emptied) => {}
                Ok(kept) => {
                    lingers |= kept == Swept::Lingers;
                    named = named.or_else(|| target(slice));
                }
                Err(error) if error.is_conflict() => return Ok(Some(RACED)),
                Err(error) => return Err(error),
            }
        }
        if let Some(service) = &service {
            match self.steer(blueprint, service, newest.as_ref()).await {
                Err(error) if error.is_conflict() => return Ok(Some(RACED)),
                steered => steered?,
            }
            self.remember(blueprint, service, newer(newest, way::told(service))).await?;
        }
        let pods = self.pods(blueprint).await?;
        let view = self.view(&pods, &trust, selected.or_else(|| named.map(|(name, _)| name))).await;
        // A selector names no uid: the pod may be another one of that name.
        let there = |name: &str| view.as_ref().is_none_or(|view| view.is_primary(name));
        let uid = |name: &str| pods.iter().find(|pod| pod.name_any() == name)?.metadata.uid.as_deref();
        let primary = selected.map_or_else(|| named.map(|(_, uid)| uid), |name| uid(name).filter(|_| there(name)));
        let doubts = self.label(&pods, view.as_ref(), primary).await?;
        let led = view.as_ref().is_some_and(|view| view.leader.is_some());
        if led {
            self.doubts.end(&blueprint.owner.uid);
        }
        if led || self.doubts.lasts(&blueprint.owner.uid, Instant::now()) {
            notes.extend(unjoined::note(&pods, view.as_ref(), Timestamp::now()));
        }
        let shrinks = match &view {
            Some(view) => {
                self.guard(blueprint, view).await?;
                let leaving = self.leaving(blueprint, view).await?;
                self.shrink(blueprint, (view, leaving), &pods, &trust, notes).await
            }
            None => false,
        };
        Ok(Some(if shrinks || doubts || lingers { SOON } else { CALM }))
    }

    /// Whom to believe, by the cluster's founding record.
    async fn trust(&self, blueprint: &Blueprint) -> Result<Trust, ApiError> {
        let api: Api<ConfigMap> = Api::namespaced(self.client.clone(), &blueprint.namespace);
        let name = blueprint.cluster.shared();
        let record = call(format!("read ConfigMap {name}"), api.get_opt(&name)).await?;
        Ok(Trust::of(record.as_ref()))
    }

    async fn primary_service(&self, blueprint: &Blueprint) -> Result<Option<Service>, ApiError> {
        let api: Api<Service> = Api::namespaced(self.client.clone(), &blueprint.namespace);
        let name = blueprint.cluster.primary();
        let service = call(format!("read Service {name}"), api.get_opt(&name)).await?;
        Ok(service.filter(|service| standing(&service.metadata, blueprint) == Standing::Ours))
    }

    /// Gives the primary Service the selector that fits, in the version that was read: an agent that writes meanwhile wins.
    async fn steer(&self, blueprint: &Blueprint, service: &Service, slices: Option<&Seen>) -> Result<(), ApiError> {
        let Some(wanted) = way::selector(blueprint.repoint, &blueprint.cluster, service, slices) else { return Ok(()) };
        let found = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
        let gone = found.into_iter().flat_map(|found| found.keys()).map(|name| (name.clone(), None));
        let selector: BTreeMap<String, Option<String>> =
            gone.chain(wanted.into_iter().map(|(name, value)| (name, Some(value)))).collect();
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
        slices.retain(|slice| standing(&slice.metadata, blueprint) == Standing::Ours);
        Ok(slices)
    }

    /// Empties the slice if its pod is gone, or is `overtaken` by the Service's selector. The slice was read before the pod, and is
    /// written only in that version: an agent that writes meanwhile wins.
    async fn sweep(
        &self,
        blueprint: &Blueprint,
        slice: &EndpointSlice,
        overtaken: bool,
        trust: &Trust,
        notes: &mut Vec<Note>,
    ) -> Result<Swept, ApiError> {
        let Some((name, _)) = target(slice) else { return Ok(Swept::Kept) };
        let pods: Api<Pod> = Api::namespaced(self.client.clone(), &blueprint.namespace);
        let pod = call(format!("read Pod {name}"), pods.get_opt(name)).await?;
        let overtaken = overtaken.then_some(Stale::Overtaken);
        let Some(why) = overtaken.or_else(|| stale(slice, pod.as_ref())) else { return Ok(Swept::Kept) };
        if matches!(why, Stale::Gone | Stale::Replaced) && self.still_serves(slice, trust, name).await {
            tracing::info!(cluster = %blueprint.cluster, pod = name, why = why.as_str(), "endpoint kept: its server is still the primary");
            return Ok(Swept::Lingers);
        }
        let api: Api<EndpointSlice> = Api::namespaced(self.client.clone(), &blueprint.namespace);
        let params = PostParams { field_manager: Some(names::FIELD_MANAGER.to_owned()), ..PostParams::default() };
        let what = format!("empty EndpointSlice {}", slice.name_any());
        call(what, api.replace(&slice.name_any(), &params, &emptied(slice))).await?;
        self.metrics.janitor.with_label_values(&[why.as_str()]).inc();
        tracing::info!(cluster = %blueprint.cluster, pod = name, why = why.as_str(), "endpoint of the primary removed");
        if why == Stale::Overtaken {
            return Ok(Swept::Emptied);
        }
        let text = format!(
            "the primary Service pointed to pod {name}, which is {}: endpoint removed until a primary publishes itself",
            why.as_str()
        );
        notes.push(Note::warning("EndpointRemoved", "Tidy", text));
        Ok(Swept::Emptied)
    }

    /// A pod that is deleted by force, or with its node's object, may run on; its agent can write no slice any more.
    async fn still_serves(&self, slice: &EndpointSlice, trust: &Trust, name: &str) -> bool {
        let address = slice.endpoints.first().and_then(|endpoint| endpoint.addresses.first());
        let Some(Ok(address)) = address.map(|address| address.parse::<IpAddr>()) else { return false };
        agents::serves(address, self.agent_port, trust, &slice.namespace().unwrap_or_default(), name).await
    }

    /// Lets drains take a pod only while each has a copy of the data.
    async fn guard(&self, blueprint: &Blueprint, view: &View) -> Result<(), ApiError> {
        let objects = Objects::new(self.client.clone(), &blueprint.namespace);
        let Some(found) = objects.get(Kind::PodDisruptionBudget, &blueprint.cluster.shared()).await? else { return Ok(()) };
        let evictable = view.evictable(&blueprint.owner.name, blueprint.first, blueprint.replicas);
        if standing(&found.metadata, blueprint) == Standing::Ours && found.data["spec"]["maxUnavailable"] != evictable {
            objects.apply(&blueprint.budget(&IntOrString::Int(evictable))).await?;
            tracing::info!(cluster = %blueprint.cluster, evictable, "disruption budget updated");
        }
        Ok(())
    }

    /// Writes the newest epoch down on the Service, where it survives the slice.
    async fn remember(&self, blueprint: &Blueprint, service: &Service, newest: Option<Seen>) -> Result<(), ApiError> {
        let Some(newest) = newest else { return Ok(()) };
        let told = |name: &str| service.annotations().get(name).cloned().unwrap_or_default();
        let before = Seen { epoch: told(names::LAST_EPOCH), holder: told(names::LAST_HOLDER) };
        if newer(Some(before.clone()), Some(newest.clone())) == Some(before) {
            return Ok(());
        }
        let primary = blueprint.applied(&newest).into_iter().find(|object| object.name == blueprint.cluster.primary());
        if let Some(primary) = primary {
            Objects::new(self.client.clone(), &blueprint.namespace).apply(&primary).await?;
        }
        Ok(())
    }

    pub(super) async fn pods(&self, blueprint: &Blueprint) -> Result<Vec<Pod>, ApiError> {
        let api: Api<Pod> = Api::namespaced(self.client.clone(), &blueprint.namespace);
        let params = ListParams::default().labels(&format!("{}={}", names::CLUSTER, blueprint.cluster));
        let mut pods = call(format!("list pods of cluster {}", blueprint.cluster), api.list(&params)).await?.items;
        let witness = names::witness_set(&blueprint.owner.name);
        pods.retain(|pod| {
            let mut owners = pod.owner_references().iter();
            owners.any(|owner| owner.uid == blueprint.owner.uid || (owner.name == witness && names::is_witness(pod.labels())))
        });
        Ok(pods)
    }

    /// What the agents know, the primary's asked first.
    async fn view(&self, pods: &[Pod], trust: &Trust, first: Option<&str>) -> Option<View> {
        let mut order: Vec<&Pod> = pods.iter().collect();
        order.sort_by_key(|pod| pod.metadata.name.as_deref() != first);
        // All at once: where nobody can be reached, a look holds up those at other clusters no longer than one call takes.
        let asked =
            order.into_iter().filter_map(address).take(ASKED).map(|address| agents::view(address, self.agent_port, trust));
        let mut answers: FuturesOrdered<_> = asked.collect();
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(view) => return Some(view),
                Err(error) => tracing::debug!(%error, "no view"),
            }
        }
        None
    }

    /// Sets role labels that differ. Advisory: a pod that is gone meanwhile, or another by now, is left alone. Returns whether some
    /// replica is in doubt.
    async fn label(&self, pods: &[Pod], view: Option<&View>, target: Option<&str>) -> Result<bool, ApiError> {
        let known: Vec<(&str, &str)> =
            pods.iter().filter_map(|pod| Some((pod.metadata.name.as_deref()?, pod.metadata.uid.as_deref()?))).collect();
        let roles = View::roles(view, target, &known);
        // A draining member becomes a replica in a few seconds.
        let mut doubts = view.is_some_and(|view| view.members.iter().any(|member| member.draining));
        for pod in pods {
            let (Some(name), Some(uid)) = (pod.metadata.name.as_deref(), pod.metadata.uid.as_deref()) else { continue };
            let Some(role) = roles.get(name).copied() else { continue };
            let before = pod.labels().get(names::ROLE).map(String::as_str);
            if role != Role::Unknown {
                self.doubts.end(uid);
            } else if before == Some(Role::Replica.as_str()) && !self.doubts.lasts(uid, Instant::now()) {
                doubts = true;
                continue;
            }
            let is_new = pod.creation_timestamp().is_some_and(|created| Timestamp::now().duration_since(created.0) < NEW_POD);
            doubts |= is_new && role == Role::Unknown && view.is_some();
            let role = role.as_str();
            if before == Some(role) {
                continue;
            }
            let api: Api<Pod> = Api::namespaced(self.client.clone(), &pod.namespace().unwrap_or_default());
            let patch = json!({ "metadata": { "uid": uid, "labels": { names::ROLE: role } } });
            match call(format!("label Pod {name}"), api.patch(name, &PatchParams::default(), &Patch::Merge(patch))).await {
                Ok(_) => tracing::info!(pod = name, role, "labelled"),
                // 422: another pod has its name, and a uid never changes.
                Err(error) if error.is_conflict() || matches!(error.code(), Some(404 | 422)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(doubts)
    }

    /// Whether a witness is meant to run.
    pub(super) async fn wants_witness(&self, blueprint: &Blueprint) -> Result<bool, ApiError> {
        let objects = Objects::new(self.client.clone(), &blueprint.namespace);
        let set = objects.get(Kind::StatefulSet, &names::witness_set(&blueprint.owner.name)).await?;
        Ok(set.is_some_and(|set| set.data["spec"]["replicas"] != 0))
    }

    /// Beside two database members a stopped witness stays a member: its removal would gain nothing, and allow drains.
    async fn leaving(&self, blueprint: &Blueprint, view: &View) -> Result<Leaving, ApiError> {
        Ok(match view.witness().filter(|_| view.outgrew_witness(blueprint.replicas)) {
            Some(witness) if !self.wants_witness(blueprint).await? => Leaving::Now(witness.clone()),
            _ => view.leaving(&blueprint.owner.name, blueprint.first, blueprint.replicas),
        })
    }

    /// Takes one member out whose pod will not come back. Returns whether there are more to come.
    async fn shrink(
        &self,
        blueprint: &Blueprint,
        (view, leaving): (&View, Leaving),
        pods: &[Pod],
        trust: &Trust,
        notes: &mut Vec<Note>,
    ) -> bool {
        let member = match leaving {
            Leaving::Nobody => return false,
            Leaving::Later(why) => {
                tracing::info!(cluster = %blueprint.cluster, why, "member removal pending");
                // A new leader is there in a moment, if a majority is.
                if view.leader.is_none() && self.doubts.lasts(&blueprint.owner.uid, Instant::now()) {
                    let text = "cannot remove members, because the others have no majority without them: restore the replica \
                        count, wait until `regentctl list` shows all members, and scale down again";
                    notes.push(Note::warning("MemberNotRemoved", "Scale", text.to_owned()));
                }
                return true;
            }
            Leaving::Now(member) => member,
        };
        // Kubernetes ends one pod after the other, and may yet be asked to stop: who runs leaves by itself.
        if pods.iter().any(|pod| pod.name_any() == member.name && pod.metadata.deletion_timestamp.is_none()) {
            return true;
        }
        let leader = view.members.iter().find(|member| Some(member.id) == view.leader);
        let leader = leader.and_then(|leader| pods.iter().find(|pod| pod.metadata.name.as_deref() == Some(leader.name.as_str())));
        let Some(host) = leader.and_then(address) else { return true };
        let tokens = self.tokens.all(&blueprint.namespace, &blueprint.cluster);
        match agents::remove(host, self.agent_port, trust, member.id, tokens).await {
            Ok(()) => notes.push(Note::news(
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

/// Where a pod's agent answers.
fn address(pod: &Pod) -> Option<IpAddr> {
    pod.status.as_ref()?.pod_ip.as_deref()?.parse().ok()
}
