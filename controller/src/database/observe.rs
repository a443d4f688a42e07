//! Reads the observed state of one database.

mod disposers;
mod proxy;
mod reach;
mod volumes;
mod witness;

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Event, PersistentVolumeClaim, Pod, Secret, ServiceAccount};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::api::{Api, ListParams, ObjectMeta};
use kube::core::NamespaceResourceScope;
use kube::{Client, Resource, ResourceExt};
pub use reach::Reach;
use serde::de::DeserializeOwned;

use super::audit;
use super::backup::disposal::Disposers;
use super::backup::volumes::obstacle;
use super::backup::{Backup, Method, snapshot_disposal};
use super::connection::{self, Account, Told};
use super::kind::{Database, Origin};
use super::observed::{Claim, ObservedState, Set, has_primary, refused_pod, renewed, trouble, unlabelled};
use super::plan::server;
use super::restore;
use super::restore::from_snapshot;
use super::restore::origin::{Found, copy, found};
use super::template::MAKER;
use crate::client::{ApiError, call, find};
use crate::cluster::secrets::password;
use crate::names::{self, ClusterName};

/// Looks at the objects of one namespace.
pub struct Looker<'a> {
    client: &'a Client,
    namespace: String,
    database: &'a Database,
    agent_port: u16,
}

// === impl Looker ===

impl<'a> Looker<'a> {
    /// For one database, whose agents answer at `agent_port` of their pods.
    #[must_use]
    pub fn new(client: &'a Client, database: &'a Database, agent_port: u16) -> Self {
        Self { client, namespace: database.namespace().unwrap_or_default(), database, agent_port }
    }

    /// Everything that decisions need, and a way to the agents.
    ///
    /// # Errors
    /// When the API server does not tell.
    pub async fn look(&self, cluster: &ClusterName) -> Result<(ObservedState, Reach), ApiError> {
        let name = cluster.as_str();
        let set = self.get::<StatefulSet>(name).await?;
        let mut secrets = Vec::new();
        for account in Account::ALL {
            secrets.extend(self.get::<Secret>(&account.secret(name)).await?.map(|secret| (account, secret)));
        }
        let account = self.get::<ServiceAccount>(name).await?;
        let policy = self.get::<NetworkPolicy>(name).await?;
        let witness = self.witness_set(name).await?;
        let places = [
            ("StatefulSet", set.as_ref().map(|found| &found.metadata)),
            ("StatefulSet", witness.as_ref().map(|found| &found.metadata)),
            ("ServiceAccount", account.as_ref().map(|found| &found.metadata)),
            ("NetworkPolicy", policy.as_ref().map(|found| &found.metadata)),
        ];
        // An older database goes on without those that came later.
        let is_later = |(account, secret): &(Account, Secret)| {
            set.is_some() && *account != Account::Application && !self.is_ours(&secret.metadata)
        };
        let untold = secrets.extract_if(.., |one| is_later(one)).map(|(account, _)| account).collect();
        let places = places.into_iter().chain(secrets.iter().map(|(_, secret)| ("Secret", Some(&secret.metadata))));
        let theirs = places.filter_map(|(kind, found)| Some((kind, found.filter(|found| !self.is_ours(found))?)));
        let taken: Vec<String> =
            theirs.map(|(kind, found)| format!("{kind} {}", found.name.as_deref().unwrap_or_default())).collect();
        let has = set.as_ref().map_or(0, |set| Set::of(set).members);
        let in_the_way = self.foreign_claims(name, has..self.database.spec.members).await?;
        let of_it = ListParams::default().labels(&format!("{}={name}", names::CLUSTER));
        let mut pods = self.list::<Pod>(&of_it).await?;
        let taken =
            if taken.is_empty() && set.is_none() { [in_the_way.clone(), foreign_pods(name, &pods)].concat() } else { taken };
        if !taken.is_empty() {
            return Ok((ObservedState { taken, ..ObservedState::default() }, Reach::nobody(self.agent_port)));
        }
        let mut claims = self.list::<PersistentVolumeClaim>(&of_it).await?;
        claims.retain(|claim| !names::is_witness(claim.labels()));
        let begun = from_snapshot::begun(self.database, &claims);
        let origin = match &self.database.spec.from {
            Some(_) if set.is_none() && begun.is_some() => begun.map(Ok),
            // A StatefulSet that somebody has deleted before the first server ran, or with its volumes, must not come back without it.
            Some(from) if from.store.is_none() && set.is_none() && (claims.is_empty() || !self.has_served()) => {
                Some(Box::pin(self.origin(from)).await?)
            }
            _ => None,
        };
        let mut records = self.list::<Backup>(&ListParams::default()).await?;
        records.retain(|backup| backup.spec.database == name);
        let mut identities: Vec<_> = records.iter().filter_map(super::readiness::refresh).collect();
        identities.extend(records.iter_mut().flat_map(|backup| super::backup::identity::reconcile(self.database, backup)));
        let (changes, unmarked) = (audit::changes(self.database, &records), snapshot_disposal::unmarked(self.database, &records));
        let (snapshots, planned) = self.snapshots(&mut records).await;
        let secret = self.get::<Secret>(&cluster.shared()).await?;
        let reach = Reach::new(&pods, self.agent_port, self.get::<ConfigMap>(&cluster.shared()).await?.as_ref(), secret.as_ref());
        let view = reach.view().await;
        let witness_pods: Vec<Pod> = pods.extract_if(.., |pod| names::is_witness(pod.labels())).collect();
        let witness = self.witness(witness, &witness_pods).await;
        let primary = view.as_ref().and_then(server);
        let backups = match primary.filter(|_| self.database.saves().is_some()) {
            Some(primary) => reach.backups(primary).await,
            None => None,
        };
        let primary_pod = pods.iter().find(|pod| pod.metadata.name.as_deref() == primary);
        let disposers = Box::pin(self.disposers(primary_pod, &reach)).await?;
        let making = records.iter().find(|record| record.is_being_made()).map(|record| record.state().by);
        let maker = match making {
            Some(pod) => reach.backups(&pod).await,
            None => None,
        };
        let set = set.as_ref().map(Set::of);
        let is_open = restore::is_open(self.database) || set.as_ref().is_some_and(|set| set.older.is_some());
        let restores = if is_open { reach.restores().await } else { BTreeMap::new() };
        let missing =
            self.database.spec.running && set.as_ref().is_some_and(|set| pods.len() < usize::try_from(set.members).unwrap_or(0));
        let trouble = match trouble(&pods) {
            None if missing => self.not_made(name).await,
            found => found,
        };
        let trouble = match trouble {
            None if view.is_none() => self.missing_schema().await?,
            found => found,
        };
        let proxy = Box::pin(self.proxy(secret.as_ref(), &secrets)).await?;
        let unusable_claim = Box::pin(self.unusable_claim(set.as_ref(), origin.as_ref())).await?;
        let seen = ObservedState {
            taken,
            in_the_way,
            renewed: set.as_ref().map(|set| renewed(&pods, &set.revision)).unwrap_or_default(),
            set,
            origin,
            claims: claims.iter().filter_map(|claim| Claim::at(claim, name, Timestamp::now())).collect(),
            has_primary: has_primary(&pods),
            unlabelled: unlabelled(&pods),
            nodes: pods.iter().filter_map(|pod| pod.spec.as_ref()?.node_name.clone()).collect(),
            lacks: account.is_none() || policy.is_none(),
            view,
            backups,
            maker,
            restores,
            records,
            identities,
            snapshots,
            planned,
            changes,
            proxy,
            witness,
            unusable_claim,
            disposers: Disposers { unmarked, ..disposers },
            password: secret.as_ref().and_then(|secret| text(secret, "application")),
            fresh: [password(), password(), password()],
            untold,
            told: secrets.iter().map(|(account, secret)| (*account, told(secret))).collect(),
            trouble,
        };
        Ok((seen, reach))
    }

    /// Claims that the pods of these numbers would mount by their names, and that are not of a cluster of this name.
    async fn foreign_claims(&self, name: &str, numbers: std::ops::Range<i32>) -> Result<Vec<String>, ApiError> {
        if numbers.is_empty() {
            return Ok(Vec::new());
        }
        let others = ListParams::default().labels(&format!("{}!={name}", names::CLUSTER));
        let others = self.list::<PersistentVolumeClaim>(&others).await?;
        Ok(others
            .iter()
            .filter_map(|claim| Claim::of(claim, name))
            .filter(|claim| numbers.contains(&claim.number))
            .map(|claim| format!("PersistentVolumeClaim {}", claim.name))
            .collect())
    }

    /// Checked before a running pod is replaced by one that could not start.
    async fn unusable_claim(
        &self,
        set: Option<&Set>,
        origin: Option<&Result<Found, String>>,
    ) -> Result<Option<String>, ApiError> {
        let spec = &self.database.spec;
        let place = set.map_or_else(|| Some(&origin?.as_ref().ok()?.place), |set| set.from.as_ref());
        let source = spec.from.as_ref().and_then(|from| from.claim.as_ref().or_else(|| place?.claim.as_ref()));
        let own = self.database.saves().and_then(|backup| backup.claim.as_ref());
        for name in own.into_iter().chain(source).filter(|_| spec.running) {
            if let Some(why) = obstacle(name, find(self.client, &self.namespace, name).await?.as_ref(), spec.members) {
                return Ok(Some(why));
            }
        }
        Ok(None)
    }

    /// Whether there are data of its own.
    fn has_served(&self) -> bool {
        let data = self.database.status.as_ref().and_then(|status| status.data_version.as_deref());
        data.is_some_and(|version| !version.is_empty())
    }

    /// Made for this very object, or left over from one of its name.
    fn is_ours(&self, found: &ObjectMeta) -> bool {
        let labels = found.labels.as_ref();
        let made = labels.and_then(|labels| labels.get(names::MANAGED_BY)).is_some_and(|maker| maker == MAKER);
        let owners = found.owner_references.as_deref().unwrap_or_default();
        made && (owners.is_empty() || owners.iter().any(|owner| Some(&owner.uid) == self.database.metadata.uid.as_ref()))
    }

    /// The other database whose backups it begins with. What a person must change is no failure of this look.
    async fn origin(&self, from: &Origin) -> Result<Result<Found, String>, ApiError> {
        let namespace = from.namespace.as_deref().unwrap_or(&self.namespace);
        match self.origin_in(namespace, from).await {
            Err(error) if error.code() == Some(403) => Ok(Err(format!(
                "Regent has no access to the namespace {namespace}: add it to `watchNamespaces` in the chart, or set `from: \
                 {{store: …}}`"
            ))),
            found => found,
        }
    }

    async fn origin_in(&self, namespace: &str, from: &Origin) -> Result<Result<Found, String>, ApiError> {
        let api: Api<Backup> = Api::namespaced(self.client.clone(), namespace);
        let mut backups = call(format!("list Backups of {namespace}"), api.list(&ListParams::default())).await?.items;
        backups.iter_mut().for_each(super::backup::identity::recall);
        let backup = match &from.backup {
            Some(name) => match backups.iter().find(|backup| backup.name_any() == *name) {
                Some(backup) => Some(backup),
                None => return Ok(Err(format!("there is no Backup {name} in the namespace {namespace}"))),
            },
            None => None,
        };
        if let Some(snapshot) = backup.filter(|backup| backup.spec.method == Method::Snapshot) {
            return Box::pin(self.of_snapshot(namespace, from, snapshot, &backups)).await;
        }
        self.of_store(namespace, from, backup, &backups).await
    }

    /// `backups` are all of that namespace.
    async fn of_store(
        &self,
        namespace: &str,
        from: &Origin,
        backup: Option<&Backup>,
        backups: &[Backup],
    ) -> Result<Result<Found, String>, ApiError> {
        let name = backup.map(|backup| &backup.spec.database).or(from.database.as_ref()).cloned().unwrap_or_default();
        let Some(other) = find::<Database>(self.client, namespace, &name).await? else {
            let words = "recreate this Database with the right name, or with `from: {store: …}` if only backups remain";
            return Ok(Err(format!("there is no Database {name} in the namespace {namespace}: {words}")));
        };
        let mut found = match found(self.database, from, &other, backup, backups) {
            Ok(found) if namespace != self.namespace => found,
            done => return Ok(done),
        };
        for (secret, suffix) in [(&mut found.place.secret, "from"), (&mut found.place.key_secret, "from-key")] {
            let Some(theirs) = secret.as_mut() else { continue };
            let own = format!("{}-{suffix}", self.database.name_any());
            if self.get::<Secret>(&own).await?.is_some_and(|there| !self.is_ours(&there.metadata)) {
                return Ok(Err(format!(
                    "Secret {own} exists and was not created for this Database: remove it, or choose another name"
                )));
            }
            let api: Api<Secret> = Api::namespaced(self.client.clone(), namespace);
            let Some(keys) = call(format!("read Secret {namespace}/{theirs}"), api.get_opt(theirs)).await? else {
                return Ok(Err(format!(
                    "there is no Secret {theirs} in the namespace {namespace}: it is needed to read the backups of {name}"
                )));
            };
            found.keys.push(copy(self.database, &own, &keys));
            *theirs = own;
        }
        Ok(Ok(found))
    }

    /// Why there are fewer pods than there shall be: only events tell. Nothing depends on them.
    async fn not_made(&self, set: &str) -> Option<String> {
        let of_it = format!("involvedObject.kind=StatefulSet,involvedObject.name={set},reason=FailedCreate");
        let events = self.list::<Event>(&ListParams::default().fields(&of_it)).await;
        let events = events.inspect_err(|error| tracing::debug!(%error, "cannot list events")).ok()?;
        refused_pod(&events, Timestamp::now())
    }

    /// Pods wait for it without a word.
    async fn missing_schema(&self) -> Result<Option<String>, ApiError> {
        let Some(name) = &self.database.spec.first_schema else { return Ok(None) };
        let found = self.get::<ConfigMap>(name).await?;
        Ok(found
            .is_none()
            .then(|| format!("there is no ConfigMap {name} with the initial schema: create it so that the servers can start")))
    }

    async fn get<K>(&self, name: &str) -> Result<Option<K>, ApiError>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + DeserializeOwned + std::fmt::Debug,
    {
        let api: Api<K> = Api::namespaced(self.client.clone(), &self.namespace);
        call(format!("read {} {}/{name}", K::kind(&()), self.namespace), api.get_opt(name)).await
    }

    async fn list<K>(&self, of_it: &ListParams) -> Result<Vec<K>, ApiError>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + DeserializeOwned + std::fmt::Debug,
    {
        let api: Api<K> = Api::namespaced(self.client.clone(), &self.namespace);
        Ok(call(format!("list {} of {}", K::plural(&()), self.namespace), api.list(of_it)).await?.items)
    }
}

/// Members of another StatefulSet whose cluster has this name. A Database would share its Secret and command its agents.
fn foreign_pods(name: &str, pods: &[Pod]) -> Vec<String> {
    let own = [name.to_owned(), names::witness_set(name)];
    let is_foreign =
        |pod: &&Pod| pod.owner_references().iter().any(|owner| owner.kind == "StatefulSet" && !own.contains(&owner.name));
    pods.iter().filter(is_foreign).map(|pod| format!("Pod {}", pod.name_any())).collect()
}

fn text(secret: &Secret, key: &str) -> Option<String> {
    String::from_utf8(secret.data.as_ref()?.get(key)?.0.clone()).ok()
}

fn told(secret: &Secret) -> Told {
    let said = |key: &str| text(secret, key).unwrap_or_default();
    let noted = |name: &str| secret.annotations().get(name).cloned().unwrap_or_default();
    Told {
        user: said("user"),
        password: said("password"),
        next: text(secret, connection::NEXT).filter(|next| !next.is_empty()),
        asked: noted(connection::ASKED),
        old_until: Some(noted(connection::OLD_UNTIL)).filter(|until| !until.is_empty()),
        began: noted(connection::BEGAN),
        life: noted(connection::LIFE).parse().unwrap_or_default(),
    }
}
