//! Reconciles the fields that surround the servers: users, network access, certificates, exporters and the other site.
//!
//! ```text
//!   prepare: Secrets that pods need ─► pod: fields become a `spec.pod` ─► plan and apply ─► finish: users, Services, status
//! ```
//!
//! These fields have their own types, because programs construct the released `DatabaseSpec` and `DatabaseStatus`.

mod accounts;
pub(super) mod bootstrap;
mod certificate;
mod claims;
mod declare;
mod entries;
pub(super) mod metadata;
mod network;
mod outdated;
mod placement;
mod pod;
pub(crate) mod promotion;
mod site;
pub(super) mod spec;
pub(super) mod status;

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::{Client, ResourceExt as _};
use serde_json::{Value, json};

use self::spec::PlatformSpec;
use self::status::PlatformStatus;
use super::kind::Database;
use super::observe::{AgentClient, LiveObjects, Observer};
use super::observed::ObservedState;
use super::plan::{Plan, Step, name};
use super::problem::Problem;
use super::template::{self, MANAGER};
use crate::client::{call, is_openshift};
use crate::cluster::api::Objects;
use crate::cluster::members::View;
use crate::cluster::objects::{Kind, Object};
use crate::names::{self, ClusterName};

/// The controller may not watch Secrets, so it polls those that the spec names.
const SECRET_POLL: Duration = Duration::from_secs(20);

/// The inputs of one reconcile.
pub(super) struct Platform<'a> {
    pub(super) client: &'a Client,
    pub(super) observer: &'a Observer<'a>,
    pub(super) objects: &'a Objects,
    pub(super) agents: &'a AgentClient,
    pub(super) cluster: &'a ClusterName,
    pub(super) database: &'a Database,
    pub(super) spec: &'a PlatformSpec,
    pub(super) observed: &'a ObservedState,
    pub(super) live: &'a LiveObjects,
}

/// The results of one reconcile so far.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) status: PlatformStatus,
    pub(super) problems: Vec<Problem>,
    logins: Vec<accounts::Login>,
    peer: Option<site::Peer>,
    has_certificate: bool,
    /// The passwords of the other site have replaced those that were observed.
    has_imported: bool,
    /// The platform assigns the exporter's UID, and refuses any other.
    has_assigned_uids: bool,
    /// The first pods must not start yet.
    is_held: bool,
}

impl Progress {
    fn report<T>(&mut self, result: Result<T, Problem>) -> Option<T> {
        result.map_err(|problem| self.problems.push(problem)).ok()
    }
}

impl Platform<'_> {
    /// Updates the status from what was observed. It changes nothing.
    pub(super) async fn begin(&self, stored: &PlatformStatus) -> Progress {
        let mut status = stored.clone();
        let accounts = accounts::of(self.database, self.spec);
        entries::track(&mut status, &accounts, &self.spec.databases, self.database.metadata.generation.unwrap_or(0));
        status.members = self.live.pods.len();
        status.placement = self.placement(&stored.placement).await;
        status.site = self.site_status(stored);
        Progress { status, ..Progress::default() }
    }

    /// Writes the Secrets that the pods need, and returns the Database to plan with.
    pub(super) async fn prepare(&self, stored: &PlatformStatus, progress: &mut Progress) -> Database {
        let site = Box::pin(self.prepare_site(progress)).await;
        progress.report(site);
        let certificate = Box::pin(self.copy_certificate()).await;
        progress.has_certificate = progress.report(certificate).is_some();
        progress.is_held |= self.is_new() && !progress.has_certificate;
        let bootstrap = Box::pin(self.prepare_bootstrap(progress)).await;
        progress.is_held |= progress.report(bootstrap).is_none() && self.is_new();
        let services = Box::pin(self.create_services(metadata::effective(self.spec, stored))).await;
        progress.report(services.map_err(|problem| problem.about("services")));
        Box::pin(self.prepare_logins(progress)).await;
        Box::pin(self.compare_passwords(stored, progress)).await;
        let assigned = Box::pin(self.has_assigned_uids()).await;
        progress.has_assigned_uids =
            progress.report(assigned).unwrap_or_else(|| pod::exporter_uid(self.live.template()).is_some());
        let mut desired = pod::with_platform_fields(self.database, self.spec, self.live.template(), progress);
        super::proxy::set_max_lag(&mut desired, self.spec.proxy_reads.as_ref().map(|reads| reads.max_lag_seconds.unwrap_or(10)));
        self.carry_metadata(&mut desired, stored);
        progress.report(pod::check_locale(self.database, self.spec, self.live.template()));
        desired
    }

    /// Adapts the plan before it runs.
    pub(super) fn adjust(&self, plan: &mut Plan, progress: &Progress) {
        progress.keep_replicated_passwords(plan);
        if progress.has_imported {
            plan.steps.retain(|step| !matches!(step, Step::Publish(_) | Step::Renew { .. }));
        }
        if progress.is_held && self.database.spec.running {
            for condition in plan.status.conditions.iter_mut().filter(|condition| condition.reason == "Sleeping") {
                (condition.reason, condition.message) = ("Starting".to_owned(), "the pods wait for a Secret".to_owned());
            }
            (plan.status.says, plan.again) = ("the pods wait for a Secret".to_owned(), super::plan::FAST_REQUEUE);
        }
        if !progress.status.users.is_empty() || self.spec.tls.is_some() {
            plan.again = plan.again.min(SECRET_POLL);
        }
    }

    /// Each part runs even if another fails.
    pub(super) async fn finish(&self, progress: &mut Progress) {
        Box::pin(self.declare(progress)).await;
        progress.name_published_secrets();
        progress.report_unavailable_passwords();
        let results = [
            Box::pin(self.guard_claims()).await,
            Box::pin(self.update_metadata(progress)).await,
            Box::pin(self.allow_clients(&mut progress.status)).await,
            Box::pin(self.apply_services(&mut progress.status)).await,
            Box::pin(self.publish_site(progress)).await,
            Box::pin(self.promote(&mut progress.status)).await,
        ];
        progress.problems.extend(results.into_iter().filter_map(Result::err));
    }

    /// The API server is not asked once it has accepted a fixed UID.
    async fn has_assigned_uids(&self) -> Result<bool, Problem> {
        if self.spec.metrics.is_none() || pod::exporter_uid(self.live.template()).is_some_and(Value::is_number) {
            return Ok(false);
        }
        Ok(is_openshift(&call("list the API groups", self.client.list_api_groups()).await?))
    }

    /// Whether no server has started yet.
    fn is_new(&self) -> bool {
        self.observed.claims.is_empty() && self.live.pods.is_empty()
    }

    fn is_standby(&self) -> bool {
        self.observed.view.as_ref().is_some_and(View::is_standby)
    }

    /// Reads a Secret that `field` names.
    async fn users_secret(&self, name: &str, field: &str) -> Result<Secret, Problem> {
        let missing = || Problem::missing_secret(format!("{field}: there is no Secret {name}: create it"));
        self.observer.get(name).await?.ok_or_else(missing)
    }

    /// Reads a Secret that the controller writes.
    async fn own_secret(&self, name: &str) -> Result<Option<Secret>, Problem> {
        match self.observer.get::<Secret>(name).await? {
            Some(found) if !self.observer.is_ours(&found.metadata) => Err(Problem::name_taken(Kind::Secret, name)),
            found => Ok(found),
        }
    }

    async fn write_secret(&self, name: &str, data: BTreeMap<&str, String>) -> Result<(), Problem> {
        let data: BTreeMap<_, _> = data.into_iter().map(|(key, text)| (key.to_owned(), ByteString(text.into_bytes()))).collect();
        if self.own_secret(name).await?.and_then(|found| found.data).as_ref() != Some(&data) {
            self.objects.apply(&self.object(Kind::Secret, name, json!({ "type": "Opaque", "data": data }))).await?;
        }
        Ok(())
    }

    /// Applies an object with this spec, or deletes it. An unrelated object of that name stays as it is.
    async fn ensure(&self, kind: Kind, name: &str, spec: Option<Value>) -> Result<(), Problem> {
        let is_ours = self.objects.get(kind, name).await?.map(|found| self.observer.is_ours(&found.metadata));
        match (spec, is_ours) {
            (Some(_), Some(false)) => return Err(Problem::name_taken(kind, name)),
            (Some(spec), _) => drop(self.objects.apply(&self.object(kind, name, json!({ "spec": spec }))).await?),
            (None, Some(true)) => self.objects.delete(kind, name).await?,
            (None, _) => {}
        }
        Ok(())
    }

    fn object(&self, kind: Kind, object_name: &str, mut body: Value) -> Object {
        (body["apiVersion"], body["kind"]) = (json!(kind.api_version()), json!(kind.as_str()));
        body["metadata"] = json!({
            "name": object_name, "namespace": self.database.namespace(), "ownerReferences": [template::owner(self.database)],
            "labels": { names::MANAGED_BY: MANAGER, "regent.dev/database": name(self.database) },
        });
        Object { kind, name: object_name.to_owned(), body }
    }
}

/// Adds the properties of `T` to the schema of a spec or status.
pub(super) fn add_to_schema<T: schemars::JsonSchema>(schema: &mut schemars::Schema) {
    let settings = schemars::generate::SchemaSettings::draft2020_12().with(|settings| settings.inline_subschemas = true);
    let added = settings.into_generator().subschema_for::<T>().remove("properties");
    // kube also calls this for a struct of one field, and puts that field's validation rules on the first property.
    if let (Some(Value::Object(properties)), Some(Value::Object(added))) = (schema.get_mut("properties"), added)
        && properties.len() > 1
    {
        properties.extend(added);
    }
}
