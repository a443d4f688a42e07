//! Deletes backups older than `backup.disposeAfter` (the disposal deadline), with one CronJob for each repository that a
//! `Database` has used. The CronJobs have no owner, so they outlive it.
//!
//! The members do not enforce the deadline: their pods may wait days for a maintenance window, and would apply an outdated value.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::CronJob;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::Backup;
use crate::cluster::objects::{Kind, Object};
use crate::database::connection::fingerprint;
use crate::database::kind::{Database, Recovery};
use crate::database::observed::ObservedState;
use crate::database::plan::{Step, name};
use crate::database::template::{MANAGER, SPEC_HASH};
use crate::{inject, names};

/// Label of the CronJob and its pods: the database's name.
pub(crate) const LABEL: &str = "regent.dev/disposes";
/// Annotations of the CronJob: the Database that sets its deadline, and the cluster whose backups it deletes.
pub(super) const DATABASE_UID: &str = "regent.dev/database-uid";
pub(super) const CLUSTER_ID: &str = "regent.dev/cluster-id";
/// The status warns when a CronJob has not succeeded for this long.
const WARN_AFTER: SignedDuration = SignedDuration::from_hours(3);

/// The observed state of the CronJobs that delete expired backups.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Disposers {
    /// Includes the CronJobs of earlier databases with this name.
    pub(crate) jobs: Vec<CronJob>,
    /// The cluster ID that the primary reports.
    pub(crate) cluster_id: Option<String>,
    /// The repository URL and pod spec that the current CronJob should have, derived from the primary's pod.
    pub(crate) desired_job: Option<(String, Value)>,
    /// Names of the database's snapshot Backups that lack the cluster ID annotation.
    pub(crate) unannotated_snapshots: Vec<String>,
}

impl Disposers {
    /// The CronJobs of `database`. A new Database inherits one only if it continues the same cluster, on retained volumes.
    fn jobs_of<'a>(&'a self, database: &'a Database) -> impl Iterator<Item = &'a CronJob> {
        let ids = [(DATABASE_UID, database.metadata.uid.as_ref()), (CLUSTER_ID, self.cluster_id.as_ref())];
        self.jobs.iter().filter(move |job| ids.iter().any(|(key, id)| id.is_some() && job.annotations().get(*key) == *id))
    }
}

/// The maximum backup age in days, or why it is invalid.
pub(crate) fn max_age_days(database: &Database) -> Option<Result<u32, String>> {
    let backup = database.spec.backup.as_ref()?;
    Some(inject::parse_max_age(backup.dispose_after.as_ref()?, backup.keep.as_deref()))
}

pub(crate) fn steps(database: &Database, observed: &ObservedState, now: Timestamp) -> Vec<Step> {
    let existing = &observed.disposers;
    let Some(Ok(days)) = max_age_days(database) else {
        return existing.jobs_of(database).map(|job| Step::EndDisposal(job.name_any())).collect();
    };
    let current = existing.desired_job.as_ref().zip(existing.cluster_id.as_ref()).map(|((url, pod), id)| {
        // A CronJob's name has at most 52 characters.
        let job = format!("{:.35}-dispose-{:.8}", name(database), fingerprint(&format!("{id} {url}")));
        cron_job(database, job, id, pod.clone(), days)
    });
    // CronJobs of a stopped database or a former repository keep their pod spec. Only their deadline is updated.
    let others = existing.jobs_of(database).filter(|job| current.as_ref().is_none_or(|current| current.name != job.name_any()));
    let mut changed: Vec<Object> = others.filter_map(|job| with_deadline(database, job, days)).collect();
    changed.extend(current.filter(|current| {
        let hash = current.body["metadata"]["annotations"][SPEC_HASH].as_str();
        existing.jobs.iter().all(|job| job.annotations().get(SPEC_HASH).map(String::as_str) != hash)
    }));
    let cutoff = cutoff_while_stopped(database, observed, now);
    let expired = observed.records.iter().filter(|record| taken_at(record).zip(cutoff).is_some_and(|(at, cutoff)| at < cutoff));
    let annotate_step = |backup: &String| {
        Some(Step::Annotate {
            backup: backup.clone(),
            annotations: [(CLUSTER_ID.to_owned(), existing.cluster_id.clone()?)].into(),
        })
    };
    changed
        .into_iter()
        .map(Step::ScheduleDisposal)
        .chain(existing.unannotated_snapshots.iter().filter_map(annotate_step))
        .chain(expired.map(|record| Step::Forget(record.name_any())))
        .collect()
}

/// The time before which backups count as deleted by the CronJob. `None` unless the database is stopped. A stopped database needs
/// this estimate, because no archiver runs to report which backups are left.
fn cutoff_while_stopped(database: &Database, observed: &ObservedState, now: Timestamp) -> Option<Timestamp> {
    observed.disposers.jobs_of(database).next().filter(|_| !database.spec.running && observed.backups.is_none())?;
    now.checked_sub(SignedDuration::from_hours(24 * i64::from(max_age_days(database)?.ok()?))).ok()
}

pub(super) fn taken_at(record: &Backup) -> Option<Timestamp> {
    record.state().at.parse().ok()
}

/// Trims the last reported recovery window to the backups that have not expired.
pub(crate) fn trim_recovery_window(
    database: &Database,
    observed: &ObservedState,
    window: Recovery,
    now: Timestamp,
) -> Option<Recovery> {
    let trims_window = |cutoff: &Timestamp| window.earliest.parse::<Timestamp>().is_ok_and(|earliest| earliest < *cutoff);
    let Some(cutoff) = cutoff_while_stopped(database, observed, now).filter(trims_window) else { return Some(window) };
    let earliest = observed.records.iter().filter_map(taken_at).filter(|at| *at >= cutoff).min()?;
    Some(Recovery { earliest: earliest.to_string(), ..window })
}

/// Why the deadline is not enforced.
pub(crate) fn warning(database: &Database, observed: &ObservedState, now: Timestamp) -> Option<String> {
    let is_failing = |job: &&CronJob| {
        let succeeded = job.status.as_ref().and_then(|status| status.last_successful_time.as_ref());
        succeeded.or(job.metadata.creation_timestamp.as_ref()).is_some_and(|since| now.duration_since(since.0) > WARN_AFTER)
    };
    let reason = match (max_age_days(database)?, observed.disposers.jobs_of(database).next()) {
        (Err(reason), _) => reason,
        (Ok(_), None) => "it starts when a primary runs with a backup repository".to_owned(),
        (Ok(_), Some(_)) => {
            let job = observed.disposers.jobs_of(database).find(is_failing)?.name_any();
            format!("CronJob {job} has not succeeded for {WARN_AFTER:#}: see kubectl logs -l {LABEL}={}", name(database))
        }
    };
    Some(format!("backup.disposeAfter is not enforced: {reason}"))
}

fn container_args(days: u32) -> Value {
    json!([format!("--older-than={days}d")])
}

/// The maximum backup age in a CronJob's arguments.
pub(super) fn job_deadline_days(job: &CronJob) -> Option<u32> {
    let job = json!(job);
    let argument = job.pointer("/spec/jobTemplate/spec/template/spec/containers/0/args/0")?.as_str()?;
    argument.strip_prefix("--older-than=")?.strip_suffix('d')?.parse().ok()
}

/// `job`, updated to the maximum age `days` and to the UID of `database`. `None` if it has both already, or has no cluster ID.
fn with_deadline(database: &Database, job: &CronJob, days: u32) -> Option<Object> {
    let pod = json!(job)["spec"]["jobTemplate"]["spec"]["template"]["spec"].take();
    let is_current =
        job_deadline_days(job) == Some(days) && job.annotations().get(DATABASE_UID) == database.metadata.uid.as_ref();
    let cluster_id = job.annotations().get(CLUSTER_ID).filter(|_| !is_current)?;
    Some(cron_job(database, job.name_any(), cluster_id, pod, days))
}

fn cron_job(database: &Database, job: String, cluster_id: &str, mut pod: Value, days: u32) -> Object {
    pod["containers"][0]["args"] = container_args(days);
    // Copy the labels and annotations of `spec.pod`, because some clouds use them to grant a workload identity. Disable service
    // mesh sidecars, which would keep the Job from ending.
    let mut metadata = database.spec.pod.as_ref().map(|custom| custom["metadata"].clone()).unwrap_or_default();
    let labels = json!({ LABEL: name(database), "sidecar.istio.io/inject": "false" });
    json_patch::merge(&mut metadata, &json!({ "labels": labels, "annotations": { "linkerd.io/inject": "disabled" } }));
    crate::database::service_account::annotate_pod(&database.spec, &mut metadata);
    let minute = job.bytes().map(u32::from).sum::<u32>() % 60;
    let mut body = json!({
        "apiVersion": Kind::CronJob.api_version(), "kind": Kind::CronJob.as_str(),
        "metadata": {
            "name": job, "namespace": database.metadata.namespace,
            "labels": { names::MANAGED_BY: MANAGER, LABEL: name(database) },
            "annotations": { DATABASE_UID: database.metadata.uid, CLUSTER_ID: cluster_id },
        },
        "spec": {
            "schedule": format!("{minute} * * * *"), "concurrencyPolicy": "Forbid", "successfulJobsHistoryLimit": 1,
            // A Job keeps its `--older-than` value even if `disposeAfter` changes. Limit its run time and disable retries, so
            // that an outdated value does not stay in use.
            "jobTemplate": {
                "spec": { "backoffLimit": 0, "activeDeadlineSeconds": 3000, "template": { "metadata": metadata, "spec": pod } },
            },
        },
    });
    body["metadata"]["annotations"][SPEC_HASH] = json!(fingerprint(&body.to_string()));
    Object { kind: Kind::CronJob, name: job, body }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database::backup::{BackupSpec, BackupState};

    const NOW: Timestamp = Timestamp::constant(100 * 86_400, 0);

    fn database(uid: &str, deadline: Option<&str>) -> Database {
        let spec = json!({ "engine": "mysql", "backup": { "store": "s3://b", "keep": "3m", "disposeAfter": deadline } });
        serde_json::from_value(json!({ "metadata": { "name": "shop", "uid": uid }, "spec": spec })).unwrap()
    }

    /// An observed state with a 90-day CronJob for the Database with UID `first` and the cluster with ID `a`. `reported_id` is
    /// the cluster ID that the primary reports now.
    fn with_cron_job(reported_id: Option<&str>) -> ObservedState {
        let observed = |jobs, id: Option<&str>| {
            let desired = id.map(|_| ("s3://b/prod".to_owned(), json!({ "containers": [{ "name": "dispose" }] })));
            ObservedState {
                disposers: Disposers {
                    jobs,
                    cluster_id: id.map(str::to_owned),
                    desired_job: desired,
                    unannotated_snapshots: Vec::new(),
                },
                ..ObservedState::default()
            }
        };
        let first = steps(&database("first", Some("90d")), &observed(Vec::new(), Some("a")), NOW);
        let [Step::ScheduleDisposal(job)] = &first[..] else { panic!("{first:?}") };
        observed(vec![serde_json::from_value(job.body.clone()).unwrap()], reported_id)
    }

    #[test]
    fn cron_job_tracks_dispose_after_changes_even_while_the_database_is_stopped() {
        for observed in [Some("a"), None].map(with_cron_job) {
            let with = |deadline| steps(&database("first", deadline), &observed, NOW);
            assert_eq!(with(Some("90d")), []);
            assert!(matches!(&with(Some("99d"))[..], [Step::ScheduleDisposal(job)] if job.body.to_string().contains("=99d")));
            assert!([None, Some("30d")].map(with).iter().all(|steps| matches!(steps[..], [Step::EndDisposal(_)])));
        }
    }

    #[test]
    fn recreated_database_manages_only_the_cron_jobs_of_its_own_cluster() {
        let deleted_jobs = [Some("a"), Some("b"), None].map(|id| steps(&database("second", None), &with_cron_job(id), NOW).len());
        assert_eq!(deleted_jobs, [1, 0, 0]);
    }

    #[test]
    fn stopped_database_drops_backups_older_than_dispose_after() {
        let (mut stopped, days) = (database("first", Some("90d")), ["1970-01-02T00:00:00Z", "1970-02-01T00:00:00Z"]);
        stopped.spec.running = false;
        let records = days.map(|at| Backup {
            status: Some(BackupState { at: at.to_owned(), ..BackupState::default() }),
            ..Backup::new(at, BackupSpec::default())
        });
        let observed = ObservedState { records: records.to_vec(), ..with_cron_job(None) };
        assert_eq!(steps(&stopped, &observed, NOW), [Step::Forget(days[0].to_owned())]);
        let window = Recovery { earliest: days[0].to_owned(), ..Recovery::default() };
        assert_eq!(trim_recovery_window(&stopped, &observed, window, NOW).unwrap().earliest, days[1]);
    }
}
