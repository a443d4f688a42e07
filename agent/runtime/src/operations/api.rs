//! Serves the API's routine operations.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use regent_access::{CHALLENGE, CHALLENGE_PATH, HOST_PROOF, NamedToken, is_host_proof};
use regent_api::{ActError, Backend, ProxySessions};
use regent_core::configuration::{Change, Configuration, MASK, Values, secret_id, section};
use regent_core::operation::Kind;
use regent_core::task::Task;
use regent_core::{Reason, declared};
use regent_engine::traits::Administration;
use regent_node::clock;
use regent_node::config::policy;
use regent_node::state::sockets;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::net::UnixStream;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::challenges::Challenges;
use super::{change, drift, peer, requests, restart, settings, status};
use crate::power_fencing::api as fencing;
use crate::security::user_accounts;
use crate::shared::Shared;

const SQL_TIMEOUT: Duration = Duration::from_secs(5);
/// Requests run on the thread that renews the lease, so only a few run at once.
const REQUESTS_MAX: usize = 4;

pub(crate) struct OperationsApi {
    shared: Arc<Shared>,
    backend: Arc<dyn Backend>,
    agent_runtime: Handle,
    /// Separate for reads and changes, so that viewers cannot keep an administrator out.
    permits: [Arc<Semaphore>; 2],
    challenges: Mutex<Challenges>,
}

impl std::fmt::Debug for OperationsApi {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("OperationsApi")
    }
}

pub(super) fn host_access_error(action: &str) -> ActError {
    let remedy = "run the command as root on a database member, or pass --admin-password-file";
    ActError::Conflict(Reason::HostAccessNeeded.tag(format!("{action} needs more than an API token: {remedy}")))
}

/// A value as replies show it: without a secret, and without a token's hash.
fn shown<'a>(key: &str, value: &'a str) -> &'a str {
    match section(key) {
        _ if secret_id(value).is_some() => MASK,
        "tokens" => value.split_whitespace().next().unwrap_or_default(),
        _ => value,
    }
}

pub(super) fn describe(Change { key, old, new, .. }: &Change) -> Value {
    let [old, new] = [old, new].map(|value| value.as_ref().map(|value| shown(key, value)));
    json!({ "key": key, "old": old, "new": new })
}

fn describe_configuration(
    configuration: &Configuration,
    current: &regent_core::Settings,
    engine: regent_core::EngineKind,
) -> Value {
    let values = configuration.values.iter().filter(|(key, _)| !settings::is_setting(key));
    let values: Values = values.map(|(key, value)| (key.clone(), shown(key, value).to_owned())).collect();
    let history = configuration.history.iter().map(|revision| {
        let changes: Value = revision.changes.iter().map(describe).collect();
        json!({ "version": revision.version, "at_ms": revision.at_ms, "actor": revision.actor, "changes": changes })
    });
    json!({
        "version": configuration.version,
        "values": values,
        "settings": current.to_values(engine),
        "history": history.collect::<Value>(),
        "not_in_force": settings::version_not_in_force(configuration, current, engine),
    })
}

fn describe_tally(ProxySessions { name, answered, sessions, unmovable, listed }: &ProxySessions) -> Value {
    json!({ "name": name, "answered": answered, "sessions": sessions, "closed": unmovable, "listed": listed })
}

/// The error leaves out what the parser found, because that may be a secret.
fn parse<T: DeserializeOwned>(body: Value) -> Result<T, ActError> {
    serde_json::from_value(body).map_err(|error| {
        let expected = error.to_string().rsplit_once(", expected ").map(|(_, expected)| format!(": expected {expected}"));
        ActError::Invalid(format!("the body has an unknown field or a value of the wrong type{}", expected.unwrap_or_default()))
    })
}

impl OperationsApi {
    /// Call it on the agent's own runtime.
    pub(crate) fn new(shared: &Arc<Shared>, backend: Arc<dyn Backend>) -> Self {
        let permits = [REQUESTS_MAX; 2].map(|count| Arc::new(Semaphore::new(count)));
        let challenges = Mutex::new(Challenges::new(regent_node::random::uuid()));
        Self { shared: Arc::clone(shared), backend, agent_runtime: Handle::current(), permits, challenges }
    }

    fn challenges(&self) -> MutexGuard<'_, Challenges> {
        self.challenges.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `work` to its end, even if the caller disconnects.
    async fn on_agent_runtime(
        &self,
        is_change: bool,
        work: BoxFuture<'static, Result<Value, ActError>>,
    ) -> Result<Value, ActError> {
        let permit = Arc::clone(&self.permits[usize::from(is_change)]).acquire_owned().await;
        let task = self.agent_runtime.spawn(async move {
            let _permit = permit;
            work.await
        });
        task.await.map_err(|_| ActError::Unknown("the agent is shutting down".to_owned()))?
    }

    /// Removes the proof from `body`, and returns whether the caller knows the password of the agent's database account. That
    /// account is a superuser, so such a caller gains nothing from a parameter that runs a command.
    fn take_host_proof(&self, body: &mut Value) -> bool {
        let proof = body.as_object_mut().and_then(|fields| fields.remove(HOST_PROOF));
        body.sort_all_objects();
        let signed = body.to_string();
        // Earlier releases of `regentctl` send no challenge. Neither does the controller, which always uses TLS.
        let challenge = body.as_object_mut().and_then(|fields| fields.remove(CHALLENGE));
        let (Some(Value::String(proof)), Some(engine)) = (proof, &self.shared.operations.engine) else { return false };
        is_host_proof(engine.password_rotation().current_passwords()[0].reveal(), &signed, &proof)
            && challenge.is_none_or(|text| self.challenges().redeem(text.as_str().unwrap_or_default(), clock::now().raw))
    }

    fn administration(&self) -> Result<&dyn Administration, ActError> {
        self.shared.operations.administration().ok_or_else(|| ActError::Conflict("a witness has no database server".to_owned()))
    }

    async fn kill(&self, body: &Value) -> Result<Value, ActError> {
        let id = body["session"].as_u64().ok_or_else(|| ActError::Invalid("`session` must be a session's number".to_owned()))?;
        match self.administration()?.kill_session(id, SQL_TIMEOUT).await {
            Ok(true) => Ok(json!({ "killed": id, "member": self.shared.name_of(self.shared.me) })),
            Ok(false) => Err(ActError::Invalid(format!("{} has no client session {id}", self.shared.name_of(self.shared.me)))),
            Err(error) => Err(ActError::Conflict(error.to_string())),
        }
    }

    /// Calls `read` with the newest configuration. The saved one is newer while the agent replays its Raft log.
    fn with_configuration<T>(&self, read: impl FnOnce(&Configuration) -> T) -> T {
        let (state, adopted) = (self.shared.state(), self.shared.operations.adopted());
        read(if adopted.version > state.operations.configuration.version { &adopted } else { &state.operations.configuration })
    }
}

#[async_trait]
impl regent_api::Operations for OperationsApi {
    async fn read(&self, path: &str) -> Result<Value, ActError> {
        let shared = Arc::clone(&self.shared);
        match path {
            "/configuration" => {
                let (state, engine) = (shared.state(), shared.operations.host_files.engine);
                Ok(self.with_configuration(|configuration| describe_configuration(configuration, &state.settings, engine)))
            }
            CHALLENGE_PATH => Ok(json!({ CHALLENGE: self.challenges().issue(clock::now().raw) })),
            "/operations" => self.on_agent_runtime(false, Box::pin(async move { requests::list(&shared).await })).await,
            "/restart" => Ok(restart::describe(&shared.state().operations.restart)),
            "/fencing" => self.on_agent_runtime(false, Box::pin(async move { Ok(fencing::status(&shared).await) })).await,
            "/warming" => self.on_agent_runtime(false, Box::pin(async move { Ok(crate::warming::report(&shared).await) })).await,
            "/proxies" => Ok(json!({ "proxies": shared.proxies.tally().await.iter().map(describe_tally).collect::<Value>() })),
            "/unlogged-tables" => {
                let _permit = self.permits[0].acquire().await;
                let tables = self.administration()?.unlogged_tables(SQL_TIMEOUT).await;
                Ok(json!(tables.map_err(|error| ActError::Conflict(error.to_string()))?))
            }
            _ => {
                let report = async move {
                    let presence = peer::presence(&shared).await;
                    let members = status::of_all(&shared, &presence, 0, true).await;
                    let mut report = drift::report(shared.operations.host_files.engine, presence.newest_version, &members);
                    if let Some(server) = shared.operations.administration() {
                        report["applier_functions"] = json!(server.applier_functions(SQL_TIMEOUT).await.ok());
                    }
                    Ok(report)
                };
                self.on_agent_runtime(false, Box::pin(report)).await
            }
        }
    }

    async fn change(&self, path: &str, mut body: Value, actor: &str) -> Result<Value, ActError> {
        let (shared, actor, has_host_access) = (Arc::clone(&self.shared), actor.to_owned(), self.take_host_proof(&mut body));
        let backend = Arc::clone(&self.backend);
        let work: BoxFuture<'static, _> = match path {
            "/configuration" => {
                Box::pin(async move { change::run(&shared, &*backend, parse(body)?, &actor, has_host_access).await })
            }
            "/operations" => Box::pin(async move { requests::run(&shared, parse(body)?, &actor).await }),
            "/restart" => Box::pin(async move { restart::request::run(&shared, parse(body)?, Kind::Restart, &actor).await }),
            "/fencing" => Box::pin(async move { fencing::confirm(&shared, parse(body)?).await }),
            "/skip-transaction" => Box::pin(async move { crate::server::unapplied::skip(&shared, parse(body)?).await }),
            declared::PATH if !has_host_access => return Err(host_access_error("creating users")),
            declared::PATH => Box::pin(async move { user_accounts::declare(&shared, parse(body)?).await }),
            _ => return self.kill(&body).await,
        };
        self.on_agent_runtime(true, work).await
    }

    async fn open_sql(&self, mut body: Value) -> Result<UnixStream, ActError> {
        let socket = self.administration()?.socket();
        // A server may trust clients on its socket without a password.
        if !self.take_host_proof(&mut body) {
            return Err(host_access_error("a session on the server's socket"));
        }
        let connected = async { UnixStream::connect(&regent_sys::fs::pin(&socket)?).await };
        connected.await.map_err(|error| ActError::Conflict(format!("cannot connect to {}: {error}", socket.display())))
    }

    async fn open_task(&self, mut body: Value) -> Result<UnixStream, ActError> {
        let has_host_access = self.take_host_proof(&mut body);
        let task: Task = parse(body)?;
        task.arguments().map_err(ActError::Invalid)?;
        if task.reveals_rows() && !has_host_access {
            return Err(host_access_error("reading rows from the backups"));
        }
        sockets::call(&self.shared.exchange_dir, sockets::TASKS, &task).await.map_err(|error| {
            ActError::Conflict(Reason::Unavailable.tag(format!(
                "the archiver of {} takes no requests ({error}): it needs backups to be configured, and release 0.14 or later",
                self.shared.name_of(self.shared.me)
            )))
        })
    }

    fn tokens(&self) -> Vec<NamedToken> {
        self.with_configuration(|configuration| {
            configuration.values.iter().filter_map(|(key, value)| policy::token(key.strip_prefix("tokens.")?, value)).collect()
        })
    }
}
