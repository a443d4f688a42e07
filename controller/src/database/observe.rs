//! Reads the observed state of one database.

mod agent_client;
mod disposal_jobs;
mod proxy;
mod snapshots;
mod witness;

use std::collections::BTreeMap;

pub use agent_client::AgentClient;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Event, PersistentVolumeClaim, Pod, Secret, ServiceAccount};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::api::{Api, ListParams, ObjectMeta};
use kube::core::NamespaceResourceScope;
use kube::{Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;

use super::audit;
use super::backup::disposal::Disposers;
use super::backup::volumes::claim_mount_error;
use super::backup::{Backup, Method, snapshot_disposal};
use super::connection::{self, Account, Credentials};
use super::kind::{Database, Origin};
use super::observed::{
    Claim, ObservedState, ObservedStatefulSet, creation_error, has_primary, pod_problem, unlabelled_pods, updated_pods,
};
use super::plan::running_primary;
use super::restore;
use super::restore::from_snapshot;
use super::restore::origin::{ResolvedOrigin, copy_secret, resolve};
use super::template::MANAGER;
use crate::client::{ApiError, call, find};
use crate::cluster::secrets::new_password;
pub use crate::compat::database_observe::*;
use crate::names::{self, ClusterName};

/// The objects from which an [`ObservedState`] was derived.
#[derive(Default)]
pub(super) struct LiveObjects {
    set: serde_json::Value,
    /// Without the witness's.
    pub(super) pods: Vec<Pod>,
    pub(super) claims: Vec<PersistentVolumeClaim>,
    pub(super) cluster_secret: Option<Secret>,
    /// Read only while a pod is pending.
    pub(super) mount_errors: Vec<Event>,
}

impl LiveObjects {
    /// Proves to an agent that the sender of `body` knows the password of the agent's account.
    pub(super) fn with_host_proof(&self, mut body: serde_json::Value) -> serde_json::Value {
        let passwords = self.cluster_secret.as_ref().and_then(|secret| secret_value(secret, "admin")).unwrap_or_default();
        body.sort_all_objects();
        let proof = regent_access::host_proof(passwords.lines().next().unwrap_or_default().trim_end(), &body.to_string());
        body[regent_access::HOST_PROOF] = proof.into();
        body
    }

    pub(super) fn claim_template(&self) -> Option<&serde_json::Value> {
        self.set["spec"]["volumeClaimTemplates"].get(0)
    }

    /// The members' pod template, or null.
    pub(super) fn template(&self) -> &serde_json::Value {
        &self.set["spec"]["template"]
    }
}

pub struct Observer<'a> {
    client: &'a Client,
    namespace: String,
    database: &'a Database,
    agent_port: u16,
}

impl<'a> Observer<'a> {
    /// `agent_port` is the agents' API port in their pods.
    #[must_use]
    pub fn new(client: &'a Client, database: &'a Database, agent_port: u16) -> Self {
        Self { client, namespace: database.namespace().unwrap_or_default(), database, agent_port }
    }

    /// Returns all state that planning needs, and a client for the agents.
    pub async fn observe(&self, cluster: &ClusterName) -> Result<(ObservedState, AgentClient), ApiError> {
        Box::pin(self.observe_all(cluster)).await.map(|(observed, agents, _)| (observed, agents))
    }

    pub(super) async fn observe_all(&self, cluster: &ClusterName) -> Result<(ObservedState, AgentClient, LiveObjects), ApiError> {
        let name = cluster.as_str();
        let set = self.get::<StatefulSet>(name).await?;
        let mut secrets = Vec::new();
        for account in Account::ALL {
            secrets.extend(self.get::<Secret>(&account.secret(name)).await?.map(|secret| (account, secret)));
        }
        let account = self.get::<ServiceAccount>(name).await?;
        let policy = self.get::<NetworkPolicy>(name).await?;
        let witness = self.witness_set(name).await?;
        let objects = [
            ("StatefulSet", set.as_ref().map(|found| &found.metadata)),
            ("StatefulSet", witness.as_ref().map(|found| &found.metadata)),
            ("ServiceAccount", account.as_ref().map(|found| &found.metadata)),
            ("NetworkPolicy", policy.as_ref().map(|found| &found.metadata)),
        ];
        // Earlier releases created no Secrets for the owner and reader accounts, so an unrelated Secret may have one of their
        // names. For an existing database, skip that account's Secret instead of blocking the database with a name conflict.
        let is_skipped = |(account, secret): &(Account, Secret)| {
            set.is_some() && *account != Account::Application && !self.is_ours(&secret.metadata)
        };
        let skipped = secrets.extract_if(.., |each| is_skipped(each)).map(|(account, _)| account).collect();
        let objects = objects.into_iter().chain(secrets.iter().map(|(_, secret)| ("Secret", Some(&secret.metadata))));
        let foreign = objects.filter_map(|(kind, found)| Some((kind, found.filter(|found| !self.is_ours(found))?)));
        let conflicts: Vec<String> =
            foreign.map(|(kind, found)| format!("{kind} {}", found.name.as_deref().unwrap_or_default())).collect();
        let members = set.as_ref().map_or(0, |set| ObservedStatefulSet::of(set).members);
        let foreign_claims = self.foreign_claims(name, members..self.database.spec.members).await?;
        let params = ListParams::default().labels(&format!("{}={name}", names::CLUSTER));
        let mut pods = self.list::<Pod>(&params).await?;
        let conflicts = if conflicts.is_empty() && set.is_none() {
            [foreign_claims.clone(), foreign_pods(name, &pods)].concat()
        } else {
            conflicts
        };
        if !conflicts.is_empty() {
            return Ok((
                ObservedState { taken: conflicts, ..ObservedState::default() },
                AgentClient::empty(self.agent_port),
                LiveObjects::default(),
            ));
        }
        let mut claims = self.list::<PersistentVolumeClaim>(&params).await?;
        claims.retain(|claim| !names::is_witness(claim.labels()));
        let recorded_origin = from_snapshot::recorded_origin(self.database, &claims);
        let origin = match &self.database.spec.from {
            Some(_) if set.is_none() && recorded_origin.is_some() => recorded_origin.map(Ok),
            // Resolve the source again if the StatefulSet was deleted with its volumes, or before its first server ran.
            Some(from) if from.store.is_none() && set.is_none() && (claims.is_empty() || !self.has_had_primary()) => {
                Some(Box::pin(self.resolve_origin(from)).await?)
            }
            _ => None,
        };
        let mut records = self.list::<Backup>(&ListParams::default()).await?;
        records.retain(|backup| backup.spec.database == name);
        let mut identities: Vec<_> = records.iter().filter_map(super::readiness::backfill_conditions).collect();
        identities.extend(records.iter_mut().flat_map(|backup| super::backup::identity::reconcile(self.database, backup)));
        let (changes, unannotated) =
            (audit::recent_changes(self.database, &records), snapshot_disposal::unannotated_snapshots(self.database, &records));
        let (snapshots, scheduled) = self.snapshots(&mut records).await;
        let secret = self.get::<Secret>(&cluster.shared()).await?;
        let agents =
            AgentClient::new(&pods, self.agent_port, self.get::<ConfigMap>(&cluster.shared()).await?.as_ref(), secret.as_ref());
        let view = agents.cluster_view().await;
        let witness_pods: Vec<Pod> = pods.extract_if(.., |pod| names::is_witness(pod.labels())).collect();
        let witness = self.witness(witness, &witness_pods).await;
        let primary = view.as_ref().and_then(running_primary);
        let backups = match primary.filter(|_| self.database.backup_config().is_some()) {
            Some(primary) => agents.backup_status(primary).await,
            None => None,
        };
        let primary_pod = pods.iter().find(|pod| pod.metadata.name.as_deref() == primary);
        let disposers = Box::pin(self.disposal_jobs(primary_pod, &agents)).await?;
        let running_on = records.iter().find(|record| record.is_running()).map(|record| record.state().by);
        let runner_status = match running_on {
            Some(pod) => agents.backup_status(&pod).await,
            None => None,
        };
        let renewed = set.as_ref().and_then(|set| Some(updated_pods(&pods, set.status.as_ref()?.update_revision.as_ref()?)));
        let (live_set, set) = (serde_json::json!(set), set.as_ref().map(ObservedStatefulSet::of));
        let is_restoring = restore::is_pending(self.database) || set.as_ref().is_some_and(|set| set.older.is_some());
        let restores = if is_restoring { agents.restore_reports().await } else { BTreeMap::new() };
        let lacks_pods =
            self.database.spec.running && set.as_ref().is_some_and(|set| pods.len() < usize::try_from(set.members).unwrap_or(0));
        let problem = match pod_problem(&pods) {
            None if lacks_pods => self.pod_creation_error(name).await,
            found => found,
        };
        let problem = match problem {
            None if view.is_none() => self.missing_init_scripts_error().await?,
            found => found,
        };
        let proxy = Box::pin(self.proxy(secret.as_ref(), &secrets)).await?;
        let unusable_claim = Box::pin(self.backup_claim_error(set.as_ref(), origin.as_ref())).await?;
        let observed = ObservedState {
            taken: conflicts,
            in_the_way: foreign_claims,
            renewed: renewed.unwrap_or_default(),
            set,
            origin,
            claims: claims.iter().filter_map(|claim| Claim::at(claim, name, Timestamp::now())).collect(),
            has_primary: has_primary(&pods),
            unlabelled: unlabelled_pods(&pods),
            nodes: pods.iter().filter_map(|pod| pod.spec.as_ref()?.node_name.clone()).collect(),
            lacks: account.is_none() || policy.is_none(),
            view,
            backups,
            maker: runner_status,
            restores,
            records,
            identities,
            snapshots,
            planned: scheduled,
            changes,
            proxy,
            witness,
            unusable_claim,
            disposers: Disposers { unannotated_snapshots: unannotated, ..disposers },
            password: secret.as_ref().and_then(|secret| secret_value(secret, "application")),
            fresh: [new_password(), new_password(), new_password()],
            untold: skipped,
            told: secrets.iter().map(|(account, secret)| (*account, credentials(secret))).collect(),
            trouble: problem,
        };
        let mount_errors = self.mount_errors(&pods).await;
        claims.retain(|claim| Claim::of(claim, name).is_some());
        Ok((observed, agents, LiveObjects { set: live_set, pods, claims, cluster_secret: secret, mount_errors }))
    }

    /// Only Events show why a volume cannot be mounted. They are read on a best-effort basis.
    async fn mount_errors(&self, pods: &[Pod]) -> Vec<Event> {
        if pods.iter().all(|pod| super::diagnosis::phase(pod) != Some("Pending")) {
            return Vec::new();
        }
        self.list(&ListParams::default().fields("involvedObject.kind=Pod,reason=FailedMount")).await.unwrap_or_default()
    }

    /// Claims that pods with these ordinals would mount by name, but that do not belong to the cluster `name`.
    async fn foreign_claims(&self, name: &str, ordinals: std::ops::Range<i32>) -> Result<Vec<String>, ApiError> {
        if ordinals.is_empty() {
            return Ok(Vec::new());
        }
        let others = ListParams::default().labels(&format!("{}!={name}", names::CLUSTER));
        let others = self.list::<PersistentVolumeClaim>(&others).await?;
        Ok(others
            .iter()
            .filter_map(|claim| Claim::of(claim, name))
            .filter(|claim| ordinals.contains(&claim.number))
            .map(|claim| format!("PersistentVolumeClaim {}", claim.name))
            .collect())
    }

    /// Why new pods would fail to mount the claim of the backup repository or of the restore source. While there is such an
    /// error, the StatefulSet is not updated, so that no running pod is replaced by one that cannot start.
    async fn backup_claim_error(
        &self,
        set: Option<&ObservedStatefulSet>,
        origin: Option<&Result<ResolvedOrigin, String>>,
    ) -> Result<Option<String>, ApiError> {
        let spec = &self.database.spec;
        let location = set.map_or_else(|| Some(&origin?.as_ref().ok()?.place), |set| set.from.as_ref());
        let source = spec.from.as_ref().and_then(|from| from.claim.as_ref().or_else(|| location?.claim.as_ref()));
        let repo = self.database.backup_config().and_then(|backup| backup.claim.as_ref());
        for name in repo.into_iter().chain(source).filter(|_| spec.running) {
            if let Some(reason) = claim_mount_error(name, find(self.client, &self.namespace, name).await?.as_ref(), spec.members)
            {
                return Ok(Some(reason));
            }
        }
        Ok(None)
    }

    /// Whether a primary has ever run, so that the database has its own data.
    fn has_had_primary(&self) -> bool {
        let data = self.database.status.as_ref().and_then(|status| status.data_version.as_deref());
        data.is_some_and(|version| !version.is_empty())
    }

    /// Whether the object was created for this Database, or left over from an earlier one with its name.
    pub(super) fn is_ours(&self, object: &ObjectMeta) -> bool {
        let labels = object.labels.as_ref();
        let is_managed = labels.and_then(|labels| labels.get(names::MANAGED_BY)).is_some_and(|manager| manager == MANAGER);
        let owners = object.owner_references.as_deref().unwrap_or_default();
        is_managed && (owners.is_empty() || owners.iter().any(|owner| Some(&owner.uid) == self.database.metadata.uid.as_ref()))
    }

    /// Resolves `spec.from`. The inner error is for the user to fix, and does not fail the reconcile.
    async fn resolve_origin(&self, from: &Origin) -> Result<Result<ResolvedOrigin, String>, ApiError> {
        let namespace = from.namespace.as_deref().unwrap_or(&self.namespace);
        match self.resolve_origin_in(namespace, from).await {
            Err(error) if error.code() == Some(403) => Ok(Err(format!(
                "Regent has no access to the namespace {namespace}: add it to `watchNamespaces` in the chart, or set `from: \
                 {{store: …}}`"
            ))),
            result => result,
        }
    }

    async fn resolve_origin_in(&self, namespace: &str, from: &Origin) -> Result<Result<ResolvedOrigin, String>, ApiError> {
        let api: Api<Backup> = Api::namespaced(self.client.clone(), namespace);
        let mut backups = call(format!("list Backups of {namespace}"), api.list(&ListParams::default())).await?.items;
        backups.iter_mut().for_each(super::backup::identity::recover);
        let backup = match &from.backup {
            Some(name) => match backups.iter().find(|backup| backup.name_any() == *name) {
                Some(backup) => Some(backup),
                None => return Ok(Err(format!("there is no Backup {name} in the namespace {namespace}"))),
            },
            None => None,
        };
        if let Some(snapshot) = backup.filter(|backup| backup.spec.method == Method::Snapshot) {
            return Box::pin(self.snapshot_origin(namespace, from, snapshot, &backups)).await;
        }
        self.repository_origin(namespace, from, backup, &backups).await
    }

    /// Resolves a source in a backup repository. `backups` are all those in `namespace`.
    async fn repository_origin(
        &self,
        namespace: &str,
        from: &Origin,
        backup: Option<&Backup>,
        backups: &[Backup],
    ) -> Result<Result<ResolvedOrigin, String>, ApiError> {
        let name = backup.map(|backup| &backup.spec.database).or(from.database.as_ref()).cloned().unwrap_or_default();
        let Some(source) = find::<Database>(self.client, namespace, &name).await? else {
            let remedy = "recreate this Database with the right name, or with `from: {store: …}` if only backups remain";
            return Ok(Err(format!("there is no Database {name} in the namespace {namespace}: {remedy}")));
        };
        let mut origin = match resolve(self.database, from, &source, backup, backups) {
            Ok(origin) if namespace != self.namespace => origin,
            result => return Ok(result),
        };
        for (secret, suffix) in [(&mut origin.place.secret, "from"), (&mut origin.place.key_secret, "from-key")] {
            let Some(original) = secret.as_mut() else { continue };
            let copy_name = format!("{}-{suffix}", self.database.name_any());
            if self.get::<Secret>(&copy_name).await?.is_some_and(|existing| !self.is_ours(&existing.metadata)) {
                return Ok(Err(format!(
                    "Secret {copy_name} exists and was not created for this Database: remove it, or choose another name"
                )));
            }
            let api: Api<Secret> = Api::namespaced(self.client.clone(), namespace);
            let Some(keys) = call(format!("read Secret {namespace}/{original}"), api.get_opt(original)).await? else {
                return Ok(Err(format!(
                    "there is no Secret {original} in the namespace {namespace}: it is needed to read the backups of {name}"
                )));
            };
            origin.keys.push(copy_secret(self.database, &copy_name, &keys));
            *original = copy_name;
        }
        Ok(Ok(origin))
    }

    /// Why the StatefulSet cannot create a pod. Only Events show that, and they are read on a best-effort basis.
    async fn pod_creation_error(&self, set: &str) -> Option<String> {
        let params = format!("involvedObject.kind=StatefulSet,involvedObject.name={set},reason=FailedCreate");
        let events = self.list::<Event>(&ListParams::default().fields(&params)).await;
        let events = events.inspect_err(|error| tracing::debug!(%error, "cannot list events")).ok()?;
        creation_error(&events, Timestamp::now())
    }

    /// An error message if the `initScripts` ConfigMap is missing. Pods wait for it without reporting an error themselves.
    async fn missing_init_scripts_error(&self) -> Result<Option<String>, ApiError> {
        let Some(name) = &self.database.spec.first_schema else { return Ok(None) };
        let found = self.get::<ConfigMap>(name).await?;
        Ok(found
            .is_none()
            .then(|| format!("there is no ConfigMap {name} with the initial schema: create it so that the servers can start")))
    }

    pub(super) async fn get<K>(&self, name: &str) -> Result<Option<K>, ApiError>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + DeserializeOwned + std::fmt::Debug,
    {
        let api: Api<K> = Api::namespaced(self.client.clone(), &self.namespace);
        call(format!("read {} {}/{name}", K::kind(&()), self.namespace), api.get_opt(name)).await
    }

    async fn list<K>(&self, params: &ListParams) -> Result<Vec<K>, ApiError>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + DeserializeOwned + std::fmt::Debug,
    {
        let api: Api<K> = Api::namespaced(self.client.clone(), &self.namespace);
        Ok(call(format!("list {} of {}", K::plural(&()), self.namespace), api.list(params)).await?.items)
    }
}

/// Pods of another StatefulSet with the same cluster name. They conflict: this Database would use their Secret and control their
/// agents.
fn foreign_pods(name: &str, pods: &[Pod]) -> Vec<String> {
    let own = [name.to_owned(), names::witness_set_name(name)];
    let is_foreign =
        |pod: &&Pod| pod.owner_references().iter().any(|owner| owner.kind == "StatefulSet" && !own.contains(&owner.name));
    pods.iter().filter(is_foreign).map(|pod| format!("Pod {}", pod.name_any())).collect()
}

pub(super) fn secret_value(secret: &Secret, key: &str) -> Option<String> {
    String::from_utf8(secret.data.as_ref()?.get(key)?.0.clone()).ok()
}

pub(super) fn credentials(secret: &Secret) -> Credentials {
    let value = |key: &str| secret_value(secret, key).unwrap_or_default();
    let annotation = |name: &str| secret.annotations().get(name).cloned().unwrap_or_default();
    let pending = secret_value(secret, connection::NEXT_PASSWORD).filter(|next| !next.is_empty());
    // The URI still has the password that the controller published.
    let (password, next) = match (value("password"), connection::password_in(&value("uri"))) {
        (edited, Some(published)) if edited != published => {
            let edited = edited.trim_end_matches(['\r', '\n']);
            (String::new(), Some(if edited.is_empty() { published } else { edited.to_owned() }))
        }
        (password, _) => (password, pending),
    };
    Credentials {
        user: value("user"),
        password,
        next,
        asked: annotation(connection::ROTATION_REQUEST),
        old_until: Some(annotation(connection::OLD_UNTIL)).filter(|until| !until.is_empty()),
        began: annotation(connection::CLUSTER_PASSWORD_HASH),
        life: annotation(connection::INCARNATION).parse().unwrap_or_default(),
    }
}
