//! Deletes volume snapshots older than `backup.disposeAfter`, which `regent dispose` cannot reach.
//!
//! The maximum age comes from the CronJobs that run that command, because they outlive their `Database`. A snapshot belongs to
//! the CronJob with the same cluster ID.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::CronJob;
use kube::api::{Api, DeleteParams, ListParams, Preconditions};
use kube::{Client, ResourceExt as _};

use super::disposal::{CLUSTER_ID, DATABASE_UID, LABEL, job_deadline_days, max_age_days, taken_at};
use super::{Backup, Method};
use crate::client::{ApiError, call};
use crate::database::kind::Database;
use crate::database::template::MANAGER;
use crate::names;

const SWEEP_INTERVAL: Duration = Duration::from_secs(3600);

/// Names of the snapshots that lack the cluster ID annotation. Skips snapshots older than the Database, because they may belong
/// to an earlier Database with the same name.
pub(crate) fn unannotated_snapshots(database: &Database, backups: &[Backup]) -> Vec<String> {
    let is_own =
        |backup: &&Backup| backup.spec.method == Method::Snapshot && backup.creation_timestamp() >= database.creation_timestamp();
    backups.iter().filter(is_own).filter(|backup| !backup.annotations().contains_key(CLUSTER_ID)).map(Backup::name_any).collect()
}

/// The time before which snapshots have expired. Their age is measured at `now` or at the CronJob's last schedule time, whichever
/// is earlier, so the local clock and the Kubernetes clock must agree on the expiry.
///
/// `None` if the CronJob is suspended, has never been scheduled, or has a different maximum age from its Database.
fn cutoff(job: &CronJob, databases: &[Database], now: Timestamp) -> Option<Timestamp> {
    let days = job_deadline_days(job).filter(|_| serde_json::json!(job.spec)["suspend"] != true)?;
    let owner = databases.iter().find(|database| database.metadata.uid.as_ref() == job.annotations().get(DATABASE_UID));
    if owner.is_some_and(|owner| max_age_days(owner) != Some(Ok(days))) {
        return None;
    }
    now.min(job.status.as_ref()?.last_schedule_time.as_ref()?.0)
        .checked_sub(SignedDuration::from_hours(24 * i64::from(days)))
        .ok()
}

fn is_expired(backup: &Backup, job: &CronJob, databases: &[Database], now: Timestamp) -> bool {
    backup.spec.method == Method::Snapshot
        && (job.namespace(), job.labels().get(LABEL)) == (backup.namespace(), Some(&backup.spec.database))
        && backup.annotations().get(CLUSTER_ID).is_some_and(|id| job.annotations().get(CLUSTER_ID) == Some(id))
        && taken_at(backup).zip(cutoff(job, databases, now)).is_some_and(|(at, cutoff)| at < cutoff)
}

/// Deletes expired snapshots hourly, in one namespace or in all, until the future is dropped.
pub(crate) async fn run(client: Client, namespace: Option<&String>) {
    let api: Api<CronJob> = namespace.map_or_else(|| Api::all(client.clone()), |name| Api::namespaced(client.clone(), name));
    let params = ListParams::default().labels(&format!("{}={MANAGER},{LABEL}", names::MANAGED_BY));
    let warn = |error: ApiError| tracing::warn!(%error, "Cannot apply the disposal deadline to snapshots");
    loop {
        let jobs = call("list CronJobs", api.list(&params)).await.map(|jobs| jobs.items).map_err(warn).unwrap_or_default();
        let namespaces: BTreeSet<String> = jobs.iter().filter_map(CronJob::namespace).collect();
        for namespace in namespaces {
            delete_expired(&client, &namespace, &jobs).await.unwrap_or_else(warn);
        }
        tokio::time::sleep(SWEEP_INTERVAL).await;
    }
}

async fn delete_expired(client: &Client, namespace: &str, jobs: &[CronJob]) -> Result<(), ApiError> {
    let (backups, all) = (Api::<Backup>::namespaced(client.clone(), namespace), ListParams::default());
    let databases = call("list Databases", Api::<Database>::namespaced(client.clone(), namespace).list(&all)).await?.items;
    for backup in call("list Backups", backups.list(&all)).await? {
        if jobs.iter().any(|job| is_expired(&backup, job, &databases, Timestamp::now())) {
            let name = backup.name_any();
            let params = DeleteParams::background().preconditions(Preconditions { uid: backup.uid(), resource_version: None });
            call(format!("delete Backup {namespace}/{name}"), backups.delete(&name, &params)).await?;
            tracing::info!(namespace, name, taken = backup.state().at, "Deleted a snapshot at its disposal deadline");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn snapshot_expires_only_past_its_maximum_age_by_local_and_kubernetes_clocks() {
        let metadata = json!({ "uid": "u", "labels": { LABEL: "shop" }, "annotations": { CLUSTER_ID: "a", DATABASE_UID: "u" } });
        let pod = json!({ "spec": { "containers": [{ "args": ["--older-than=90d"] }] } });
        let job = json!({ "suspend": false, "jobTemplate": { "spec": { "template": pod } } });
        let inputs = json!([
            { "metadata": metadata, "spec": { "database": "shop", "method": "snapshot" }, "status": { "at": "2026-01-01T00:00:00Z" } },
            { "metadata": metadata, "spec": job, "status": { "lastScheduleTime": "2026-04-02T00:00:00Z" } },
            [{ "metadata": metadata, "spec": { "engine": "mysql", "backup": { "keep": "3m", "disposeAfter": "90d" } } }],
            "2026-04-02T00:00:00Z",
        ]);
        for (field, value, expected) in [
            ("/1/spec/suspend", json!(false), true),
            ("/2", json!([]), true),
            ("/0/spec/method", json!("copy"), false),
            ("/0/metadata/annotations", json!({ CLUSTER_ID: "b" }), false),
            ("/1/spec/suspend", json!(true), false),
            ("/1/status/lastScheduleTime", json!("2026-03-31T00:00:00Z"), false),
            ("/2/0/spec/backup/disposeAfter", Value::Null, false),
            ("/3", json!("2026-03-31T00:00:00Z"), false),
        ] {
            let mut inputs = inputs.clone();
            *inputs.pointer_mut(field).unwrap() = value;
            let (backup, job, databases, now): (_, _, Vec<Database>, _) = from_value(inputs).unwrap();
            assert_eq!(is_expired(&backup, &job, &databases, now), expected, "{field}");
        }
    }
}
