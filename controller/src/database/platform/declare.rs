//! Sends the declared users and databases to the primary's agent, and records the outcome of each.

use std::time::Duration;

use jiff::Timestamp;
use regent_client::{Method, Request, StatusCode};
use regent_core::declared::{self, Outcome, Outcomes, Removal};
use regent_core::replies::ErrorReply;
use serde_json::{Value, json};

use super::accounts::{EXPORTER, Login};
use super::status::{Entry, State};
use super::{Platform, Progress};
use crate::cluster::objects::Kind;
use crate::database::problem::Problem;
use crate::database::serving::writable_pod;

/// The agent begins entries for 15 s, and a statement may take 20 s.
const TIMEOUT: Duration = Duration::from_secs(40);

fn user(login: &Login, is_outdated: bool) -> Value {
    let spec = &login.account.spec;
    let grants: Value = spec.grants.iter().map(|grant| (&grant.database, grant.access.as_str())).collect();
    let previous = if login.published.is_edited() || is_outdated { &login.password } else { &login.published.password };
    let mut user = json!({
        "name": spec.name, "password": login.password, "grants": grants, "privileges": spec.privileges,
        "is_local": spec.name == EXPORTER,
    });
    if let Some(keep_s) = login.keep_s {
        (user["previous_password"], user["keep_s"]) = (json!(previous), json!(keep_s));
    }
    if is_outdated && login.password == login.published.password {
        user["keeps_password"] = json!(true);
    }
    user
}

fn removed(entries: &[Entry]) -> impl Iterator<Item = &Entry> {
    entries.iter().filter(|entry| entry.state == State::Removing)
}

/// Updates `entry`, and returns whether it stays in the status.
fn record(kind: &str, entry: &mut Entry, outcome: Option<&Outcome>, problems: &mut Vec<Problem>) -> bool {
    let Some(outcome) = outcome else { return true };
    entry.message = outcome.error.clone().unwrap_or_default();
    let (state, reason) = if outcome.is_transient { (State::Pending, "Changing") } else { (State::Failed, "EntryFailed") };
    problems.extend(outcome.error.as_ref().map(|error| Problem::new(reason, format!("{kind} {}: {error}", entry.name))));
    if entry.state == State::Removing {
        return outcome.error.is_some();
    }
    entry.state = if outcome.error.is_some() { state } else { State::Ready };
    true
}

impl Platform<'_> {
    pub(super) async fn declare(&self, progress: &mut Progress) {
        let status = &mut progress.status;
        if self.is_standby() {
            // The other site's spec decides what is dropped there. A removal here must not wait for a promotion.
            status.databases.retain(|entry| entry.state != State::Removing);
            let has_login = |entry: &&mut Entry| progress.logins.iter().any(|login| login.account.spec.name == entry.name);
            for entry in status.users.iter_mut().filter(has_login).chain(&mut status.databases) {
                (entry.state, entry.message) = (State::Standby, String::new());
            }
        } else if let Some(pod) = self.observed.view.as_ref().and_then(writable_pod) {
            // Even without entries, the server may have users from a restore or a promotion.
            let has_entries = !(status.users.is_empty() && status.databases.is_empty());
            let result = self.apply_entries(pod, progress).await;
            progress
                .report(result.or_else(|problem| if has_entries { Err(problem.about("users and databases")) } else { Ok(()) }));
        }
    }

    async fn apply_entries(&self, pod: &str, progress: &mut Progress) -> Result<(), Problem> {
        let users: Value =
            progress.logins.iter().map(|login| user(login, progress.is_outdated(&login.account.spec.name))).collect();
        let Progress { status, logins, problems, .. } = progress;
        let locks = removed(&status.users).map(|entry| Removal::LockUser(entry.name.clone()));
        let drops = removed(&status.databases).map(|entry| Removal::DropDatabase(entry.name.clone()));
        let databases = self.spec.databases.iter();
        let databases = databases.map(|each| json!({ "name": each.name, "owner": each.owner, "extensions": each.extensions }));
        let body = json!({
            "users": users,
            "databases": databases.collect::<Value>(),
            "removals": locks.chain(drops).collect::<Vec<_>>(),
        });
        let outcomes = self.send(pod, body).await?.ok_or_else(|| self.too_old(pod))?;
        // The server's own record counts, because the status knows nothing of restored or replicated users.
        let others: Vec<String> =
            outcomes.other_users.iter().filter(|name| status.users.iter().all(|entry| entry.name != **name)).cloned().collect();
        if !others.is_empty() {
            self.send(pod, json!({ "removals": others.into_iter().map(Removal::LockUser).collect::<Vec<_>>() })).await?;
        }
        for login in logins {
            let Some(Outcome { login: Some(user), old_until, .. }) = outcomes.users.get(&login.account.spec.name) else {
                continue;
            };
            let until = old_until.and_then(|until| Timestamp::from_second(until.try_into().ok()?).ok());
            let published = &mut login.published;
            (published.user, published.password) = (user.clone(), login.password.clone());
            (published.next, published.old_until) = (None, until.map(|until| until.to_string()));
            self.publish(login).await?;
        }
        for entry in removed(&status.users).filter(|entry| !entry.secret.is_empty()) {
            self.ensure(Kind::Secret, &entry.secret, None).await?;
        }
        status.users.retain_mut(|entry| record("user", entry, outcomes.users.get(&entry.name), problems));
        status.databases.retain_mut(|entry| record("database", entry, outcomes.databases.get(&entry.name), problems));
        Ok(())
    }

    fn too_old(&self, pod: &str) -> Problem {
        // A rolling update may be about to replace that agent.
        let reason = if self.observed.set.as_ref().is_some_and(|set| set.rolled_out) { "EntryFailed" } else { "Changing" };
        let remedy = "delete the pods one at a time, each once all copies are back";
        Problem::new(reason, format!("the agent of pod {pod} is too old for them: {remedy}"))
    }

    /// An API token alone must not create an administrator, so the request also proves knowledge of the agent's password. Returns
    /// `None` if the agent is too old for the request.
    pub(super) async fn send(&self, pod: &str, body: Value) -> Result<Option<Outcomes>, Problem> {
        let body = self.live.with_host_proof(body);
        let path = format!("{}?on_behalf_of=Database", declared::PATH);
        let request = Request { method: Method::POST, body: Some(&body), ..Request::get(&path) };
        let failed = |error: &dyn std::fmt::Display| Problem::new("Changing", format!("pod {pod}: {error}"));
        let reply = self.agents.send(pod, request, TIMEOUT).await.map_err(|error| failed(&error))?;
        match reply.status {
            StatusCode::OK => reply.json().map_err(|error| failed(&error)),
            StatusCode::NOT_FOUND | StatusCode::UNPROCESSABLE_ENTITY => Ok(None),
            StatusCode::PAYLOAD_TOO_LARGE => Err(Problem::invalid("there are too many grants: the limit is 64 KiB".to_owned())),
            _ => Err(failed(&reply.json::<ErrorReply>().unwrap_or_default().error)),
        }
    }
}
