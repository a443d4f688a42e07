//! Routine operations on the whole cluster, from any member.
//!
//! ```text
//!   request ─► policy ─► validate on each member ─► Raft ─► reconcile on each member ─► reload, or a pending restart
//!                             └ secrets go directly to the database members              └► restart: one member at a time
//! ```
//!
//! No failover waits for any of this.

mod api;
mod challenges;
mod change;
pub(crate) mod defaults;
mod drift;
pub(crate) mod parameters;
pub(crate) mod peer;
mod progress;
pub(crate) mod reconcile;
pub(crate) mod record;
pub(crate) mod requests;
pub(crate) mod restart;
mod save;
pub(crate) mod secrets;
pub(crate) mod settings;
mod status;
pub(crate) mod validate;

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};

pub(crate) use api::OperationsApi;
use regent_core::Reason;
use regent_core::configuration::Configuration;
use regent_engine::traits::{Administration, DatabaseEngine};
use regent_node::config::Config;
use tokio::sync::{Mutex, watch};

use crate::HostProcess;
use crate::journal::Journal;
use crate::server::reclone::Repairs;
use crate::shared::Shared;

/// This member's side of the operations.
pub(crate) struct Operations {
    host_files: Arc<Config>,
    /// `None` in a pod.
    process: Option<Arc<dyn HostProcess>>,
    pub(crate) engine: Option<Arc<dyn DatabaseEngine>>,
    /// The cluster configuration that this member has saved and uses.
    adopted: watch::Sender<Arc<Configuration>>,
    /// The host's files with the adopted configuration applied.
    pub(crate) config: watch::Sender<Arc<Config>>,
    /// The newest version that the member has tried to apply, and why that failed.
    progress: watch::Sender<(u64, Option<String>)>,
    parameters: parameters::ParameterState,
    /// What the server last accepted, so that a change is not validated twice. The lock allows one validation at a time.
    validated: Mutex<Option<validate::ServerInput>>,
    /// Held while a validation may use the supervisor's only job slot.
    trial_server: Mutex<()>,
    /// See [`regent_core::state::MemberRestart::run_id`].
    run_id: AtomicU64,
    /// The agent is shutting down for a rolling restart.
    pub(crate) restarts_agent: AtomicBool,
    pub(crate) repairs: watch::Sender<Repairs>,
    pub(crate) journal: OnceLock<Arc<Journal>>,
}

impl Operations {
    /// Loads the saved configuration, so that the member works without a quorum.
    pub(crate) fn new(
        host_files: &Arc<Config>,
        process: Option<Arc<dyn HostProcess>>,
        engine: Option<Arc<dyn DatabaseEngine>>,
    ) -> Self {
        let (adopted, config) = reconcile::load_saved(host_files).unwrap_or_else(|error| {
            tracing::warn!("Cannot use the saved cluster configuration: {error:#}");
            (Configuration::default(), Config::clone(host_files))
        });
        let operations = Self {
            host_files: Arc::clone(host_files),
            process,
            engine,
            parameters: parameters::ParameterState::load(host_files),
            adopted: watch::Sender::new(Arc::new(adopted)),
            config: watch::Sender::new(Arc::new(config)),
            progress: watch::Sender::default(),
            validated: Mutex::default(),
            trial_server: Mutex::default(),
            run_id: AtomicU64::new(regent_node::random::number()),
            restarts_agent: AtomicBool::new(false),
            repairs: watch::Sender::default(),
            journal: OnceLock::new(),
        };
        operations.resume_engine();
        operations
    }

    pub(crate) fn config(&self) -> Arc<Config> {
        Arc::clone(&self.config.borrow())
    }

    pub(crate) fn has_cluster_key(&self, key: &str) -> bool {
        self.adopted.borrow().values.contains_key(key)
    }

    fn adopted(&self) -> Arc<Configuration> {
        Arc::clone(&self.adopted.borrow())
    }

    /// `None` on a witness.
    fn administration(&self) -> Option<&dyn Administration> {
        self.engine.as_ref()?.administration()
    }

    /// Why this member does not use the newest configuration.
    fn problem(&self) -> Option<String> {
        self.progress.borrow().1.clone().or_else(|| self.parameters.start_error())
    }

    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        let pending = Vec::from_iter(self.parameters.pending()).join(", ");
        let pending = (!pending.is_empty()).then(|| Reason::RestartPending.tag(format!("pending restart for {pending}")));
        self.problem().map(|problem| Reason::ConfigNotApplied.tag(problem)).into_iter().chain(pending)
    }
}

pub(crate) fn start(shared: &Arc<Shared>) {
    crate::task::spawn(reconcile::run(Arc::clone(shared)));
    crate::task::spawn(reconcile::maintain(Arc::clone(shared)));
    crate::task::spawn(save::run(Arc::clone(shared)));
    crate::task::spawn(progress::run(Arc::clone(shared)));
    crate::task::spawn(restart::coordinate(Arc::clone(shared)));
    crate::task::spawn(restart::own_turn::watch(Arc::clone(shared)));
}

/// Runs file I/O away from the thread that renews the lease.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> anyhow::Result<T> + Send + 'static) -> anyhow::Result<T> {
    // Boxed, so that tokio's task code is compiled once per result type.
    let work: Box<dyn FnOnce() -> anyhow::Result<T> + Send> = Box::new(work);
    tokio::task::spawn_blocking(work).await?
}
