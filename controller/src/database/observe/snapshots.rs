//! Reads the observed state of snapshots.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::{DynamicObject, ListParams};

use super::Observer;
use crate::client::{ApiError, call, find};
use crate::cluster::api::Objects;
use crate::cluster::objects::Kind;
use crate::database::backup::identity::original_uid;
use crate::database::backup::schedule::SCHEDULED_BY;
use crate::database::backup::snapshots::{PendingSnapshot, SnapshotInfo, Verification, is_finished, verify_job_name};
use crate::database::backup::{Backup, Method};
use crate::database::kind::{Database, Origin};
use crate::database::observed::pod_problem;
use crate::database::restore::from_snapshot;
use crate::database::restore::origin::ResolvedOrigin;
use crate::database::template::MANAGER;
use crate::names;

/// The most snapshots that one reconcile handles, because each costs several API calls. Snapshots that are not taken yet have
/// priority, oldest first, because saving or verifying the others may take hours.
const MAX_PENDING_SNAPSHOTS: usize = 4;
const JOB_LABEL: &str = "batch.kubernetes.io/job-name";
/// The exit code with which `regent` reports a failure. Other codes, as after a kill, do not prove that the snapshot is bad.
const FAILURE_EXIT_CODE: i32 = 1;

impl Observer<'_> {
    /// Removes all snapshots from `records`. Returns this database's unfinished ones and its scheduled ones. Read errors are
    /// reported per snapshot, and do not fail the reconcile.
    pub(super) async fn snapshots(&self, records: &mut Vec<Backup>) -> (Vec<PendingSnapshot>, Vec<Backup>) {
        let name = self.database.name_any();
        let mut all: Vec<Backup> = records.extract_if(.., |record| record.spec.method == Method::Snapshot).collect();
        all.retain(|record| record.spec.database == name && record.metadata.deletion_timestamp.is_none());
        all.sort_by_key(ResourceExt::creation_timestamp);
        let is_scheduled = |record: &&Backup| {
            let is_managed = record.labels().get(names::MANAGED_BY).is_some_and(|manager| manager == MANAGER);
            is_managed && record.annotations().get(SCHEDULED_BY) == self.database.metadata.uid.as_ref()
        };
        let scheduled = all.iter().filter(is_scheduled).cloned().collect();
        all.retain(|record| !is_finished(record));
        all.sort_by_key(|record| !record.state().at.is_empty());
        all.truncate(MAX_PENDING_SNAPSHOTS);
        let mut pending = Vec::new();
        for backup in all {
            let volume = self.get_snapshot(&self.namespace, &backup).await.map(|found| found.map(|(info, _)| info));
            let verification = match &volume {
                Ok(Some(volume)) if volume.ready => {
                    self.verification_state(&backup).await.unwrap_or_else(|error| Verification::Runs(error.to_string()))
                }
                _ => Verification::None,
            };
            pending.push(PendingSnapshot { backup, volume: volume.map_err(|error| error.to_string()), trial: verification });
        }
        (pending, scheduled)
    }

    /// Reads the VolumeSnapshot that has the name of `backup`.
    async fn get_snapshot(&self, namespace: &str, backup: &Backup) -> Result<Option<(SnapshotInfo, DynamicObject)>, ApiError> {
        let found = match Objects::new(self.client.clone(), namespace).get(Kind::VolumeSnapshot, &backup.name_any()).await {
            // The VolumeSnapshot CRD is not installed.
            Err(error) if error.code() == Some(404) => None,
            found => found?,
        };
        Ok(found.map(|found| (SnapshotInfo::of(backup, &found), found)))
    }

    async fn verification_state(&self, backup: &Backup) -> Result<Verification, ApiError> {
        let name = verify_job_name(&original_uid(backup));
        let Some(job) = self.get::<Job>(&name).await? else { return Ok(Verification::None) };
        let conditions = job.status.and_then(|status| status.conditions).unwrap_or_default();
        let find_true = |type_: &str| conditions.iter().find(|condition| condition.type_ == type_ && condition.status == "True");
        if find_true("Complete").is_some() {
            return Ok(Verification::Good);
        }
        let pods = self.list::<Pod>(&ListParams::default().labels(&format!("{JOB_LABEL}={name}"))).await?;
        let Some(failed) = find_true("Failed") else { return Ok(Verification::Runs(pod_problem(&pods).unwrap_or_default())) };
        let killed = || Verification::Untold(failed.message.clone().unwrap_or_else(|| "its pod was terminated".to_owned()));
        Ok(exit_message(&pods).map_or_else(killed, Verification::Bad))
    }

    /// Resolves the snapshot `backup` as the source of a new database. `backups` are all those in `namespace`.
    pub(super) async fn snapshot_origin(
        &self,
        namespace: &str,
        from: &Origin,
        backup: &Backup,
        backups: &[Backup],
    ) -> Result<Result<ResolvedOrigin, String>, ApiError> {
        if namespace != self.namespace {
            let groups = call("list the API groups", self.client.list_api_groups()).await?;
            if let Err(reason) = from_snapshot::check_file_ownership(self.database, namespace, &backup.spec.database, &groups) {
                return Ok(Err(reason));
            }
        }
        let observed = self.get_snapshot(namespace, backup).await?;
        // The source database may be deleted: the snapshot outlives it.
        let source = find::<Database>(self.client, namespace, &backup.spec.database).await?;
        let origin =
            from_snapshot::resolve(self.database, from, backup, observed.as_ref().map(|(info, _)| info), source.as_ref());
        let (mut origin, object) = match origin {
            Ok(origin) => (origin, observed.map(|(_, object)| object)),
            Err(reason) => return Ok(Err(reason)),
        };
        if from.at.is_some() {
            let repository = Origin { database: Some(backup.spec.database.clone()), ..from.clone() };
            match self.repository_origin(namespace, &repository, None, backups).await? {
                Ok(archive) => from_snapshot::add_archive(&mut origin, archive),
                Err(reason) => return Ok(Err(reason)),
            }
        }
        let mut snapshot = backup.name_any();
        if namespace != self.namespace {
            let content = object.as_ref().and_then(|object| object.data["status"]["boundVolumeSnapshotContentName"].as_str());
            let Some(content) = content else {
                return Ok(Err(format!("VolumeSnapshot {namespace}/{snapshot} is not bound to a VolumeSnapshotContent yet")));
            };
            let content = match self.get_snapshot_content(content).await? {
                Ok(content) => content,
                Err(reason) => return Ok(Err(reason)),
            };
            match from_snapshot::import_snapshot(self.database, &content) {
                Ok((name, objects)) => (snapshot, origin.volumes) = (name, objects),
                Err(reason) => return Ok(Err(reason)),
            }
        }
        let claim = from_snapshot::first_member_claim(self.database, &origin, &snapshot);
        origin.volumes.push(claim);
        Ok(Ok(origin))
    }

    /// Reads the cluster-scoped VolumeSnapshotContent.
    async fn get_snapshot_content(&self, name: &str) -> Result<Result<DynamicObject, String>, ApiError> {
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

/// The last line of the termination message of the container that failed verification most recently.
fn exit_message(pods: &[Pod]) -> Option<String> {
    let statuses = pods.iter().filter_map(|pod| pod.status.as_ref());
    let containers =
        statuses.flat_map(|status| status.init_container_statuses.iter().chain(&status.container_statuses).flatten());
    let ended = containers
        .filter_map(|container| container.state.as_ref()?.terminated.as_ref())
        .filter(|end| end.exit_code == FAILURE_EXIT_CODE);
    let last = ended.max_by_key(|end| end.finished_at.clone())?;
    let line = last.message.as_deref()?.lines().rfind(|line| !line.trim().is_empty())?;
    Some(line.trim().to_owned())
}
