//! What each member reports about its configuration and its need for a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use regent_core::configuration::{MASK, Patch, is_secret};
use regent_core::message::ServerStatus;
use regent_core::server_settings::variable_name;
use regent_core::{EngineKind, MemberId, Position};
use regent_engine::traits::RunningParameter;
use regent_node::config::Config;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::peer::{self, Presence, Request};
use super::{Operations, blocking, parameters};
use crate::event_loop::Event;
use crate::shared::Shared;

const APPLY_WAIT: Duration = Duration::from_secs(8);
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Status {
    /// The newest configuration version that the member has tried to apply.
    pub(super) version: u64,
    pub(super) problem: Option<String>,
    /// The server runs with previous values, because it did not start with the configured ones.
    pub(super) fell_back: bool,
    pub(super) run_id: u64,
    /// The member serves, replicates or, as a witness, knows the Raft leader.
    pub(super) ready: bool,
    /// The replica does not admit clients yet, or still closes their sessions as a former primary.
    pub(super) rejects_clients: bool,
    pub(super) position: Option<Position>,
    /// The parameters that wait for a restart.
    pub(super) pending: BTreeSet<String>,
    pub(super) lowers_standby_limit: bool,
    /// See [`regent_core::state::MemberRestart::rollback`].
    pub(super) rollback: Patch,
    /// The parameters that `ALTER SYSTEM` or `SET PERSIST` has set.
    pub(super) overridden: BTreeSet<String>,
    pub(super) files_changed: bool,
    /// The agent or the supervisor is not the installed build.
    pub(super) regent_outdated: bool,
    pub(super) server_outdated: bool,
    /// The server does not write the WAL that change data capture needs yet.
    pub(super) cdc_pending: bool,
    /// `None` if they were not requested, or the server did not answer.
    pub(super) parameters: Option<BTreeMap<String, Parameter>>,
    /// See [`regent_engine::traits::Administration::libraries`]. `None` like `parameters`, and from an older agent.
    pub(super) libraries: Option<BTreeMap<String, bool>>,
    /// The server answers, but has not listed them.
    pub(super) libraries_unknown: bool,
}

/// A parameter that someone has set.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Parameter {
    pub(super) desired: Option<String>,
    /// Where `desired` comes from: `cluster`, `host file` or `postgresql.conf`.
    pub(super) source: Option<String>,
    pub(super) running: Option<String>,
    /// The value from `ALTER SYSTEM` or `SET PERSIST`, which wins over `desired`.
    pub(super) persisted: Option<String>,
    /// `SET GLOBAL` has changed the running value.
    pub(super) changed_at_runtime: bool,
    pub(super) pending_restart: bool,
}

pub(super) struct MemberStatus {
    pub(super) id: MemberId,
    pub(super) name: String,
    pub(super) witness: bool,
    pub(super) status: Result<Status, String>,
}

impl Status {
    pub(super) fn needs_new_agent(&self) -> bool {
        self.files_changed || self.regent_outdated
    }

    pub(super) fn restart_reasons(&self) -> Vec<String> {
        let reasons = [
            (self.files_changed, "changed configuration files"),
            (self.regent_outdated, "a new Regent binary"),
            (self.server_outdated, "a new server binary"),
            (self.cdc_pending, "change data capture"),
        ];
        self.pending
            .iter()
            .cloned()
            .chain(reasons.iter().filter(|(applies, _)| *applies).map(|(_, text)| (*text).to_owned()))
            .collect()
    }
}

impl MemberStatus {
    /// What became of a change of the parameters `names` on this member.
    pub(super) fn outcome(&self, engine: regent_core::EngineKind, version: u64, names: &BTreeSet<&str>) -> Value {
        let Ok(status) = &self.status else { return json!({ "name": self.name, "state": "down" }) };
        let state = match &status.problem {
            _ if status.version < version => "applying",
            Some(_) => "failed",
            None => "applied",
        };
        let [pending, overridden]: [Vec<&String>; 2] =
            [&status.pending, &status.overridden].map(|all| all.iter().filter(|name| names.contains(name.as_str())).collect());
        let changed = status.parameters.iter().flatten().filter(|(name, _)| names.contains(name.as_str()));
        let adjusted: BTreeMap<_, _> =
            changed.filter_map(|(name, parameter)| Some((name, super::drift::other_number(engine, parameter)?))).collect();
        json!({
            "name": self.name, "state": state, "error": status.problem,
            "pending_restart": pending, "overridden": overridden, "adjusted": adjusted,
        })
    }
}

pub(super) async fn of_all(shared: &Arc<Shared>, presence: &Presence, version: u64, with_parameters: bool) -> Vec<MemberStatus> {
    let members = shared.state().members.clone();
    let calls = members.into_iter().map(|(id, info)| async move {
        let status = match id {
            _ if presence.present.contains(&id) => {
                peer::call(shared, id, Request::Status { version, with_parameters }, CALL_TIMEOUT).await
            }
            _ if presence.older.contains(&id) => {
                Err("its agent is older than 0.6, and ignores the cluster configuration".to_owned())
            }
            _ => Err("its agent does not answer".to_owned()),
        };
        MemberStatus { id, name: info.name, witness: info.witness, status }
    });
    join_all(calls).await
}

pub(super) async fn own(shared: &Shared, version: u64, with_parameters: bool) -> Status {
    let (operations, mut progress) = (&shared.operations, shared.operations.progress.subscribe());
    let _reported_below = timeout(APPLY_WAIT, progress.wait_for(|(tried, _)| *tried >= version)).await.is_ok();
    // The ID is read first, so that a new one never comes with the readiness of the previous run.
    let mut status = Status { run_id: operations.run_id.load(Relaxed), ..Status::default() };
    if with_parameters {
        status = Status { run_id: status.run_id, ..readiness(shared).await.unwrap_or_default() };
        if let Ok(running) = parameters::read_running(shared).await {
            status.lowers_standby_limit = running.values().any(|parameter| parameter.lowers_standby_limit);
            status.parameters = Some(describe_parameters(operations, &running));
        }
        if let Some(server) = operations.administration().filter(|_| status.parameters.is_some()) {
            status.libraries = server.libraries(STATUS_TIMEOUT).await.ok();
            status.libraries_unknown = status.libraries.is_none();
        }
        status.cdc_pending = shared.cdc.needs_restart(&shared.state());
        add_outdated(shared, &mut status).await;
    }
    let (record, pending) = (operations.parameters.record(), operations.parameters.pending());
    let keys = pending.iter().map(|name| format!("parameters.{name}"));
    status.rollback = keys.map(|key| (key.clone(), record.started.cluster.get(&key).cloned())).collect();
    (status.version, status.fell_back) = (operations.progress.borrow().0, operations.parameters.start_error().is_some());
    Status { pending, problem: operations.problem(), overridden: record.overrides.into_keys().collect(), ..status }
}

async fn readiness(shared: &Shared) -> Option<Status> {
    let (sender, view) = oneshot::channel();
    shared.send(Event::GetMember(sender)).await;
    let view = view.await.ok().filter(|view| !view.leaving && view.age_ms.is_some())?;
    let Some(engine) = &shared.operations.engine else { return Some(Status { ready: true, ..Status::default() }) };
    let server = engine.status(STATUS_TIMEOUT).await.ok()?;
    let streams = view.is_current_replica(shared.state().epoch);
    let is_current = view.server == ServerStatus::Running && view.epoch == shared.state().epoch;
    Some(Status {
        ready: is_current && (streams || shared.serving.load(Relaxed)),
        rejects_clients: streams && (view.draining || !server.open),
        position: Some(server.position),
        ..Status::default()
    })
}

/// In a pod, Kubernetes replaces the binaries and the configuration.
pub(super) async fn add_outdated(shared: &Shared, status: &mut Status) {
    let Some(process) = shared.operations.process.clone() else { return };
    crate::builds::refresh(shared, STATUS_TIMEOUT).await;
    let builds = shared.builds.borrow().clone();
    status.regent_outdated = builds.agent_replaced || builds.supervisor.is_some_and(|build| build != builds.agent);
    status.server_outdated = builds.server_replaced;
    // These sections apply only to a bootstrap or a join, and `regent join` edits them.
    let text = |config: Config| {
        let mut config = config;
        (config.members, config.join, config.settings) = Default::default();
        format!("{config:?}")
    };
    let on_disk = blocking(move || process.read_host_files()).await;
    status.files_changed = on_disk.map(text).ok() != Some(text(Config::clone(&shared.operations.host_files)));
}

fn describe_parameters(operations: &Operations, running: &BTreeMap<String, RunningParameter>) -> BTreeMap<String, Parameter> {
    let (configured, adopted) = (operations.config().parameters(), operations.adopted());
    let (baseline, pending) = (operations.parameters.record().baseline, operations.parameters.pending());
    let mut parameters = BTreeMap::new();
    for name in configured.keys().chain(running.keys()).chain(&pending) {
        let (key, server) = (format!("parameters.{name}"), running.get(&variable_name(name)).cloned().unwrap_or_default());
        let mask = |value: Option<String>| value.map(|value| if is_secret(&key, &value) { MASK.to_owned() } else { value });
        let source = match configured.get(name) {
            Some(_) if adopted.values.contains_key(&key) => Some("cluster"),
            Some(_) => Some("host file"),
            None => server.in_user_file.as_ref().map(|_| "postgresql.conf"),
        };
        // MySQL and MariaDB also mark the agent's own `SET GLOBAL`, and one that has changed nothing.
        let is_expected =
            operations.host_files.engine != EngineKind::Postgres && baseline.get(&variable_name(name)) == server.value.as_ref();
        let parameter = Parameter {
            desired: mask(configured.get(name).cloned().or(server.in_user_file)),
            source: source.map(str::to_owned),
            changed_at_runtime: server.set_at_runtime && !is_expected,
            running: mask(server.value),
            persisted: mask(server.persisted),
            pending_restart: pending.contains(name),
        };
        if source.is_some() || parameter.persisted.is_some() || parameter.changed_at_runtime || parameter.pending_restart {
            parameters.insert(name.clone(), parameter);
        }
    }
    parameters
}
