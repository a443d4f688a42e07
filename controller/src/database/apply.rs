//! Executes the planned steps of a `Database` and writes its status.

mod snapshot;

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Secret};
use kube::api::{Api, Patch, PatchParams};
use kube::{Client, ResourceExt};
use regent_core::backup::{RestoreAction, UpgradeStep};
use regent_core::replies::PasswordChanged;
use regent_core::requests;
use serde_json::{Value, json};

use super::backup::{Backup, BackupState};
use super::connection::{Account, Credentials, secret};
use super::kind::{Database, DatabaseStatus};
use super::observe::{AgentClient, Observer};
use super::observed::ObservedState;
use super::operations::Operations;
use super::passwords::in_cluster_secret;
use super::plan::{FAST_REQUEUE, Plan, Step};
use super::platform::{Platform, metadata};
use super::problem::Problem;
use super::stored::{StatusWriter, Stored};
use super::template::MANAGER;
use super::{aliases, diagnosis, dry_run, live_parameters, readiness, switchover};
use crate::client::{ApiError, call, find};
use crate::cluster::agents::AgentError;
use crate::cluster::api::Objects;
use crate::cluster::objects::Kind;
use crate::cluster::poller::Poller;
use crate::cluster::secrets::{PROXY_TOKEN, new_password};
pub use crate::compat::database_apply::*;
use crate::names::{BadClusterName, ClusterName};

/// An edited connection Secret takes effect within a minute.
const MAX_REQUEUE: Duration = Duration::from_secs(50);
const SUSPENDED_REQUEUE: Duration = Duration::from_secs(15);

/// A failed reconcile. It is retried.
#[derive(Debug, thiserror::Error)]
pub enum ReconcileError {
    #[error(transparent)]
    Api(#[from] ApiError),
    /// An invalid name. The current CRD rejects it, so the installed CRD must be older.
    #[error(transparent)]
    Name(#[from] BadClusterName),
}

#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error("{}", api_message(.0))]
    Api(#[from] ApiError),
    #[error(transparent)]
    Agent(#[from] AgentError),
}

struct StepContext<'a> {
    client: &'a Client,
    namespace: &'a str,
    database: &'a Database,
    cluster: &'a ClusterName,
    objects: &'a Objects,
    agents: &'a AgentClient,
}

/// Observes one database, runs its plan and writes its status. Returns the requeue delay. It is safe to retry at any time.
pub async fn reconcile(client: &Client, database: &Database, agent_port: u16) -> Result<Duration, ReconcileError> {
    match Stored::read(client, database).await? {
        Some(stored) => {
            Box::pin(reconcile_stored(client, Stored { database: database.clone(), ..stored }, agent_port, &Poller::default()))
                .await
        }
        None => Ok(MAX_REQUEUE),
    }
}

pub(super) async fn reconcile_stored(
    client: &Client,
    mut stored: Stored,
    agent_port: u16,
    poller: &Poller,
) -> Result<Duration, ReconcileError> {
    stored.database.status.take_if(|status| status.observed_generation == readiness::UNOBSERVED);
    let (database, spec, mut writer) = (&stored.database, &stored.spec, StatusWriter::new(client, &stored));
    let (cluster, namespace) = (&ClusterName::parse(&database.name_any())?, &database.namespace().unwrap_or_default());
    let inherited = metadata::effective(spec, &stored.status).clone();
    let objects = &Objects::with_manager(MANAGER, client.clone(), namespace).inheriting(inherited);
    let observer = &Observer::new(client, database, agent_port);
    let (observed, agents, live) = &Box::pin(observer.observe_all(cluster)).await?;
    agents.have_polled(poller, (namespace.clone(), database.name_any()), database.backup_config().is_some());
    let platform = Platform { client, observer, objects, agents, cluster, database, spec, observed, live };
    let (mut progress, timestamp) = (Box::pin(platform.begin(&stored.status)).await, Timestamp::now());
    let now = &timestamp.to_string();
    if spec.suspend {
        let mut plan = suspended_plan(database, observed, now);
        diagnosis::explain(&mut plan, observed, live, timestamp);
        writer.write((&plan.status, &progress.status), now, None).await?;
        return Ok(SUSPENDED_REQUEUE);
    }
    let owns_name = observed.taken.is_empty();
    let desired = if owns_name { Box::pin(platform.prepare(&stored.status, &mut progress)).await } else { database.clone() };
    let mut plan = Box::pin(live_parameters::apply_and_plan(&desired, (observed, live), agents, now)).await;
    platform.adjust(&mut plan, &progress);
    if let Err(problem) = Box::pin(dry_run::check(client, cluster.as_str(), (observed, live), &mut plan)).await {
        plan = plan.with_problem(&problem, now);
    }
    plan = Box::pin(Operations { agents, database, observed, live }.sync(plan, &mut progress.status.operations, now)).await;
    if plan.steps.iter().any(Step::is_at_most_once) {
        // A requested switchover, restore or upgrade must start at most once, so record it in the status before it runs. The
        // write fails if the Database has changed since it was read.
        writer.write((&plan.status, &progress.status), now, database.resource_version()).await?;
    }
    let mut plan = Box::pin(run_steps(&StepContext { client, namespace, database, cluster, objects, agents }, plan, now)).await?;
    if owns_name {
        Box::pin(platform.finish(&mut progress)).await;
    }
    progress.problems.extend(diagnosis::explain(&mut plan, observed, live, timestamp));
    let conditions = database.status.as_ref().map_or(&[][..], |status| &status.conditions);
    let mut plan = plan.with_problems(progress.problems, conditions, timestamp);
    if observed.view.is_some() {
        plan.status.audited = super::audit::report(observed.changes.clone(), &plan.status.audited, agents).await;
    }
    writer.write((&plan.status, &progress.status), now, None).await?;
    Ok(plan.again.min(MAX_REQUEUE))
}

/// Updates only what was observed. Requests stay unprocessed until the Database is resumed.
fn suspended_plan(database: &Database, observed: &ObservedState, now: &str) -> Plan {
    let mut actual = database.clone();
    actual.spec.running |= observed.view.is_some();
    let mut plan = super::plan::plan(&actual, observed, now);
    if let Some(stored) = database.status.clone() {
        let DatabaseStatus { observed_generation, serving, copies, recovery, conditions, .. } = plan.status;
        plan.status = DatabaseStatus { observed_generation, serving, copies, recovery, conditions, ..stored };
    }
    let message = "reconciliation is suspended, and failover continues: set suspend: false to apply changes";
    plan.with_problem(&Problem::new("Suspended", message.to_owned()), now)
}

/// Runs the steps, and records their failures in the plan's status.
async fn run_steps(context: &StepContext<'_>, mut plan: Plan, now: &str) -> Result<Plan, ApiError> {
    let StepContext { database, namespace, .. } = *context;
    let mut halted = false;
    for step in plan.steps.clone() {
        // An at-most-once step runs even after a failure: it is already recorded, so no later reconcile would run it.
        if halted && !step.is_at_most_once() {
            continue;
        }
        let error = match Box::pin(context.execute(&step)).await {
            Err(error) => error,
            Ok(reply) => {
                // After a password rotation, requeue soon so that the status shows the result.
                plan.again = if matches!(step, Step::Renew { .. }) { plan.again.min(FAST_REQUEUE) } else { plan.again };
                plan = if let Some(id) = reply["id"].as_str() { plan.with_restore_id(id) } else { plan };
                continue;
            }
        };
        if matches!(error, StepError::Agent(AgentError::NotReady(_))) {
            // An agent abandons the preparation of a switchover unless the request is repeated.
            plan.again = plan.again.min(FAST_REQUEUE);
        }
        tracing::warn!(%error, database = database.name_any(), namespace, "a step failed");
        match step {
            Step::HandOver { pod, .. } => plan = after_failed_switchover(plan, database, pod, &error),
            Step::BringBack { .. } => plan = plan.with_restore_error(error.status_message(), error.is_refusal()),
            Step::Upgrade { step: UpgradeStep::Begin, .. } => plan = plan.with_upgrade_error(error.status_message()),
            Step::MakeWay { .. } => {
                plan = plan.with_problem(&Problem::new("SwitchoverPending", format!("the rolling update waits: {error}")), now);
            }
            Step::Lower { .. } | Step::Mark { .. } | Step::Annotate { .. } => {}
            Step::AddProxyToken if database.spec.proxy.is_none() => {}
            Step::Grow { .. } => {
                let remedy = "its StorageClass needs allowVolumeExpansion and the quota must allow the size; or revert `storage`";
                plan = plan.with_failure(&format!("{error}: {remedy}"), now);
            }
            // An empty user name means that the account has no Secret yet, and may not exist on the server. HTTP 422 confirms
            // that the account is missing, so record that. Other errors, such as those of an older agent, are retried later.
            Step::Renew { account, told: credentials, .. } if credentials.user.is_empty() => {
                if matches!(&error, StepError::Agent(AgentError::Refused { status, .. }) if status.as_u16() == 422) {
                    plan = plan.with_missing_account(account);
                }
            }
            Step::Renew { account, told: credentials, .. } if credentials.is_edited() && error.is_refusal() => {
                let message = format!("the new password in Secret {} was refused: {error}", account.secret(&database.name_any()));
                plan = plan.with_problem(&Problem::bad_secret(message), now);
            }
            Step::Save { backup, .. } => {
                let state = BackupState { state: "Waiting".to_owned(), says: error.to_string(), ..BackupState::default() };
                context.write_backup_status(&backup, &state).await?;
                plan.again = plan.again.min(FAST_REQUEUE);
            }
            // Skip the remaining steps. The StatefulSet is applied last, and is annotated with a hash of all objects. With that
            // hash in place, later reconciles would assume that the failed object was applied too.
            Step::Apply(_) | Step::Make(_) | Step::Publish(_) | Step::Delete(..) => {
                plan = plan.with_problem(&error.into_problem(), now);
                halted = true;
            }
            _ => plan = plan.with_failure(&error.to_string(), now),
        }
    }
    Ok(plan)
}

fn after_failed_switchover(mut plan: Plan, database: &Database, primary: String, error: &StepError) -> Plan {
    let StepError::Agent(AgentError::NotReady(blocker)) = error else {
        return plan.with_switchover_error(error.status_message());
    };
    let request = plan.status.switchover.take().unwrap_or_default().asked;
    plan.status.switchover = Some(switchover::postponed_status(database, request, primary, blocker, Timestamp::now()));
    plan
}

/// The API server's message, without the machine-readable details.
pub(super) fn api_message(error: &ApiError) -> String {
    match error {
        ApiError::Kube { what, source } => match &**source {
            kube::Error::Api(status) => format!("{what}: {}", status.message.lines().next().unwrap_or_default()),
            other => format!("{what}: {other}"),
        },
        ApiError::Timeout(_) => error.to_string(),
    }
}

impl StepError {
    fn into_problem(self) -> Problem {
        match self {
            // A quota or a missing permission is no fault of the spec.
            Self::Api(error) if error.code() != Some(403) || error.to_string().contains("denied") => error.into(),
            other => Problem::new("Refused", other.to_string()),
        }
    }

    fn is_refusal(&self) -> bool {
        matches!(self, Self::Agent(AgentError::Refused { .. } | AgentError::NotReady(_) | AgentError::Stranger(_)))
    }

    /// The status message for a failed at-most-once step.
    fn status_message(&self) -> String {
        format!("{}: {self}", if self.is_refusal() { "refused" } else { "unknown whether the request was accepted" })
    }
}

impl StepContext<'_> {
    /// Runs one step. Returns the agent's reply for a restore step, and null otherwise.
    async fn execute(&self, step: &Step) -> Result<Value, StepError> {
        match step {
            // Fields of other managers are kept. Ownership was checked when the objects were observed.
            Step::Apply(object) | Step::Publish(object) | Step::ScheduleDisposal(object) => {
                self.objects.apply(object).await.map(drop)?
            }
            Step::Make(object) => self.objects.create(object).await.map(drop)?,
            Step::Grow { claim, to } | Step::Lower { claim, to } => {
                let api: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), self.namespace);
                let size = json!({ "spec": { "resources": { "requests": { "storage": to } } } });
                let (params, size) = (PatchParams::default(), Patch::Merge(&size));
                let direction = if matches!(step, Step::Lower { .. }) { "smaller" } else { "larger" };
                call(format!("make volume {claim} {direction}"), api.patch(claim, &params, &size)).await.map(drop)?;
            }
            Step::Mark { claim, data } => {
                let api: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), self.namespace);
                let mark = json!({ "metadata": { "annotations": { super::observed::DATA_VERSION: data } } });
                let (params, mark) = (PatchParams::default(), Patch::Merge(&mark));
                call(format!("annotate volume {claim} with its data version"), api.patch(claim, &params, &mark))
                    .await
                    .map(drop)?;
            }
            Step::HandOver { pod, to } => self.agents.switch_over(pod, &switchover_request(to.clone())).await?,
            Step::BringBack { pod, to } => return Ok(self.agents.restore(pod, to.clone()).await?),
            Step::Upgrade { pod, step } => self.agents.restore(pod, RestoreAction::Upgrade(*step)).await.map(drop)?,
            Step::MakeWay { pod, to } => self.agents.switch_over(pod, &switchover_request(Some(to.clone()))).await?,
            Step::Renew { pod, account, told: credentials, keep_s } => {
                self.rotate_password(pod, *account, credentials, *keep_s).await?
            }
            Step::Save { backup, pod, now } => {
                self.agents.post(pod, "/backups", &json!({})).await?;
                let state =
                    BackupState { state: "Making".to_owned(), asked: now.clone(), by: pod.clone(), ..BackupState::default() };
                self.write_backup_status(backup, &state).await?;
            }
            Step::Note { backup, state } => self.write_backup_status(backup, state).await?,
            Step::Annotate { backup, annotations } => {
                let (params, patch) =
                    (PatchParams::default(), Patch::Merge(json!({ "metadata": { "annotations": annotations } })));
                call(format!("annotate Backup {backup}"), self.backup_api().patch(backup, &params, &patch)).await.map(drop)?;
            }
            Step::AdoptSnapshot { backup, uid } => self.adopt_snapshot(backup, uid).await?,
            Step::Snapshot(snapshot_step) => self.run_snapshot_step(snapshot_step).await?,
            Step::Forget(backup) => self.objects.delete(Kind::Backup, backup).await?,
            Step::EndDisposal(job) => self.objects.delete(Kind::CronJob, job).await?,
            Step::Delete(kind, name) => self.objects.delete(*kind, name).await?,
            Step::Scale { set, replicas } => self.scale(set, *replicas).await?,
            Step::AddProxyToken => self.patch_cluster_secret(PROXY_TOKEN, &new_password()).await?,
        }
        Ok(Value::Null)
    }

    async fn scale(&self, set: &str, replicas: i32) -> Result<(), ApiError> {
        let api: Api<StatefulSet> = Api::namespaced(self.client.clone(), self.namespace);
        let (params, patch) = (PatchParams::default(), Patch::Merge(json!({ "spec": { "replicas": replicas } })));
        call(format!("scale StatefulSet {set}"), api.patch(set, &params, &patch)).await.map(drop)
    }

    /// Sets the account's pending password on the server, and only then publishes it as the current one in the connection Secret.
    async fn rotate_password(
        &self,
        pod: &str,
        account: Account,
        credentials: &Credentials,
        keep_s: u64,
    ) -> Result<(), StepError> {
        // On PostgreSQL, rotations alternate between two user names. Send the account's original name, because the second one may
        // not exist after a restore.
        let user = account.user();
        let body = json!({ "account": user, "password": credentials.next, "keep_s": keep_s });
        let reply: PasswordChanged =
            serde_json::from_value(self.agents.post(pod, "/passwords", &body).await?).unwrap_or_default();
        let is_shared = in_cluster_secret(account);
        let credentials = credentials.rotated(reply.user.as_deref().unwrap_or(user), reply.old_until, is_shared);
        if is_shared {
            self.patch_cluster_secret("application", &credentials.password).await?;
        }
        self.objects.apply(&secret(self.database, self.cluster, account, &credentials)).await?;
        Ok(())
    }

    /// Patches one key of the cluster's Secret. Never creates the Secret, because a partial one would be mistaken for complete.
    async fn patch_cluster_secret(&self, key: &str, value: &str) -> Result<(), ApiError> {
        let name = self.cluster.shared();
        let api: Api<Secret> = Api::namespaced(self.client.clone(), self.namespace);
        let (params, patch) = (PatchParams::default(), Patch::Merge(json!({ "stringData": { key: value } })));
        call(format!("write the key {key} of Secret {name}"), api.patch(&name, &params, &patch)).await.map(drop)
    }

    async fn write_backup_status(&self, backup: &str, state: &BackupState) -> Result<(), ApiError> {
        // Keep the stored transition times. New ones would make every write a change, and trigger reconciles in a loop.
        let stored = find::<Backup>(self.client, self.namespace, backup).await?.and_then(|backup| backup.status);
        let conditions = stored.filter(|stored| !stored.state.is_empty()).unwrap_or_default().conditions;
        let conditions =
            readiness::backup_conditions(&BackupState { conditions, ..state.clone() }, &Timestamp::now().to_string());
        let status = json!({ "status": aliases::add_to_status(json!(BackupState { conditions, ..state.clone() })) });
        let (params, patch) = (PatchParams::default(), Patch::Merge(&status));
        let what = format!("write the status of Backup {backup}");
        call(what, self.backup_api().patch_status(backup, &params, &patch)).await.map(drop)
    }

    fn backup_api(&self) -> Api<Backup> {
        Api::namespaced(self.client.clone(), self.namespace)
    }
}

fn switchover_request(to: Option<String>) -> Value {
    json!(requests::ChangePrimary { to, ..Default::default() })
}
