//! The observed state of one database, as far as planning needs it.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Event, PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use regent_core::backup::BackupStatus;

use super::backup::{Backup, disposal, snapshots};
use super::connection::{Account, Told};
use super::restore;
use super::restore::origin::{Found, Place};
use super::template::{MADE_OF, MEMBERS, OWNER, Others, SCHEMA};
use super::tune::Had;
use crate::cluster::members::{Role, View};
use crate::inject::{FROM_VOLUME, REPOSITORY_VOLUME, bytes};

/// Annotation of a claim: engine and series of the data on it, `mysql 8.4`.
pub const DATA: &str = "regent.dev/data";
/// The API server's wording when a quota rejects a pod or a volume. The event has no code for it.
pub const QUOTA: &str = "exceeded quota";
/// Kubernetes tries again after 17 minutes at the latest, and says it again.
const STALE: SignedDuration = SignedDuration::from_mins(20);
/// Agents tell the new size of a volume within this.
const MEASURED: SignedDuration = SignedDuration::from_mins(2);

/// Everything that was seen in one look.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ObservedState {
    /// Objects of its names that somebody else made.
    pub taken: Vec<String>,
    /// Claims of somebody else that new members would mount.
    pub in_the_way: Vec<String>,
    /// Its StatefulSet.
    pub set: Option<Set>,
    /// What it shall begin with, where it is new and names another database; or why that cannot be.
    pub origin: Option<Result<Found, String>>,
    /// Its volumes.
    pub claims: Vec<Claim>,
    /// What an agent says of the cluster.
    pub view: Option<View>,
    /// How its backups are, as the primary's member knows it.
    pub backups: Option<BackupStatus>,
    /// The same, as the member knows it that makes one which was asked for.
    pub maker: Option<BackupStatus>,
    /// What members say of restores in place, by their pods, while one is asked for.
    pub restores: BTreeMap<String, restore::Told>,
    /// Its objects of kind `Backup`, but for snapshots.
    pub records: Vec<Backup>,
    /// The steps that record or restore the identities of its backups.
    pub identities: Vec<super::plan::Step>,
    /// Those that ask for a snapshot of its volume, and are not finished.
    pub snapshots: Vec<snapshots::Wish>,
    /// Snapshots that it has asked for by itself, the oldest first.
    pub planned: Vec<Backup>,
    /// What the webhook has recorded for the audit log.
    pub changes: Vec<regent_journal::Reported>,
    /// What enforces its disposal deadline.
    pub disposers: disposal::Disposers,
    /// Its witness, also one that the spec no longer asks for.
    pub witness: Option<super::witness::ObservedWitness>,
    /// Why its pods could not mount a backup repository.
    pub unusable_claim: Option<String>,
    /// Its proxy.
    pub proxy: super::proxy::ObservedProxy,
    /// The application's password, once the cluster has one.
    pub password: Option<String>,
    /// New passwords, should any be needed: one for each account.
    pub fresh: [String; 3],
    /// Accounts whose Secret's name is taken by somebody else's.
    pub untold: BTreeSet<Account>,
    /// What applications are told, by their accounts.
    pub told: BTreeMap<Account, Told>,
    /// Why a pod does not run, in Kubernetes' words.
    pub trouble: Option<String>,
    /// Whether an object that goes with the StatefulSet is not there.
    pub lacks: bool,
    /// Numbers of the pods that are as the StatefulSet says now.
    pub renewed: BTreeSet<i32>,
    /// Whether a pod that is ready says that it has the primary.
    pub has_primary: bool,
    /// Pods whose role label is missing or `unknown`. The replica Service does not select them.
    pub unlabelled: Vec<String>,
    /// The node of each pod that has one.
    pub nodes: Vec<String>,
}

/// The StatefulSet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Set {
    /// As [`MADE_OF`] says.
    pub made_of: String,
    /// Tag of the server's image.
    pub version: String,
    /// The same image by its whole name.
    pub image: String,
    /// The image of an older PostgreSQL whose programs its pods have as well.
    pub older: Option<String>,
    /// Size of the volumes of its next pods.
    pub storage: String,
    /// Pods below this number stay as they are.
    pub partition: i32,
    /// Its pods; while it sleeps, as many as it had.
    pub members: i32,
    /// What its newest pods are made by.
    pub revision: String,
    /// How the accounts beside the application's come into its first database.
    pub others: Others,
    /// What its first member has begun with.
    pub from: Option<Place>,
    /// What its servers have.
    pub had: Had,
    /// Whether its agents have a user of their own.
    pub own_user: bool,
    /// Whether all its pods are as it says, and ready.
    pub rolled_out: bool,
}

/// One member's volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claim {
    /// Its name.
    pub name: String,
    /// The number of its member.
    pub number: i32,
    /// What was asked for, bytes.
    pub wanted: u64,
    /// What it has, bytes.
    pub has: u64,
    /// Whether it has got that so short a time ago that agents may not have measured it yet.
    pub has_lately: bool,
    /// As [`DATA`] says; empty: nothing.
    pub data: String,
    /// It was deleted, and exists only until its pod ends.
    pub is_deleted: bool,
}

// === impl Set ===

impl Set {
    /// What counts of a StatefulSet.
    #[must_use]
    pub fn of(set: &StatefulSet) -> Self {
        let (spec, status) = (set.spec.clone().unwrap_or_default(), set.status.clone().unwrap_or_default());
        let containers = spec.template.spec.as_ref().map(|pod| pod.containers.as_slice()).unwrap_or_default();
        let server = containers.iter().find(|container| container.name == "database");
        let image = server.and_then(|container| container.image.clone());
        let cpu = server.and_then(|container| Some(container.resources.as_ref()?.requests.as_ref()?.get("cpu")?.0.clone()));
        let claim = spec.volume_claim_templates.iter().flatten().find(|claim| claim.metadata.name.as_deref() == Some("data"));
        let replicas = spec.replicas.unwrap_or(1);
        let volumes = spec.template.spec.as_ref().and_then(|pod| pod.volumes.as_deref()).unwrap_or_default();
        let first = volumes.iter().find(|volume| volume.name == SCHEMA).and_then(|volume| volume.projected.as_ref());
        let script = first.and_then(|first| first.sources.as_ref()).is_some_and(|all| all.iter().any(|one| one.secret.is_some()));
        let mut variables = containers.iter().flat_map(|container| container.env.iter().flatten());
        let others = match variables.any(|variable| variable.name == OWNER) {
            true => Others::Agent,
            false if script => Others::Script,
            false => Others::None,
        };
        let said = |name: &str| {
            let annotations = spec.template.metadata.as_ref().and_then(|metadata| metadata.annotations.as_ref())?;
            annotations.get(&format!("regent.dev/{name}")).cloned()
        };
        let claim_of =
            |name| Some(volumes.iter().find(|volume| volume.name == name)?.persistent_volume_claim.clone()?.claim_name);
        let source =
            |store: &str| claim_of(FROM_VOLUME).or_else(|| claim_of(REPOSITORY_VOLUME)).filter(|_| store.contains("file://"));
        let from = said("from").map(|store| Place {
            claim: source(&store),
            store,
            secret: said("from-secret"),
            key_secret: said("from-key-secret"),
        });
        let current = status.observed_generation == set.metadata.generation && status.update_revision == status.current_revision;
        Self {
            made_of: set.annotations().get(MADE_OF).cloned().unwrap_or_default(),
            version: image.as_deref().and_then(|image| image.rsplit_once(':')).map(|(_, tag)| tag.to_owned()).unwrap_or_default(),
            image: image.unwrap_or_default(),
            older: said("older-image"),
            storage: claim.map(requested).unwrap_or_default(),
            partition: spec.update_strategy.and_then(|strategy| strategy.rolling_update?.partition).unwrap_or(0),
            members: set.annotations().get(MEMBERS).and_then(|members| members.parse().ok()).unwrap_or(replicas),
            revision: status.update_revision.unwrap_or_default(),
            others,
            from,
            had: Had {
                cpu: cpu.unwrap_or_default(),
                settings: said("server-settings").and_then(|all| serde_json::from_str(&all).ok()).unwrap_or_default(),
            },
            own_user: said("agent-user").is_some_and(|user| user != "database"),
            rolled_out: current && status.replicas == replicas && status.ready_replicas.unwrap_or(0) == replicas,
        }
    }
}

// === impl Claim ===

impl Claim {
    /// What counts of a claim, if it is the data of a member of `database`.
    #[must_use]
    pub fn of(claim: &PersistentVolumeClaim, database: &str) -> Option<Self> {
        let name = claim.name_any();
        let number = name.strip_prefix("data-")?.strip_prefix(database)?.strip_prefix('-')?.parse().ok()?;
        let capacity = claim.status.as_ref().and_then(|status| status.capacity.as_ref()?.get("storage"));
        Some(Self {
            name,
            number,
            has_lately: false,
            is_deleted: claim.metadata.deletion_timestamp.is_some(),
            wanted: bytes(&requested(claim)).unwrap_or(0),
            has: capacity.and_then(|has| bytes(&has.0)).unwrap_or(0),
            data: claim.annotations().get(DATA).cloned().unwrap_or_default(),
        })
    }

    /// The same, and whether what it has is news at `now`.
    #[must_use]
    pub fn at(claim: &PersistentVolumeClaim, database: &str, now: Timestamp) -> Option<Self> {
        let of_status = claim.managed_fields().iter().filter(|entry| entry.subresource.as_deref() == Some("status"));
        let changed = of_status.filter_map(|entry| Some(entry.time.as_ref()?.0)).max();
        let has_lately = changed.is_some_and(|changed| now.duration_since(changed) < MEASURED);
        Some(Self { has_lately, ..Self::of(claim, database)? })
    }
}

fn requested(claim: &PersistentVolumeClaim) -> String {
    let requests = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref());
    requests.and_then(|requests| requests.get("storage")).map(|size| size.0.clone()).unwrap_or_default()
}

/// Numbers of the pods that were made by the newest revision of their StatefulSet.
#[must_use]
pub fn renewed(pods: &[Pod], revision: &str) -> BTreeSet<i32> {
    let newest = pods.iter().filter(|pod| pod.labels().get("controller-revision-hash").is_some_and(|found| found == revision));
    newest.filter_map(|pod| pod.name_any().rsplit_once('-')?.1.parse().ok()).collect()
}

/// Whether one of them is ready, and its agent has labelled it as the primary's.
#[must_use]
pub fn has_primary(pods: &[Pod]) -> bool {
    let is_ready = |pod: &Pod| {
        let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
        conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
    };
    pods.iter().any(|pod| is_ready(pod) && pod.labels().get(crate::names::ROLE).is_some_and(|role| role == "primary"))
}

pub(super) fn unlabelled(pods: &[Pod]) -> Vec<String> {
    let lacks_role = |pod: &&Pod| pod.labels().get(crate::names::ROLE).is_none_or(|role| role == Role::Unknown.as_str());
    pods.iter().filter(lacks_role).map(Pod::name_any).collect()
}

/// The first reason why a pod does not run.
#[must_use]
pub fn trouble(pods: &[Pod]) -> Option<String> {
    pods.iter().find_map(|pod| {
        let status = pod.status.as_ref()?;
        let placed = status.conditions.iter().flatten().find(|condition| {
            condition.type_ == "PodScheduled"
                && condition.status == "False"
                && condition.reason.as_deref() == Some("Unschedulable")
        });
        let containers = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
        let waiting = containers.filter_map(|container| Some((container, container.state.as_ref()?.waiting.as_ref()?)));
        // What every pod waits for at its beginning is no trouble.
        let stuck = waiting.filter(|(_, waiting)| {
            waiting.reason.as_deref().is_some_and(|reason| !matches!(reason, "ContainerCreating" | "PodInitializing"))
        });
        let words = |reason: Option<&String>, message: Option<&String>| {
            [reason, message].into_iter().flatten().cloned().collect::<Vec<_>>().join(": ")
        };
        let name = pod.name_any();
        placed
            .map(|condition| format!("pod {name} cannot be scheduled: {}", condition.message.clone().unwrap_or_default()))
            .or_else(|| {
                stuck
                    .map(|(container, waiting)| {
                        let lacks_image = waiting.reason.as_deref().is_some_and(|reason| reason.contains("Image"));
                        let remedy = if lacks_image { ": correct `version` or `image`, or let the node pull it" } else { "" };
                        format!(
                            "pod {name}, container {}: {}{remedy}",
                            container.name,
                            words(waiting.reason.as_ref(), waiting.message.as_ref())
                        )
                    })
                    .next()
            })
    })
}

/// Why Kubernetes makes no pod or volume of a StatefulSet, as it has said lately in its events.
#[must_use]
pub fn refused_pod(events: &[Event], now: Timestamp) -> Option<String> {
    let said = |event: &Event| {
        let at = event.last_timestamp.as_ref().map(|time| time.0).or_else(|| event.event_time.as_ref().map(|time| time.0));
        at.or_else(|| event.metadata.creation_timestamp.as_ref().map(|time| time.0))
    };
    let lately = events.iter().filter_map(|event| Some((said(event)?, event.message.as_deref()?)));
    let (_, words) = lately.filter(|(at, _)| now.duration_since(*at) < STALE).max_by_key(|(at, _)| *at)?;
    let remedy = if words.contains(QUOTA) { ": ask for a larger quota, or request less of that resource" } else { "" };
    Some(format!("{words}{remedy}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_quota_that_leaves_no_room_is_told_as_long_as_kubernetes_says_so() {
        let event = |at: &str, message: &str| -> Event {
            let body = json!({ "metadata": {}, "involvedObject": {}, "lastTimestamp": at, "message": message });
            serde_json::from_value(body).unwrap()
        };
        let full = "create Pod shop-2 in StatefulSet shop failed error: pods \"shop-2\" is forbidden: exceeded quota: team, requested: requests.cpu=1";
        let events = [event("2026-01-01T11:00:00Z", "older"), event("2026-01-01T12:00:00Z", full)];
        let told = |now: &str| refused_pod(&events, now.parse().unwrap());
        assert!(told("2026-01-01T12:10:00Z").is_some_and(|words| words.starts_with(full) && words.contains("a larger quota")));
        assert_eq!(told("2026-01-01T13:00:00Z"), None);
    }

    #[test]
    fn a_pod_that_cannot_run_says_why_and_one_that_begins_says_nothing() {
        let pod = |reason: &str| -> Pod {
            let waiting = json!({ "waiting": { "reason": reason, "message": "no such image" } });
            let status = json!({ "containerStatuses": [{ "name": "database", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": waiting }] });
            serde_json::from_value(json!({ "metadata": { "name": "shop-0" }, "status": status })).unwrap()
        };
        assert_eq!(trouble(&[pod("ContainerCreating")]), None);
        let says = trouble(&[pod("PodInitializing"), pod("ErrImagePull")]).unwrap();
        assert!(says.starts_with("pod shop-0, container database: ErrImagePull: no such image: correct `version`"), "{says}");
    }
}
