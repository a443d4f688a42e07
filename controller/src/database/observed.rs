//! The observed state of one database, as far as planning needs it.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Event, PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use regent_core::backup::BackupStatus;

use super::backup::{Backup, disposal, snapshots};
use super::connection::{Account, Credentials};
use super::restore;
use super::restore::origin::{ResolvedOrigin, SourceLocation};
use super::template::{ExtraAccounts, MEMBERS, OWNER, SCHEMA, SPEC_HASH};
use super::tune::CurrentTuning;
use crate::cluster::members::{Role, View};
pub use crate::compat::database_observed::*;
use crate::inject::{FROM_VOLUME, REPOSITORY_VOLUME, parse_bytes};

/// Annotation of a claim: the engine and major version of its data, such as `mysql 8.4`.
pub const DATA_VERSION: &str = "regent.dev/data";
/// The API server's wording when a quota rejects a pod or a volume. The event has no code for it.
pub const QUOTA: &str = "exceeded quota";
/// Failure events older than this are ignored. Kubernetes retries within 17 minutes, and repeats the event if the retry fails.
const EVENT_MAX_AGE: SignedDuration = SignedDuration::from_mins(20);
/// Agents report the new size of a volume within this time.
const SIZE_REPORT_LAG: SignedDuration = SignedDuration::from_mins(2);

/// Everything that one reconcile has observed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ObservedState {
    /// Name conflicts: objects that were not created for this database, but have names that it needs.
    pub taken: Vec<String>,
    /// Claims that new members would mount, but that do not belong to this database.
    pub in_the_way: Vec<String>,
    pub set: Option<ObservedStatefulSet>,
    /// The resolved `spec.from` of a new database, or why it cannot be resolved.
    pub origin: Option<Result<ResolvedOrigin, String>>,
    pub claims: Vec<Claim>,
    /// The agents' view of the cluster.
    pub view: Option<View>,
    /// The backup status that the primary reports.
    pub backups: Option<BackupStatus>,
    /// The backup status of the member that is running a requested backup.
    pub maker: Option<BackupStatus>,
    /// Each pod's restore status, while an in-place restore is requested.
    pub restores: BTreeMap<String, restore::RestoreReport>,
    /// The database's `Backup` objects, except snapshots.
    pub records: Vec<Backup>,
    /// The steps that save each Backup's UID and status in an annotation, or recover them from it.
    pub identities: Vec<super::plan::Step>,
    /// Unfinished snapshots.
    pub snapshots: Vec<snapshots::PendingSnapshot>,
    /// Scheduled snapshots, oldest first.
    pub planned: Vec<Backup>,
    /// The changes that the admission webhook has recorded for the audit log.
    pub changes: Vec<regent_journal::Reported>,
    /// The CronJobs that delete backups older than `backup.disposeAfter`.
    pub disposers: disposal::Disposers,
    /// The existing witness, even if the spec no longer asks for one.
    pub witness: Option<super::witness::ObservedWitness>,
    /// Why the pods could not mount the claim of a backup repository.
    pub unusable_claim: Option<String>,
    pub proxy: super::proxy::ObservedProxy,
    /// The application's password, once the cluster has one.
    pub password: Option<String>,
    /// A newly generated password for each account, in case one is needed.
    pub fresh: [String; 3],
    /// Accounts without a connection Secret, because an unrelated Secret has its name.
    pub untold: BTreeSet<Account>,
    /// The content of each account's connection Secret.
    pub told: BTreeMap<Account, Credentials>,
    /// Why a pod is not running, as Kubernetes reports it.
    pub trouble: Option<String>,
    /// Whether the database's ServiceAccount or NetworkPolicy is missing.
    pub lacks: bool,
    /// Ordinals of the pods at the StatefulSet's newest revision.
    pub renewed: BTreeSet<i32>,
    /// Whether a ready pod is labelled as primary.
    pub has_primary: bool,
    /// Pods whose role label is missing or `unknown`. The replica Service does not select them.
    pub unlabelled: Vec<String>,
    /// The node of each pod that has one.
    pub nodes: Vec<String>,
}

/// The parts of a database's StatefulSet that planning needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedStatefulSet {
    /// The hashes of the applied objects; see [`SPEC_HASH`].
    pub made_of: String,
    /// Tag of the server's image.
    pub version: String,
    /// The full name of the server's image.
    pub image: String,
    /// During a PostgreSQL major upgrade, the image of the previous version. The pods copy that version's binaries from it.
    pub older: Option<String>,
    /// The volume size in its claim template.
    pub storage: String,
    /// Pods below this ordinal are not updated.
    pub partition: i32,
    /// The pod count. For a stopped database, the count before it stopped.
    pub members: i32,
    /// The update revision, or `pending` until Kubernetes has seen the newest spec.
    pub revision: String,
    /// How the owner and reader accounts are created at bootstrap.
    pub others: ExtraAccounts,
    /// The source that the first member was restored from.
    pub from: Option<SourceLocation>,
    /// The servers' current CPU request and parameters.
    pub had: CurrentTuning,
    /// Whether the agents run as a dedicated user.
    pub own_user: bool,
    /// Whether all pods are updated and ready.
    pub rolled_out: bool,
}

/// One member's volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claim {
    pub name: String,
    /// The ordinal of its pod.
    pub number: i32,
    /// The requested size, in bytes.
    pub wanted: u64,
    /// The capacity, in bytes.
    pub has: u64,
    /// Whether the capacity changed so recently that agents may still report the old size.
    pub has_lately: bool,
    /// The value of the [`DATA_VERSION`] annotation; empty if unset.
    pub data: String,
    /// Whether the claim was deleted, and exists only until its pod ends.
    pub is_deleted: bool,
}

const PENDING_REVISION: &str = "pending";

impl ObservedStatefulSet {
    /// Whether its status still describes an earlier spec. Pods of the previous template then pass for updated ones.
    pub(super) fn has_stale_status(&self) -> bool {
        self.revision == PENDING_REVISION
    }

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
        let schema = volumes.iter().find(|volume| volume.name == SCHEMA).and_then(|volume| volume.projected.as_ref());
        let has_script =
            schema.and_then(|schema| schema.sources.as_ref()).is_some_and(|all| all.iter().any(|each| each.secret.is_some()));
        let mut variables = containers.iter().flat_map(|container| container.env.iter().flatten());
        let accounts = match variables.any(|variable| variable.name == OWNER) {
            true => ExtraAccounts::Agent,
            false if has_script => ExtraAccounts::Script,
            false => ExtraAccounts::None,
        };
        let annotation = |name: &str| {
            let annotations = spec.template.metadata.as_ref().and_then(|metadata| metadata.annotations.as_ref())?;
            annotations.get(&format!("regent.dev/{name}")).cloned()
        };
        let claim_of =
            |name| Some(volumes.iter().find(|volume| volume.name == name)?.persistent_volume_claim.clone()?.claim_name);
        let source =
            |url: &str| claim_of(FROM_VOLUME).or_else(|| claim_of(REPOSITORY_VOLUME)).filter(|_| url.contains("file://"));
        let from = annotation("from").map(|url| SourceLocation {
            claim: source(&url),
            store: url,
            secret: annotation("from-secret"),
            key_secret: annotation("from-key-secret"),
        });
        let is_seen = status.observed_generation == set.metadata.generation;
        let is_current = is_seen && status.update_revision == status.current_revision;
        Self {
            made_of: set.annotations().get(SPEC_HASH).cloned().unwrap_or_default(),
            version: image.as_deref().and_then(|image| image.rsplit_once(':')).map(|(_, tag)| tag.to_owned()).unwrap_or_default(),
            image: image.unwrap_or_default(),
            older: annotation("older-image"),
            storage: claim.map(requested_size).unwrap_or_default(),
            partition: spec.update_strategy.and_then(|strategy| strategy.rolling_update?.partition).unwrap_or(0),
            members: set.annotations().get(MEMBERS).and_then(|members| members.parse().ok()).unwrap_or(replicas),
            revision: if is_seen { status.update_revision.unwrap_or_default() } else { PENDING_REVISION.to_owned() },
            others: accounts,
            from,
            had: CurrentTuning {
                cpu: cpu.unwrap_or_default(),
                settings: annotation("server-settings").and_then(|all| serde_json::from_str(&all).ok()).unwrap_or_default(),
            },
            own_user: annotation("agent-user").is_some_and(|user| user != "database"),
            rolled_out: is_current && status.replicas == replicas && status.ready_replicas.unwrap_or(0) == replicas,
        }
    }
}

impl Claim {
    /// `None` unless the claim is the data volume of a member of `database`.
    #[must_use]
    pub fn of(claim: &PersistentVolumeClaim, database: &str) -> Option<Self> {
        let name = claim.name_any();
        let ordinal = name.strip_prefix("data-")?.strip_prefix(database)?.strip_prefix('-')?.parse().ok()?;
        let capacity = claim.status.as_ref().and_then(|status| status.capacity.as_ref()?.get("storage"));
        Some(Self {
            name,
            number: ordinal,
            has_lately: false,
            is_deleted: claim.metadata.deletion_timestamp.is_some(),
            wanted: parse_bytes(&requested_size(claim)).unwrap_or(0),
            has: capacity.and_then(|size| parse_bytes(&size.0)).unwrap_or(0),
            data: claim.annotations().get(DATA_VERSION).cloned().unwrap_or_default(),
        })
    }

    /// Like `of`, but also determines whether the capacity changed shortly before `now`.
    #[must_use]
    pub fn at(claim: &PersistentVolumeClaim, database: &str, now: Timestamp) -> Option<Self> {
        let status_writes = claim.managed_fields().iter().filter(|entry| entry.subresource.as_deref() == Some("status"));
        let changed = status_writes.filter_map(|entry| Some(entry.time.as_ref()?.0)).max();
        let is_recent = changed.is_some_and(|changed| now.duration_since(changed) < SIZE_REPORT_LAG);
        Some(Self { has_lately: is_recent, ..Self::of(claim, database)? })
    }
}

fn requested_size(claim: &PersistentVolumeClaim) -> String {
    let requests = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref());
    requests.and_then(|requests| requests.get("storage")).map(|size| size.0.clone()).unwrap_or_default()
}

/// Ordinals of the pods at this StatefulSet revision.
#[must_use]
pub fn updated_pods(pods: &[Pod], revision: &str) -> BTreeSet<i32> {
    let newest = pods.iter().filter(|pod| pod.labels().get("controller-revision-hash").is_some_and(|hash| hash == revision));
    newest.filter_map(|pod| pod.name_any().rsplit_once('-')?.1.parse().ok()).collect()
}

/// Whether a ready pod is labelled as primary.
#[must_use]
pub fn has_primary(pods: &[Pod]) -> bool {
    let is_ready = |pod: &Pod| {
        let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
        conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
    };
    pods.iter().any(|pod| is_ready(pod) && pod.labels().get(crate::names::ROLE).is_some_and(|role| role == "primary"))
}

pub(super) fn unlabelled_pods(pods: &[Pod]) -> Vec<String> {
    let lacks_role = |pod: &&Pod| pod.labels().get(crate::names::ROLE).is_none_or(|role| role == Role::Unknown.as_str());
    pods.iter().filter(lacks_role).map(Pod::name_any).collect()
}

/// The first reason why a pod does not run.
#[must_use]
pub fn pod_problem(pods: &[Pod]) -> Option<String> {
    pods.iter().find_map(|pod| {
        let status = pod.status.as_ref()?;
        let unschedulable = status.conditions.iter().flatten().find(|condition| {
            condition.type_ == "PodScheduled"
                && condition.status == "False"
                && condition.reason.as_deref() == Some("Unschedulable")
        });
        let containers = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
        let waiting = containers.filter_map(|container| Some((container, container.state.as_ref()?.waiting.as_ref()?)));
        // These reasons are normal while a pod starts.
        let stuck = waiting.filter(|(_, waiting)| {
            waiting.reason.as_deref().is_some_and(|reason| !matches!(reason, "ContainerCreating" | "PodInitializing"))
        });
        let describe = |reason: Option<&String>, message: Option<&String>| {
            [reason, message].into_iter().flatten().cloned().collect::<Vec<_>>().join(": ")
        };
        let name = pod.name_any();
        unschedulable
            .map(|condition| format!("pod {name} cannot be scheduled: {}", condition.message.clone().unwrap_or_default()))
            .or_else(|| {
                stuck
                    .map(|(container, waiting)| {
                        let lacks_image = waiting.reason.as_deref().is_some_and(|reason| reason.contains("Image"));
                        let remedy = match waiting.reason.as_deref() {
                            _ if lacks_image => format!(": correct {}, or let the node pull it", image_field(&container.name)),
                            Some("CrashLoopBackOff") => format!(": see kubectl logs {name} -c {} --previous", container.name),
                            _ => String::new(),
                        };
                        format!(
                            "pod {name}, container {}: {}{remedy}",
                            container.name,
                            describe(waiting.reason.as_ref(), waiting.message.as_ref())
                        )
                    })
                    .next()
            })
    })
}

/// Why Kubernetes cannot create a StatefulSet's pod or volume, from its recent events.
#[must_use]
pub fn creation_error(events: &[Event], now: Timestamp) -> Option<String> {
    let time_of = |event: &Event| {
        let at = event.last_timestamp.as_ref().map(|time| time.0).or_else(|| event.event_time.as_ref().map(|time| time.0));
        at.or_else(|| event.metadata.creation_timestamp.as_ref().map(|time| time.0))
    };
    let messages = events.iter().filter_map(|event| Some((time_of(event)?, event.message.as_deref()?)));
    let (_, message) = messages.filter(|(at, _)| now.duration_since(*at) < EVENT_MAX_AGE).max_by_key(|(at, _)| *at)?;
    let remedy = if message.contains(QUOTA) { ": ask for a larger quota, or request less of that resource" } else { "" };
    Some(format!("{message}{remedy}"))
}

/// The field that sets a container's image.
fn image_field(container: &str) -> &'static str {
    match container {
        "database" => "`version` or `image`",
        "exporter" => "`metrics.image`",
        _ if container.starts_with("regent-") => "`image` in Regent's chart",
        _ => "`pod`",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn exceeded_quota_is_reported_while_its_event_is_recent() {
        let event = |at: &str, message: &str| -> Event {
            let body = json!({ "metadata": {}, "involvedObject": {}, "lastTimestamp": at, "message": message });
            serde_json::from_value(body).unwrap()
        };
        let full = "create Pod shop-2 in StatefulSet shop failed error: pods \"shop-2\" is forbidden: exceeded quota: team, requested: requests.cpu=1";
        let events = [event("2026-01-01T11:00:00Z", "older"), event("2026-01-01T12:00:00Z", full)];
        let error_at = |now: &str| creation_error(&events, now.parse().unwrap());
        assert!(error_at("2026-01-01T12:10:00Z").is_some_and(|text| text.starts_with(full) && text.contains("a larger quota")));
        assert_eq!(error_at("2026-01-01T13:00:00Z"), None);
    }

    #[test]
    fn stuck_pod_is_reported_and_starting_pod_is_not() {
        let pod = |reason: &str| -> Pod {
            let waiting = json!({ "waiting": { "reason": reason, "message": "no such image" } });
            let status = json!({ "containerStatuses": [{ "name": "database", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": waiting }] });
            serde_json::from_value(json!({ "metadata": { "name": "shop-0" }, "status": status })).unwrap()
        };
        assert_eq!(pod_problem(&[pod("ContainerCreating")]), None);
        let problem = pod_problem(&[pod("PodInitializing"), pod("ErrImagePull")]).unwrap();
        assert!(
            problem.starts_with("pod shop-0, container database: ErrImagePull: no such image: correct `version`"),
            "{problem}"
        );
    }
}
