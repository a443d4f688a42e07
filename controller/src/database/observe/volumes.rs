//! Reads the observed state of snapshots.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::{DynamicObject, ListParams};

use super::Looker;
use crate::client::{ApiError, call, find};
use crate::cluster::api::Objects;
use crate::cluster::objects::Kind;
use crate::database::backup::identity::first_uid;
use crate::database::backup::schedule::ASKED_BY;
use crate::database::backup::snapshots::{Taken, Trial, Wish, check, is_over};
use crate::database::backup::{Backup, Method};
use crate::database::kind::{Database, Origin};
use crate::database::observed::trouble;
use crate::database::restore::from_snapshot;
use crate::database::restore::origin::Found;
use crate::database::template::MAKER;
use crate::names;

/// Snapshots that are seen to at the same time: each costs some questions. The oldest come first, but for those that the storage has cut
/// already: to store or to read them may take hours.
const AT_ONCE: usize = 4;
/// The label by which the pods of a Job are found.
const JOB: &str = "batch.kubernetes.io/job-name";
/// With which `regent` says that something has failed. Whoever was killed has said nothing.
const REFUSED: i32 = 1;

// === impl Looker ===

impl Looker<'_> {
    /// Takes all that are snapshots out of `records`; returns those of this database that are not finished, and those that it has asked for
    /// by itself. What cannot be read of them is told, and keeps nobody from seeing to the database.
    pub(super) async fn snapshots(&self, records: &mut Vec<Backup>) -> (Vec<Wish>, Vec<Backup>) {
        let own = self.database.name_any();
        let mut all: Vec<Backup> = records.extract_if(.., |record| record.spec.method == Method::Snapshot).collect();
        all.retain(|record| record.spec.database == own && record.metadata.deletion_timestamp.is_none());
        all.sort_by_key(ResourceExt::creation_timestamp);
        let is_planned = |record: &&Backup| {
            let made = record.labels().get(names::MANAGED_BY).is_some_and(|maker| maker == MAKER);
            made && record.annotations().get(ASKED_BY) == self.database.metadata.uid.as_ref()
        };
        let planned = all.iter().filter(is_planned).cloned().collect();
        all.retain(|record| !is_over(record));
        all.sort_by_key(|record| !record.state().at.is_empty());
        all.truncate(AT_ONCE);
        let mut wishes = Vec::new();
        for backup in all {
            let volume = self.taken(&self.namespace, &backup).await.map(|found| found.map(|(taken, _)| taken));
            let trial = match &volume {
                Ok(Some(volume)) if volume.ready => {
                    self.trial(&backup).await.unwrap_or_else(|error| Trial::Runs(error.to_string()))
                }
                _ => Trial::None,
            };
            wishes.push(Wish { backup, volume: volume.map_err(|error| error.to_string()), trial });
        }
        (wishes, planned)
    }

    /// The VolumeSnapshot in the place of that of `backup`.
    async fn taken(&self, namespace: &str, backup: &Backup) -> Result<Option<(Taken, DynamicObject)>, ApiError> {
        let found = match Objects::new(self.client.clone(), namespace).get(Kind::VolumeSnapshot, &backup.name_any()).await {
            // Nor is there the kind.
            Err(error) if error.code() == Some(404) => None,
            found => found?,
        };
        Ok(found.map(|found| (Taken::of(backup, &found), found)))
    }

    async fn trial(&self, backup: &Backup) -> Result<Trial, ApiError> {
        let name = check(&first_uid(backup));
        let Some(job) = self.get::<Job>(&name).await? else { return Ok(Trial::None) };
        let conditions = job.status.and_then(|status| status.conditions).unwrap_or_default();
        let is = |type_: &str| conditions.iter().find(|condition| condition.type_ == type_ && condition.status == "True");
        if is("Complete").is_some() {
            return Ok(Trial::Good);
        }
        let pods = self.list::<Pod>(&ListParams::default().labels(&format!("{JOB}={name}"))).await?;
        let Some(failed) = is("Failed") else { return Ok(Trial::Runs(trouble(&pods).unwrap_or_default())) };
        let killed = || Trial::Untold(failed.message.clone().unwrap_or_else(|| "its pod was terminated".to_owned()));
        Ok(last_words(&pods).map_or_else(killed, Trial::Bad))
    }

    /// What a new database gets of the snapshot `backup`; `backups` are all of that namespace.
    pub(super) async fn of_snapshot(
        &self,
        namespace: &str,
        from: &Origin,
        backup: &Backup,
        backups: &[Backup],
    ) -> Result<Result<Found, String>, ApiError> {
        if namespace != self.namespace {
            let groups = call("list the API groups", self.client.list_api_groups()).await?;
            if let Err(why) = from_snapshot::same_user(self.database, namespace, &backup.spec.database, &groups) {
                return Ok(Err(why));
            }
        }
        let seen = self.taken(namespace, backup).await?;
        // It may be gone, and the snapshot outlives it.
        let other = find::<Database>(self.client, namespace, &backup.spec.database).await?;
        let found = from_snapshot::found(self.database, from, backup, seen.as_ref().map(|(taken, _)| taken), other.as_ref());
        let (mut found, theirs) = match found {
            Ok(found) => (found, seen.map(|(_, theirs)| theirs)),
            Err(why) => return Ok(Err(why)),
        };
        if from.at.is_some() {
            let store = Origin { database: Some(backup.spec.database.clone()), ..from.clone() };
            match self.of_store(namespace, &store, None, backups).await? {
                Ok(log) => from_snapshot::add(&mut found, log),
                Err(why) => return Ok(Err(why)),
            }
        }
        let mut snapshot = backup.name_any();
        if namespace != self.namespace {
            let content = theirs.as_ref().and_then(|theirs| theirs.data["status"]["boundVolumeSnapshotContentName"].as_str());
            let Some(content) = content else {
                return Ok(Err(format!("VolumeSnapshot {namespace}/{snapshot} is not bound to a VolumeSnapshotContent yet")));
            };
            let content = match self.content(content).await? {
                Ok(content) => content,
                Err(why) => return Ok(Err(why)),
            };
            match from_snapshot::import(self.database, &content) {
                Ok((name, objects)) => (snapshot, found.volumes) = (name, objects),
                Err(why) => return Ok(Err(why)),
            }
        }
        let first = from_snapshot::first(self.database, &found, &snapshot);
        found.volumes.push(first);
        Ok(Ok(found))
    }

    /// The object of no namespace that stands for a snapshot.
    async fn content(&self, name: &str) -> Result<Result<DynamicObject, String>, ApiError> {
        let found = Objects::new(self.client.clone(), &self.namespace).get(Kind::VolumeSnapshotContent, name).await;
        match found {
            Ok(Some(content)) => Ok(Ok(content)),
            Ok(None) => Ok(Err(format!("there is no VolumeSnapshotContent {name} any more: take another snapshot"))),
            Err(error) if error.code() == Some(403) => Ok(Err(
                "Regent may not use snapshots across namespaces: set databases.snapshotsAcrossNamespaces in the chart, or \
                 create the database in the snapshot's namespace"
                    .to_owned(),
            )),
            Err(error) => Err(error),
        }
    }
}

/// Of the container that has refused the copy last: its last line.
fn last_words(pods: &[Pod]) -> Option<String> {
    let statuses = pods.iter().filter_map(|pod| pod.status.as_ref());
    let containers =
        statuses.flat_map(|status| status.init_container_statuses.iter().chain(&status.container_statuses).flatten());
    let ended =
        containers.filter_map(|container| container.state.as_ref()?.terminated.as_ref()).filter(|end| end.exit_code == REFUSED);
    let last = ended.max_by_key(|end| end.finished_at.clone())?;
    let line = last.message.as_deref()?.lines().rfind(|line| !line.trim().is_empty())?;
    Some(line.trim().to_owned())
}
