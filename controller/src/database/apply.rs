//! Executes a plan and writes the status.

mod snapshot;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Secret};
use kube::api::{Api, Patch, PatchParams};
use kube::{Client, ResourceExt};
use regent_core::backup::{RestoreWish, UpgradeStep};
use regent_core::replies::PasswordChanged;
use regent_core::requests;
use serde_json::{Value, json};

use super::backup::{Backup, BackupState};
use super::connection::{Account, Told, secret};
use super::kind::{Database, DatabaseStatus};
use super::observe::{Looker, Reach};
use super::passwords::is_shared;
use super::plan::{Plan, SOON, Step, plan};
use super::{readiness, switchover};
use crate::client::{ApiError, call, find};
use crate::cluster::agents::AgentError;
use crate::cluster::api::Objects;
use crate::cluster::objects::Kind;
use crate::cluster::secrets::{PROXY_TOKEN, password};
use crate::names::{BadClusterName, ClusterName};

/// Who writes these objects.
const MANAGER: &str = "regent-databases";

/// A look that failed; it is repeated.
#[derive(Debug, thiserror::Error)]
pub enum LookError {
    /// The API server.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The kind refuses such names, so it is an older kind.
    #[error(transparent)]
    Name(#[from] BadClusterName),
}

/// A step that was not done.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error("{}", words(.0))]
    Api(#[from] ApiError),
    #[error(transparent)]
    Agent(#[from] AgentError),
}

/// What steps are done with.
struct StepContext<'a> {
    client: &'a Client,
    namespace: &'a str,
    database: &'a Database,
    cluster: &'a ClusterName,
    objects: Objects,
    reach: Reach,
}

/// One look at one database: what is there, what is to be done, what is said. Returns when the next one is wanted.
///
/// # Errors
/// When the API server fails; the look may be repeated at any time.
pub async fn see_to(client: &Client, database: &Database, agent_port: u16) -> Result<std::time::Duration, LookError> {
    let status = database.status.clone().filter(|status| status.observed_generation != readiness::UNOBSERVED);
    let database = &Database { status, ..database.clone() };
    let cluster = ClusterName::parse(&database.name_any())?;
    let (seen, reach) = Box::pin(Looker::new(client, database, agent_port).look(&cluster)).await?;
    let now = Timestamp::now().to_string();
    let mut plan = plan(database, &seen, &now);
    let namespace = database.namespace().unwrap_or_default();
    let objects = Objects::by(MANAGER, client.clone(), &namespace);
    let hands = StepContext { client, namespace: &namespace, database, cluster: &cluster, objects, reach };
    let mut stored = database.status.clone();
    if plan.steps.iter().any(Step::counts_once) {
        readiness::summarize(&mut plan.status, stored.as_ref(), &now);
        // Written down before, and only over what was seen.
        tell(client, database, stored.as_ref(), &plan, database.resource_version()).await?;
        stored = Some(plan.status.clone());
    }
    let mut halted = false;
    for step in plan.steps.clone() {
        // What is written down as asked is asked for in any case: nobody would do it later.
        if halted && !step.counts_once() {
            continue;
        }
        let error = match Box::pin(hands.carry_out(&step)).await {
            Err(error) => error,
            Ok(said) => {
                // The next look tells of it.
                plan.again = if matches!(step, Step::Renew { .. }) { plan.again.min(SOON) } else { plan.again };
                plan = if let Some(number) = said["id"].as_str() { plan.with_restore(number) } else { plan };
                continue;
            }
        };
        tracing::warn!(%error, database = database.name_any(), namespace, "a step failed");
        match step {
            Step::HandOver { pod, .. } => plan = after_failed_switchover(plan, database, pod, &error),
            Step::BringBack { .. } => plan = plan.with_no_restore(error.of_wish(), error.is_refusal()),
            Step::Upgrade { step: UpgradeStep::Begin, .. } => plan = plan.with_no_upgrade(error.of_wish()),
            Step::MakeWay { .. } | Step::Lower { .. } | Step::Mark { .. } | Step::Annotate { .. } => {}
            Step::AddProxyToken if database.spec.proxy.is_none() => {}
            Step::Grow { .. } => {
                let remedy = "its StorageClass needs allowVolumeExpansion and the quota must allow the size; or revert `storage`";
                plan = plan.with_failure(&format!("{error}: {remedy}"), &now);
            }
            // Of an account that was never told to anybody: what cannot be is remembered, and an older agent is asked again later.
            Step::Renew { account, told, .. } if told.user.is_empty() => {
                if matches!(&error, StepError::Agent(AgentError::Refused { status, .. }) if status.as_u16() == 422) {
                    plan = plan.without(account);
                }
            }
            Step::Save { backup, .. } => {
                let state = BackupState { state: "Waiting".to_owned(), says: error.to_string(), ..BackupState::default() };
                hands.note(&backup, &state).await?;
                plan.again = plan.again.min(SOON);
            }
            // A volume that cannot grow is no reason to leave the others. The StatefulSet comes last, and would say that all is made.
            Step::Apply(_) | Step::Make(_) | Step::Publish(_) | Step::Delete(..) => {
                plan = plan.with_failure(&error.to_string(), &now);
                halted = true;
            }
            _ => plan = plan.with_failure(&error.to_string(), &now),
        }
    }
    if seen.view.is_some() {
        plan.status.audited = super::audit::report(seen.changes, &plan.status.audited, &hands.reach).await;
    }
    readiness::summarize(&mut plan.status, stored.as_ref(), &now);
    tell(client, database, stored.as_ref(), &plan, None).await?;
    Ok(plan.again)
}

fn after_failed_switchover(mut plan: Plan, database: &Database, primary: String, error: &StepError) -> Plan {
    let StepError::Agent(AgentError::NotReady(blocker)) = error else { return plan.with_end(error.of_wish()) };
    let asked = plan.status.switchover.take().unwrap_or_default().asked;
    plan.status.switchover = Some(switchover::postponed(database, asked, primary, blocker, Timestamp::now()));
    plan
}

/// What Kubernetes said, without what is for machines.
fn words(error: &ApiError) -> String {
    match error {
        ApiError::Kube { what, source } => match &**source {
            kube::Error::Api(status) => format!("{what}: {}", status.message.lines().next().unwrap_or_default()),
            other => format!("{what}: {other}"),
        },
        ApiError::Timeout(_) => error.to_string(),
    }
}

/// `new` as a merge patch upon `old`: what is no longer there is said to be gone.
fn with_gone(old: &Value, mut new: Value) -> Value {
    if let (Value::Object(old), Value::Object(new)) = (old, &mut new) {
        for (name, before) in old {
            let now = new.remove(name).map_or(Value::Null, |now| with_gone(before, now));
            new.insert(name.clone(), now);
        }
    }
    new
}

/// With a `revision` only if the object is still as it was then.
async fn tell(
    client: &Client,
    database: &Database,
    stored: Option<&DatabaseStatus>,
    plan: &Plan,
    revision: Option<String>,
) -> Result<(), ApiError> {
    if stored == Some(&plan.status) {
        return Ok(());
    }
    let api: Api<Database> = Api::namespaced(client.clone(), &database.namespace().unwrap_or_default());
    let name = database.name_any();
    let mut status = json!({ "status": with_gone(&json!(stored), json!(plan.status)) });
    if let Some(revision) = revision {
        status["metadata"] = json!({ "resourceVersion": revision });
    }
    let (params, wanted) = (PatchParams::default(), Patch::Merge(&status));
    call(format!("write the status of Database {name}"), api.patch_status(&name, &params, &wanted)).await.map(drop)
}

// === impl StepError ===

impl StepError {
    fn is_refusal(&self) -> bool {
        matches!(self, Self::Agent(AgentError::Refused { .. } | AgentError::NotReady(_) | AgentError::Stranger(_)))
    }

    /// What has become of something that counts once.
    fn of_wish(&self) -> String {
        format!("{}: {self}", if self.is_refusal() { "refused" } else { "unknown whether the request was accepted" })
    }
}

// === impl StepContext ===

impl StepContext<'_> {
    /// Returns what a member says that is asked for a restore.
    async fn carry_out(&self, step: &Step) -> Result<Value, StepError> {
        match step {
            // Fields that others set stay theirs. These objects are ours, which was looked at before.
            Step::Apply(object) | Step::Publish(object) | Step::ScheduleDisposal(object) => {
                self.objects.apply(object).await.map(drop)?
            }
            Step::Make(object) => self.objects.create(object).await.map(drop)?,
            Step::Grow { claim, to } | Step::Lower { claim, to } => {
                let api: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), self.namespace);
                let size = json!({ "spec": { "resources": { "requests": { "storage": to } } } });
                let (params, size) = (PatchParams::default(), Patch::Merge(&size));
                let how = if matches!(step, Step::Lower { .. }) { "smaller" } else { "larger" };
                call(format!("make volume {claim} {how}"), api.patch(claim, &params, &size)).await.map(drop)?;
            }
            Step::Mark { claim, data } => {
                let api: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), self.namespace);
                let mark = json!({ "metadata": { "annotations": { super::observed::DATA: data } } });
                let (params, mark) = (PatchParams::default(), Patch::Merge(&mark));
                call(format!("annotate volume {claim} with its data version"), api.patch(claim, &params, &mark))
                    .await
                    .map(drop)?;
            }
            Step::HandOver { pod, to } => self.reach.ask(pod, "/switchover", &switchover_to(to.clone())).await.map(drop)?,
            Step::BringBack { pod, to } => {
                return Ok(self.reach.ask(pod, "/restore", &json!(requests::Restore::from(to.clone()))).await?);
            }
            Step::Upgrade { pod, step } => {
                self.reach.ask(pod, "/restore", &json!(requests::Restore::from(RestoreWish::Upgrade(*step)))).await.map(drop)?;
            }
            Step::MakeWay { pod, to } => self.reach.ask(pod, "/switchover", &switchover_to(Some(to.clone()))).await.map(drop)?,
            Step::Renew { pod, account, told, keep_s } => self.renew(pod, *account, told, *keep_s).await?,
            Step::Save { backup, pod, now } => {
                self.reach.ask(pod, "/backups", &json!({})).await?;
                let state =
                    BackupState { state: "Making".to_owned(), asked: now.clone(), by: pod.clone(), ..BackupState::default() };
                self.note(backup, &state).await?;
            }
            Step::Note { backup, state } => self.note(backup, state).await?,
            Step::Annotate { backup, annotations } => {
                let (params, patch) =
                    (PatchParams::default(), Patch::Merge(json!({ "metadata": { "annotations": annotations } })));
                call(format!("annotate Backup {backup}"), self.backups().patch(backup, &params, &patch)).await.map(drop)?;
            }
            Step::AdoptSnapshot { backup, uid } => self.adopt_snapshot(backup, uid).await?,
            Step::Snapshot(order) => self.see_to_snapshot(order).await?,
            Step::Forget(backup) => self.objects.delete(Kind::Backup, backup).await?,
            Step::EndDisposal(job) => self.objects.delete(Kind::CronJob, job).await?,
            Step::Delete(kind, name) => self.objects.delete(*kind, name).await?,
            Step::Scale { set, replicas } => self.scale(set, *replicas).await?,
            Step::AddProxyToken => self.write_shared(PROXY_TOKEN, &password()).await?,
        }
        Ok(Value::Null)
    }

    async fn scale(&self, set: &str, replicas: i32) -> Result<(), ApiError> {
        let api: Api<StatefulSet> = Api::namespaced(self.client.clone(), self.namespace);
        let (params, patch) = (PatchParams::default(), Patch::Merge(json!({ "spec": { "replicas": replicas } })));
        call(format!("scale StatefulSet {set}"), api.patch(set, &params, &patch)).await.map(drop)
    }

    /// The server has it before applications hear of it.
    async fn renew(&self, pod: &str, account: Account, told: &Told, keep_s: u64) -> Result<(), StepError> {
        // By its first name: another one may not be there after a restore.
        let user = account.user();
        let wish = json!({ "account": user, "password": told.next, "keep_s": keep_s });
        let answer: PasswordChanged = serde_json::from_value(self.reach.ask(pod, "/passwords", &wish).await?).unwrap_or_default();
        let is_shared = is_shared(account);
        let told = told.changed(answer.user.as_deref().unwrap_or(user), answer.old_until, is_shared);
        if is_shared {
            self.write_shared("application", &told.password).await?;
        }
        self.objects.apply(&secret(self.database, self.cluster, account, &told)).await?;
        Ok(())
    }

    /// Sets one key of the cluster's Secret. It never creates the Secret, which would then pass for a complete one.
    async fn write_shared(&self, key: &str, value: &str) -> Result<(), ApiError> {
        let name = self.cluster.shared();
        let api: Api<Secret> = Api::namespaced(self.client.clone(), self.namespace);
        let (params, patch) = (PatchParams::default(), Patch::Merge(json!({ "stringData": { key: value } })));
        call(format!("write the key {key} of Secret {name}"), api.patch(&name, &params, &patch)).await.map(drop)
    }

    async fn note(&self, backup: &str, state: &BackupState) -> Result<(), ApiError> {
        // With new transition times, a repeated status would trigger reconciliations in a loop.
        let stored = find::<Backup>(self.client, self.namespace, backup).await?.and_then(|backup| backup.status);
        let conditions = stored.filter(|stored| !stored.state.is_empty()).unwrap_or_default().conditions;
        let conditions = readiness::of_backup(&BackupState { conditions, ..state.clone() }, &Timestamp::now().to_string());
        let status = json!({ "status": BackupState { conditions, ..state.clone() } });
        let (params, wanted) = (PatchParams::default(), Patch::Merge(&status));
        let what = format!("write the status of Backup {backup}");
        call(what, self.backups().patch_status(backup, &params, &wanted)).await.map(drop)
    }

    fn backups(&self) -> Api<Backup> {
        Api::namespaced(self.client.clone(), self.namespace)
    }
}

fn switchover_to(to: Option<String>) -> Value {
    json!(requests::ChangePrimary { to, ..Default::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_loses_what_is_gone() {
        let (old, new) = (json!({ "a": 1, "b": { "c": 1, "d": 2 }, "e": [1] }), json!({ "b": { "c": 3 }, "e": [] }));
        assert_eq!(with_gone(&old, new), json!({ "a": null, "b": { "c": 3, "d": null }, "e": [] }));
        assert_eq!(with_gone(&Value::Null, json!({ "a": 1 })), json!({ "a": 1 }));
    }
}
