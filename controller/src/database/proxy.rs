//! Plans the objects of `spec.proxy`: a Deployment of `regent proxy` behind a Service.

mod objects;
pub mod spec;

pub(super) use objects::service;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use self::spec::{ProxySpec, ProxyStatus};
use super::connection::Account;
use super::kind::Database;
use super::observed::ObservedState;
use super::plan::{self, ConditionResult, Step};
use super::rollout;
use super::template::SPEC_HASH;
use crate::cluster::members::View;
use crate::cluster::objects::{Kind, Object};

/// Label with the Database's name. Proxies do not get the cluster's label, because it would add them to the members' Services and
/// disruption budget.
pub(super) const LABEL: &str = "regent.dev/proxy";
/// Carries `spec.proxyReads` to the plan in memory, because the released `DatabaseSpec` cannot gain a field. It is not a valid
/// annotation, so no stored object has it.
const MAX_LAG_KEY: &str = "proxy reads";
/// The kinds of the proxy's objects, in creation order. They are deleted in reverse, so the first exists as long as any other does.
pub(super) const KINDS: [Kind; 4] = [Kind::NetworkPolicy, Kind::Service, Kind::PodDisruptionBudget, Kind::Deployment];

/// The observed state of a database's proxy.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ObservedProxy {
    pub objects: BTreeMap<Kind, Value>,
    /// The kind of an unrelated object that has the proxy's name.
    pub foreign: Option<Kind>,
    /// The accounts whose connection Secrets have the proxy's address.
    pub published: BTreeSet<Account>,
    /// Whether the cluster's Secret is managed by Regent and has no proxy token.
    pub lacks_token: bool,
}

/// The name that all of the proxy's objects share.
pub(super) fn name(database: &Database) -> String {
    format!("{}-proxy", plan::name(database))
}

/// The host for the connection Secrets. It comes from the status, which names the Service only if this Database owns it.
pub(super) fn host(database: &Database) -> Option<&str> {
    database.spec.proxy.as_ref().and(database.status.as_ref()?.proxy.as_ref()).map(|proxy| proxy.host.as_str())
}

/// `None` leaves the read-only port closed.
pub(super) fn set_max_lag(database: &mut Database, seconds: Option<i32>) {
    if let Some(seconds) = seconds {
        database.metadata.annotations.get_or_insert_default().insert(MAX_LAG_KEY.to_owned(), format!("{seconds}s"));
    }
}

fn max_lag(database: &Database) -> Option<&String> {
    database.metadata.annotations.as_ref()?.get(MAX_LAG_KEY)
}

/// The steps to take, and whether the proxy is in its desired state.
pub(super) fn plan(database: &Database, observed: &ObservedState, now: &str) -> (Vec<Step>, ConditionResult) {
    let (name, existing) = (name(database), &observed.proxy.objects);
    let Some(spec) = &database.spec.proxy else {
        let leftover = KINDS.into_iter().rev().filter(|kind| existing.contains_key(kind));
        return (leftover.map(|kind| Step::Delete(kind, name.clone())).collect(), Ok(()));
    };
    if let Some(kind) = observed.proxy.foreign {
        let message = format!("{} {name} was not created for this Database: remove it, or remove `proxy`", kind.as_str());
        return (Vec::new(), Err(("ProxyNameTaken", message)));
    }
    let digest = |body: &Value| body["metadata"]["annotations"][SPEC_HASH].clone();
    let differs = |object: &Object| existing.get(&object.kind).map(digest) != Some(digest(&object.body));
    let fixed = [objects::network_policy(database), objects::service(database), objects::disruption_budget(database)];
    let desired = fixed.into_iter().chain(deployment(database, spec, observed, now));
    let steps: Vec<Step> = desired.filter(differs).map(Step::Apply).collect();
    let is_published = observed.told.keys().all(|account| observed.proxy.published.contains(account));
    // A standby has no primary for proxies to lead to.
    let is_standby = observed.view.as_ref().is_some_and(View::is_standby);
    if steps.is_empty()
        && is_published
        && (is_standby || existing.get(&Kind::Deployment).map_or(!database.spec.running, is_rolled_out))
    {
        return (steps, Ok(()));
    }
    let mut conditions =
        existing.get(&Kind::Deployment).and_then(|own| own["status"]["conditions"].as_array()).into_iter().flatten();
    if let Some(refusal) =
        conditions.find(|condition| condition["type"] == "ReplicaFailure").and_then(|found| found["message"].as_str())
    {
        return (steps, Err(("ProxyNotReady", format!("a proxy is refused: {refusal}"))));
    }
    let message = format!("not every proxy is updated and ready: see kubectl describe deployment,pod -l {LABEL}=");
    (steps, Err(("ProxyNotReady", message + plan::name(database))))
}

/// The desired Deployment. `None` until the Service exists, because the proxies listen on its address family. A new Deployment
/// also waits for a primary, so that the scheduler knows which nodes run members and can place the proxies elsewhere.
fn deployment(database: &Database, spec: &ProxySpec, observed: &ObservedState, now: &str) -> Option<Object> {
    let is_ipv6 = observed.proxy.objects.get(&Kind::Service)?["spec"]["ipFamilies"][0] == "IPv6";
    let existing = observed.proxy.objects.get(&Kind::Deployment);
    if existing.is_none() && !observed.has_primary {
        return None;
    }
    // A new image, as after a Regent upgrade, ends all sessions. So keep the current image until the maintenance window.
    let pinned =
        existing.filter(|existing| is_rolled_out(existing) && rollout::maintenance_window_blocker(database, now).is_some());
    let image = pinned.and_then(|pinned| pinned["spec"]["template"]["spec"]["containers"][0]["image"].as_str());
    Some(objects::deployment(database, spec, image.or(spec.image.as_deref())?, is_ipv6))
}

fn status_count(deployment: &Value, field: &str) -> i64 {
    deployment["status"][field].as_i64().unwrap_or(0)
}

fn is_rolled_out(deployment: &Value) -> bool {
    let is_complete = |field| deployment["spec"]["replicas"] == status_count(deployment, field);
    deployment["status"]["observedGeneration"] == deployment["metadata"]["generation"]
        && ["replicas", "updatedReplicas", "readyReplicas"].into_iter().all(is_complete)
}

pub(super) fn status(database: &Database, observed: &ObservedProxy) -> Option<ProxyStatus> {
    (database.spec.proxy.is_some() && observed.objects.contains_key(&Kind::Service)).then(|| ProxyStatus {
        host: format!("{}.{}.svc", name(database), database.metadata.namespace.as_deref().unwrap_or_default()),
        port: database.spec.engine.port().into(),
        ready: observed.objects.get(&Kind::Deployment).map_or(0, |deployment| status_count(deployment, "readyReplicas")),
    })
}

#[cfg(test)]
mod tests;
