//! Applies the configured parameters to this member's server, at its start and while it runs.

mod record;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub(super) use record::changed_names;
use record::{Record, StartAttempts, StartValues};
use regent_core::EngineKind;
use regent_core::server_settings::{is_applied, variable_name};
use regent_engine::traits::{Administration, Parameters, RunningParameter};
use regent_engine::{EngineError, Fault};
use regent_node::config::Config;
use regent_node::state::configuration::{read_json, write_json};

use super::{Operations, blocking, reconcile, secrets, validate};
use crate::shared::Shared;

const FILE: &str = "parameters.json";
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Short, because a stop waits for it.
const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct ParameterState {
    state: Mutex<State>,
    /// The record on disk. Held while the server's parameters are changed or read, so that a reading is never half a change.
    saved: tokio::sync::Mutex<Option<Record>>,
}

#[derive(Default)]
struct State {
    record: Record,
    attempts: StartAttempts,
    /// The start in progress, and why it does not use the desired values.
    starting: Option<(StartValues, Option<String>)>,
    has_tried_start: bool,
    start_error: Option<String>,
    /// The parameters of the last reload. What it could not apply is not tried again.
    reloaded: Option<Parameters>,
    change_marker: Option<String>,
    pending: BTreeSet<String>,
}

impl ParameterState {
    /// Without a record, an older agent has started the server from the host's files.
    pub(super) fn load(host_files: &Config) -> Self {
        let saved: Option<Record> = read_json(&host_files.directory.join(FILE)).ok().flatten();
        let started = StartValues { parameters: effective(host_files), ..StartValues::default() };
        let record = saved.clone().unwrap_or_else(|| Record { live: started.parameters.clone(), started, ..Record::default() });
        Self { state: Mutex::new(State { record, ..State::default() }), saved: saved.into() }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn record(&self) -> Record {
        self.lock().record.clone()
    }

    pub(super) fn pending(&self) -> BTreeSet<String> {
        self.lock().pending.clone()
    }

    pub(super) fn start_error(&self) -> Option<String> {
        self.lock().start_error.clone()
    }

    pub(super) fn forget_start_failures(&self) {
        let mut state = self.lock();
        (state.attempts, state.start_error) = Default::default();
    }
}

/// Without the parameters that Regent accepts but ignores.
fn effective(config: &Config) -> Parameters {
    config.parameters().into_iter().filter(|(name, value)| is_applied(config.engine, name, value)).collect()
}

/// Keeps the `ALTER SYSTEM` values across an offline restore or a major upgrade.
pub(super) fn inherit(from: &Path, to: &Path) -> std::io::Result<()> {
    read_json::<Record>(&from.join(FILE))?.map_or(Ok(()), |record| write_json(&to.join(FILE), &record))
}

impl Operations {
    pub(super) fn resume_engine(&self) {
        if let Some(administration) = self.administration() {
            administration.set_started_with(&self.parameters.lock().record.started.parameters);
        }
        self.configure_engine();
    }

    pub(super) fn configure_engine(&self) {
        let (Some(administration), config) = (self.administration(), self.config()) else { return };
        administration.configure(&effective(&config), &self.parameters.lock().record.overrides);
        administration.set_client_rules(config.database.as_ref().and_then(|database| database.rules_source().ok().flatten()));
    }

    /// Chooses the parameters of a start. Call it right before the engine builds its start request.
    pub(crate) fn on_starting(&self) {
        let (Some(administration), mut state) = (self.administration(), self.parameters.lock()) else { return };
        let overrides =
            if self.host_files.engine == EngineKind::Postgres { state.record.overrides.clone() } else { Parameters::new() };
        let desired = StartValues { parameters: effective(&self.config()), overrides, cluster: self.adopted().values.clone() };
        let (values, reason) = state.attempts.choose(desired, &state.record.started);
        administration.configure(&values.parameters, &values.overrides);
        (state.starting, state.start_error) = (Some((values, reason)), None);
        self.run_id.store(regent_node::random::number(), Relaxed);
    }

    /// Whether the server was started, and has not answered since.
    pub(crate) fn is_server_starting(&self) -> bool {
        self.parameters.lock().starting.is_some()
    }

    pub(crate) fn on_start_failed(&self, reason: &str, log_tail: &str) {
        let mut state = self.parameters.lock();
        if state.starting.take().is_some() {
            state.attempts.record_failure(&secrets::redact(&self.config(), reason), log_tail);
        }
    }

    /// A rewind or a clone has removed another cause of failed starts.
    pub(crate) fn on_data_repaired(&self) {
        self.parameters.forget_start_failures();
    }

    pub(crate) fn on_started(&self) {
        let mut state = self.parameters.lock();
        let Some((started, start_error)) = state.starting.take() else { return };
        start_error.iter().for_each(|error| tracing::warn!("{error}"));
        let record =
            Record { live: started.parameters.clone(), overrides: started.overrides.clone(), started, ..Record::default() };
        *state = State { record, start_error, has_tried_start: true, ..State::default() };
    }
}

/// Delays only an agent's first server start, and never that of the primary.
pub(crate) async fn await_configuration(shared: &Shared) {
    let is_first = !std::mem::replace(&mut shared.operations.parameters.lock().has_tried_start, true);
    if is_first && shared.state().primary.as_ref().is_some_and(|primary| primary.member != shared.me) {
        reconcile::await_newest(shared).await;
    }
}

/// Saves an `ALTER SYSTEM` that came just before a planned stop of the server.
pub(crate) async fn save_before_stop(shared: &Shared) {
    if shared.operations.host_files.engine == EngineKind::Postgres {
        let _unanswered = tokio::time::timeout(FINAL_READ_TIMEOUT, read_if_changed(shared)).await;
    }
}

/// Reloads changed parameters, and notices what others have changed on the server.
pub(super) async fn reconcile(shared: &Shared) -> anyhow::Result<()> {
    let Some(administration) = running_server(shared) else { return Ok(()) };
    let result = reload(shared, administration).await;
    read_if_changed(shared).await;
    result
}

fn running_server(shared: &Shared) -> Option<&dyn Administration> {
    shared.operations.administration().filter(|_| shared.may_poll_server())
}

async fn read_if_changed(shared: &Shared) {
    let (Some(administration), parameters) = (running_server(shared), &shared.operations.parameters) else { return };
    let marker = administration.change_marker(QUERY_TIMEOUT).await.ok();
    if marker.is_some() && marker != parameters.lock().change_marker && read_running(shared).await.is_ok() {
        parameters.lock().change_marker = marker;
    }
}

async fn reload(shared: &Shared, administration: &dyn Administration) -> anyhow::Result<()> {
    let (operations, config, run_id) = (&shared.operations, shared.operations.config(), shared.operations.run_id.load(Relaxed));
    let desired = effective(&config);
    let changed = {
        let state = operations.parameters.lock();
        if state.reloaded.as_ref() == Some(&desired) {
            return Ok(());
        }
        changed_names(&state.record.live, &desired)
    };
    if !changed.is_empty() {
        validate::once_with_server(shared, &config, &changed).await?;
    }
    let _no_reader = operations.parameters.saved.lock().await;
    operations.configure_engine();
    let unapplied = if changed.is_empty() { BTreeSet::new() } else { administration.reload(shared.host(), &changed).await? };
    if changed.iter().any(|name| name.contains("expire_logs")) {
        crate::data::log_retention::override_expiry(shared).await;
    }
    let mut state = operations.parameters.lock();
    if operations.run_id.load(Relaxed) == run_id {
        for name in changed.difference(&unapplied) {
            state.record.live.remove(name);
            state.record.live.extend(desired.get(name).map(|value| (name.clone(), value.clone())));
            state.record.baseline.remove(&variable_name(name));
        }
        (state.reloaded, state.change_marker) = (Some(desired), None);
    }
    Ok(())
}

/// Reads the server's parameters, and updates the record and the pending restarts from them.
pub(super) async fn read_running(shared: &Shared) -> anyhow::Result<BTreeMap<String, RunningParameter>> {
    let (operations, mut saved) = (&shared.operations, shared.operations.parameters.saved.lock().await);
    let not_running = || EngineError::new("read the parameters", Fault::Unreachable, "the server is not running");
    let administration = operations.administration().filter(|_| shared.server_up.load(Relaxed)).ok_or_else(not_running)?;
    let run_id = operations.run_id.load(Relaxed);
    let running = administration.running_parameters(QUERY_TIMEOUT).await?;
    anyhow::ensure!(shared.server_up.load(Relaxed) && operations.run_id.load(Relaxed) == run_id, not_running());
    let record = operations.parameters.lock().observe(&running);
    if saved.as_ref() != Some(&record) {
        operations.configure_engine();
        let (path, copy) = (shared.agent_dir.join(FILE), record.clone());
        blocking(move || Ok(write_json(&path, &copy)?)).await?;
        *saved = Some(record);
    }
    Ok(running)
}

impl State {
    fn observe(&mut self, running: &BTreeMap<String, RunningParameter>) -> Record {
        let record = &mut self.record;
        record.overrides =
            running.iter().filter_map(|(name, parameter)| Some((name.clone(), parameter.persisted.clone()?))).collect();
        for (name, parameter) in running {
            record.baseline.entry(name.clone()).or_insert_with(|| parameter.value.clone().unwrap_or_default());
        }
        self.pending = self.reloaded.iter().flat_map(|desired| changed_names(&record.live, desired)).collect();
        self.pending.extend(running.iter().filter(|(_, parameter)| parameter.pending_restart).map(|(name, _)| name.clone()));
        record.clone()
    }
}
