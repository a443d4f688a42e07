//! Applies reloadable `spec.settings` through the agents' cluster configuration, so that no pod restarts.
//!
//! The pod template keeps its parameters meanwhile, and the cluster configuration overrides them. Any other change replaces the
//! pods with a template that has all current values.

use std::collections::BTreeMap;
use std::time::Duration;

use regent_client::{Method, Request, StatusCode};
use regent_core::configuration::{Configuration, Values, is_secret};
use regent_core::server_settings::canonical_name;
use serde_json::{Value, json};

use super::kind::Database;
use super::observe::{AgentClient, LiveObjects};
use super::observed::{ObservedState, ObservedStatefulSet};
use super::plan::{Plan, Step, keeps_pods, plan, running_primary, synced_pods};
use super::problem::Problem;
use super::template::image;
use super::tune::Tuned;
use crate::cluster::agents::CALL_TIMEOUT;

const ACTOR: &str = "Database";
const CHANGE_PATH: &str = "/configuration?on_behalf_of=Database";
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, PartialEq)]
enum Delivery {
    Live,
    NewPods,
    /// The servers refuse the values. The pods stay as they are.
    Invalid(String),
    /// The servers could not be asked. The pods stay as they are.
    Failed(String),
}

/// Parameters by their key in the cluster configuration.
struct Parameters {
    desired: Values,
    in_template: Values,
    /// The keys in the Database's last status.
    earlier: Values,
}

fn by_key(parameters: &BTreeMap<String, String>) -> Values {
    parameters.iter().map(|(name, value)| (format!("parameters.{}", canonical_name(name)), value.clone())).collect()
}

impl Parameters {
    fn beyond_template(&self) -> impl Iterator<Item = (&String, &String)> {
        self.desired.iter().filter(|(key, value)| self.in_template.get(*key) != Some(value))
    }

    /// The cluster configuration cannot remove a value of the template, and its secrets cannot be compared.
    fn can_be_live(&self) -> bool {
        self.in_template.keys().all(|key| self.desired.contains_key(key))
            && !self.beyond_template().any(|(key, value)| is_secret(key, value))
    }

    /// The body of the change, if one is needed. A parameter that the Database never had belongs to whoever set it.
    fn change(&self, current: &Configuration, is_live: bool) -> Option<Value> {
        let last_change =
            |key: &str| current.history.iter().rfind(|revision| revision.changes.iter().any(|change| change.key == key));
        let is_own = |key: &&String| {
            self.desired.contains_key(*key)
                || self.earlier.contains_key(*key)
                || last_change(key).is_some_and(|revision| revision.actor == ACTOR)
        };
        let unset: Vec<&String> =
            current.values.keys().filter(is_own).filter(|key| current.values.get(*key) != self.desired.get(*key)).collect();
        let set: BTreeMap<_, _> =
            self.beyond_template().filter(|(key, value)| is_live && current.values.get(*key) != Some(value)).collect();
        (!set.is_empty() || !unset.is_empty()).then(|| json!({ "set": set, "unset": unset }))
    }
}

/// The requests carry the host proof, because the admission policy has decided who may set which parameter.
struct Agents<'a> {
    client: &'a AgentClient,
    live: &'a LiveObjects,
}

/// Applies what can be reloaded, and plans the rest.
pub(super) async fn apply_and_plan(
    database: &Database,
    (observed, live): (&ObservedState, &LiveObjects),
    client: &AgentClient,
    now: &str,
) -> Plan {
    let agents = &Agents { client, live };
    let Some(set) = &observed.set else { return plan(database, observed, now) };
    let tuned = Tuned::of(&database.spec, &set.storage, Some(&set.had));
    let earlier = database.status.as_ref().map(|status| status.settings.clone()).unwrap_or_default();
    let parameters =
        Parameters { desired: by_key(&tuned.values), in_template: by_key(&set.had.settings), earlier: by_key(&earlier) };
    let mut unchanged = database.clone();
    unchanged.spec.settings.clone_from(&set.had.settings);
    // New memory limits come with new cache sizes, which the old pods must not get.
    let may_be_live = tuned.values != set.had.settings && parameters.can_be_live() && keeps_pods(&unchanged, observed, now);
    let delivery = match observed
        .view
        .as_ref()
        .and_then(|view| running_primary(view).or_else(|| view.source().and_then(|_| synced_pods(view).next())))
    {
        Some(pod) if !may_be_live && let Some(reason) = refusal(agents, pod, database, set).await => Delivery::Invalid(reason),
        Some(pod) => deliver(agents, pod, &parameters, may_be_live).await,
        // A failover must not start a rollout. But a new value may be the repair for servers that do not start.
        None if may_be_live && earlier == tuned.told => Delivery::Live,
        None => Delivery::NewPods,
    };
    let mut plan = plan(if delivery == Delivery::NewPods { database } else { &unchanged }, observed, now);
    plan.status.settings = tuned.told;
    match delivery {
        Delivery::Invalid(reason) => {
            // The rest of the change may depend on the refused values, as a smaller memory limit does on the cache size.
            plan.steps.retain(|step| may_be_live || !matches!(step, Step::Apply(_) | Step::MakeWay { .. } | Step::Scale { .. }));
            plan.with_problem(&Problem::invalid(format!("settings: {reason}")), now)
        }
        Delivery::Failed(reason) => plan.with_failure(&format!("settings: {reason}"), now),
        _ => plan,
    }
}

async fn deliver(agents: &Agents<'_>, pod: &str, parameters: &Parameters, may_be_live: bool) -> Delivery {
    let reply = agents.client.send(pod, Request::get("/configuration"), CALL_TIMEOUT).await;
    let current: Configuration = match reply.map(|reply| (reply.status, reply.json())) {
        Ok((StatusCode::OK, Ok(current))) => current,
        // An older agent has no cluster configuration.
        Ok((StatusCode::NOT_FOUND, _)) => return Delivery::NewPods,
        _ if may_be_live => return Delivery::Failed(format!("the agent of {pod} does not report the configuration")),
        _ => return Delivery::NewPods,
    };
    if may_be_live {
        let Some(change) = parameters.change(&current, true) else { return Delivery::Live };
        match post(agents, pod, &change, true).await {
            Delivery::Live => return post(agents, pod, &change, false).await,
            Delivery::NewPods => {}
            failed => return failed,
        }
    }
    // Values that were applied live would override the template's. The next reconcile repeats a failed removal.
    if let Some(change) = parameters.change(&current, false)
        && let Delivery::Failed(reason) | Delivery::Invalid(reason) = post(agents, pod, &change, false).await
    {
        tracing::warn!(reason, pod, "outdated parameters stay in the cluster configuration");
    }
    Delivery::NewPods
}

/// Why the running servers refuse the user's new values. They cannot judge for another image.
async fn refusal(agents: &Agents<'_>, pod: &str, database: &Database, set: &ObservedStatefulSet) -> Option<String> {
    let (spec, in_template) = (&database.spec, by_key(&set.had.settings));
    let mut new = by_key(&spec.settings);
    new.retain(|key, value| in_template.get(key) != Some(value));
    if new.is_empty() || set.image != format!("{}:{}", image(spec), spec.version.as_ref().unwrap_or(&set.version)) {
        return None;
    }
    if let Delivery::Invalid(reason) = post(agents, pod, &json!({ "set": new }), true).await { Some(reason) } else { None }
}

async fn post(agents: &Agents<'_>, pod: &str, body: &Value, dry_run: bool) -> Delivery {
    let (path, mut body) = (format!("{CHANGE_PATH}&dry_run={dry_run}"), body.clone());
    // The agent checks the proof against the body with this field.
    body["dry_run"] = json!(dry_run);
    let body = &agents.live.with_host_proof(body);
    match agents.client.send(pod, Request { method: Method::POST, body: Some(body), ..Request::get(&path) }, CHANGE_TIMEOUT).await
    {
        Ok(reply) => judge(reply.status, &reply.json().unwrap_or_default()),
        Err(error) => Delivery::Failed(error.to_string()),
    }
}

fn judge(status: StatusCode, reply: &Value) -> Delivery {
    match status {
        StatusCode::OK if reply["needs_restart"][0].is_null() => Delivery::Live,
        _ if reply["code"] == regent_core::Reason::ConfigInvalid.code() => {
            Delivery::Invalid(reply["error"].as_str().unwrap_or_default().to_owned())
        }
        // The change needs a restart or newer agents.
        StatusCode::OK | StatusCode::CONFLICT | StatusCode::UNPROCESSABLE_ENTITY => Delivery::NewPods,
        _ => Delivery::Failed(reply["error"].as_str().unwrap_or_default().to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(text: &str) -> Values {
        text.split_whitespace()
            .filter_map(|pair| pair.split_once('='))
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect()
    }

    #[test]
    fn change_covers_the_databases_parameters_and_leaves_those_of_a_dba() {
        let parameters =
            Parameters { desired: values("same=1 new=2"), in_template: values("same=1"), earlier: values("removed=3") };
        let mut current = Configuration::default();
        current.values = values("removed=3 by_dba=4");
        assert_eq!(parameters.change(&current, true), Some(json!({ "set": { "new": "2" }, "unset": ["removed"] })));
        assert_eq!(parameters.change(&current, false), Some(json!({ "set": {}, "unset": ["removed"] })));
        current.values = values("new=2 by_dba=4");
        assert_eq!(parameters.change(&current, true), None);
    }
}
