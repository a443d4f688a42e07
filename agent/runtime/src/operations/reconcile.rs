//! Brings this member to the newest committed configuration, whether it was just changed or the member was down.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use regent_api::ActError;
use regent_core::configuration::Configuration;
use regent_core::state::OperationsUpdate;
use regent_engine::{EngineError, Fault};
use regent_node::config::Config;
use regent_node::state::configuration as files;
use tokio::time::timeout;

use super::peer::{self, Presence};
use super::{blocking, parameters, validate};
use crate::shared::Shared;
use crate::tick;

/// Bounds how long an `ALTER SYSTEM` goes unnoticed.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Each retry starts a trial server.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// After this many attempts, a server that does not answer is reported as not having the configuration.
const UNANSWERED_MAX: u64 = 10;
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(5);
const CLEANUP_ROUNDS: u32 = 120;
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads the saved configuration, and applies it to the host's files.
pub(super) fn load_saved(host_files: &Config) -> anyhow::Result<(Configuration, Config)> {
    let saved = files::read(&host_files.directory)?;
    let config = host_files.clone().with_cluster_values(&saved.values, &host_files.directory).map_err(anyhow::Error::msg)?;
    // The archiver's copy may be missing, or left from an earlier cluster.
    if files::read(host_files.exchange()).map_or(true, |copy| copy.version != saved.version)
        && let Err(error) = files::save(&saved, &host_files.directory, host_files.exchange())
    {
        tracing::warn!(%error, "Cannot give the cluster configuration to the archiver");
    }
    Ok((saved, config))
}

/// Takes over what must outlive the Raft log, which an offline restore or a major upgrade replaces.
pub(crate) fn inherit(config: &mut Config) -> anyhow::Result<()> {
    let (dir, previous) = (&config.directory, files::previous_dir(&config.directory));
    // An upgrade that failed or was rolled back leaves this file.
    let _absent = regent_sys::fs::remove_file(dir.join(files::UPGRADE_SETTINGS_FILE));
    if let Some(settings) = files::read_json(&previous.join(files::UPGRADE_SETTINGS_FILE))? {
        config.settings = settings;
    }
    if files::source_dir(dir) == previous && previous.exists() {
        let saved = files::read(&previous)?;
        files::copy_secrets(saved.secret_ids(), &previous, dir)?;
        parameters::inherit(&previous, dir)?;
        files::save(&saved, dir, config.exchange())?;
    }
    Ok(())
}

pub(super) async fn run(shared: Arc<Shared>) {
    let (operations, mut states, mut unanswered) = (&shared.operations, shared.consensus().state(), 0_u64);
    loop {
        let state = shared.state();
        let committed = &state.operations.configuration;
        let results = [adopt(&shared, committed).await, parameters::reconcile(&shared).await];
        unanswered = if results[0].is_ok() && results[1].as_ref().is_err_and(is_unanswered) { unanswered + 1 } else { 0 };
        if (1..=UNANSWERED_MAX).contains(&unanswered) {
            tick::sleep(POLL_INTERVAL).await;
            continue;
        }
        let problem = results.into_iter().find_map(Result::err).map(|error| format!("{error:#}"));
        let pause = if problem.is_some() { RETRY_DELAY } else { POLL_INTERVAL };
        let (_, before) =
            operations.progress.send_replace((committed.version.max(operations.adopted().version), problem.clone()));
        if let Some(problem) = problem.filter(|problem| before.as_ref() != Some(problem)) {
            tracing::warn!("Cannot apply the configuration: {problem}");
        }
        let has_changed = async {
            states.wait_for(|applied| applied.state.operations.configuration.version != committed.version).await.is_ok()
        };
        tokio::select! {
            true = has_changed => {}
            () = tick::sleep(pause) => {}
        }
    }
}

/// A server that is stopping or stalled has not refused the parameters. It gets them at its next start, or once it answers.
fn is_unanswered(error: &anyhow::Error) -> bool {
    error.downcast_ref::<EngineError>().is_some_and(|error| matches!(error.fault, Fault::Unreachable | Fault::Timeout))
}

async fn adopt(shared: &Arc<Shared>, committed: &Configuration) -> anyhow::Result<()> {
    let (operations, adopted) = (&shared.operations, shared.operations.adopted());
    // A restarted agent sees older versions while it replays its Raft log.
    if committed.version < adopted.version || *committed == *adopted {
        return Ok(());
    }
    let (old, new) = (operations.config(), validate::overlay(shared, &committed.values).await?);
    // A member that was down has not validated the change, and may lack a library.
    if validate::server_input(&old).ok() != validate::server_input(&new).ok() {
        validate::once_with_server(shared, &new, &parameters::changed_names(&old.parameters(), &new.parameters())).await?;
    }
    let (committed, config, process) = (Arc::new(committed.clone()), Arc::clone(&new), operations.process.clone());
    let saved = Arc::clone(&committed);
    blocking(move || {
        files::save(&saved, &config.directory, config.exchange())?;
        process.iter().filter(|_| config.backup.is_some() && !config.witness).for_each(|process| process.ensure_archiver());
        Ok(())
    })
    .await?;
    tracing::info!(version = committed.version, "Using a new cluster configuration");
    operations.adopted.send_replace(committed);
    operations.config.send_replace(new);
    operations.parameters.forget_start_failures();
    operations.configure_engine();
    if let Some(clients) =
        operations.engine.as_ref().and_then(|engine| engine.client_control()).filter(|_| shared.server_up.load(Relaxed))
    {
        crate::security::client_rules::apply(shared, clients).await;
    }
    Ok(())
}

/// Waits until this member's Raft state has the newest version that any member knows.
pub(super) async fn catch_up(shared: &Shared, presence: &Presence) -> Result<Configuration, ActError> {
    let (newest, mut states) = (presence.newest_version.max(shared.operations.adopted().version), shared.consensus().state());
    let caught_up = states.wait_for(|applied| applied.state.operations.configuration.version >= newest);
    match timeout(CATCH_UP_TIMEOUT, caught_up).await {
        Ok(Ok(applied)) => Ok(applied.state.operations.configuration.clone()),
        _ => Err(ActError::Unavailable("this member has not received the newest configuration yet".to_owned())),
    }
}

/// Gives a returning or new member a moment to get the configuration, so that its server needs no second start.
pub(super) async fn await_newest(shared: &Shared) {
    await_version(shared, peer::presence(shared).await.newest_version).await;
}

pub(super) async fn await_version(shared: &Shared, newest: u64) {
    let mut progress = shared.operations.progress.subscribe();
    let _starts_anyway = timeout(CATCH_UP_TIMEOUT, progress.wait_for(|(version, _)| *version >= newest)).await.is_ok();
}

/// Repairs and cleans up after changes.
pub(super) async fn maintain(shared: Arc<Shared>) {
    let mut compacted = (0, 0);
    for round in (1..=CLEANUP_ROUNDS).cycle() {
        tick::sleep(MAINTENANCE_INTERVAL).await;
        let (state, adopted) = (shared.state(), shared.operations.adopted());
        let versions = (state.operations.configuration.version, state.operations.restart.version);
        // Raft loses the configuration at a new bootstrap, and in the snapshot of an older agent.
        if state.created.is_some() && adopted.version > versions.0 {
            let update = OperationsUpdate::Configuration(Configuration::clone(&adopted));
            let _retried = peer::presence(&shared).await.propose(&shared, update).await;
        }
        // Older agents can read a snapshot, but not the log entries.
        if versions != compacted && !state.operations.restart.running && shared.consensus().compact_log(RETRY_DELAY).await.is_ok()
        {
            compacted = versions;
        }
        if round == CLEANUP_ROUNDS {
            let dirs = [shared.agent_dir.clone(), shared.exchange_dir.clone()];
            let _retried = blocking(move || {
                let used = &adopted.secret_ids() | &state.operations.configuration.secret_ids();
                Ok(dirs.iter().try_for_each(|dir| files::remove_unused_secrets(dir, &used))?)
            })
            .await;
        }
    }
}
