//! Restarts this member when a rolling restart reaches it. The agent and the supervisor restart only if they have to, because that
//! closes the clients of this member's router.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::ensure;
use regent_core::state::MemberRestart;
use regent_core::{ClusterState, Reason};
use regent_node::state::configuration::RESTART_ARCHIVER_FILE;

use crate::event_loop::Event;
use crate::operations::status::{Status, add_outdated};
use crate::operations::{blocking, validate};
use crate::shared::Shared;

const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// The Raft leader gives up on a member that has not begun its restart after 20 s.
const EVACUATION_TIMEOUT: Duration = Duration::from_secs(15);

async fn needs_new_agent(shared: &Shared) -> bool {
    let mut status = Status::default();
    add_outdated(shared, &mut status).await;
    status.needs_new_agent()
}

/// Fails if the installed binaries would refuse the configuration, or if the restart would discard rows.
pub(in crate::operations) async fn check(shared: &Shared, force: bool) -> anyhow::Result<()> {
    let (operations, mut config) = (&shared.operations, shared.operations.config());
    if let Some(process) = operations.process.clone()
        && needs_new_agent(shared).await
    {
        let (adopted, dir) = (operations.adopted(), shared.agent_dir.clone());
        config = blocking(move || {
            process.check_restart()?;
            process.read_host_files()?.with_cluster_values(&adopted.values, &dir).map(Arc::new).map_err(anyhow::Error::msg)
        })
        .await?;
    }
    validate::with_server(shared, &config, &BTreeSet::new()).await?;
    if force { Ok(()) } else { check_unlogged_tables(shared).await }
}

/// Fails if this member is the primary, and its restart would discard rows.
async fn check_unlogged_tables(shared: &Shared) -> anyhow::Result<()> {
    if let Some(administration) = shared.operations.administration().filter(|_| shared.serving.load(Relaxed)) {
        let tables = administration.unlogged_tables(QUERY_TIMEOUT).await?.join(", ");
        ensure!(
            tables.is_empty(),
            "a restart empties the unlogged tables {tables}: run ALTER TABLE … SET LOGGED first, or `regentctl restart --force`"
        );
    }
    Ok(())
}

/// Keeps the proxies' readers away from this replica until the result is dropped.
async fn evacuate(shared: &Shared) -> impl Drop {
    shared.proxies.evacuate(shared.switchover_policy().drain_timeout, EVACUATION_TIMEOUT).await
}

pub(in crate::operations) async fn watch(shared: Arc<Shared>) {
    let mut states = shared.consensus().state();
    let own_step = |state: &ClusterState| {
        let is_own = |step: &&MemberRestart| step.member == shared.me && step.run_id == shared.operations.run_id.load(Relaxed);
        let restart = &state.operations.restart;
        restart.current.as_ref().filter(|step| is_own(step) && restart.error.is_none()).cloned()
    };
    loop {
        let found = states.wait_for(|applied| own_step(&applied.state).is_some()).await.map(|applied| Arc::clone(&applied.state));
        let Ok(state) = found else { return };
        let Some(step) = own_step(&state) else { continue };
        // A new agent process comes through a shutdown, which evacuates the server by itself.
        let _evacuated = match step.in_place.is_some() || needs_new_agent(&shared).await {
            true => None,
            false => Some(evacuate(&shared).await),
        };
        restart(&shared, &step).await;
        let version = state.operations.restart.version;
        let _stopped = states.wait_for(|applied| applied.state.operations.restart.version != version).await.is_err();
        // The step may have been cancelled, or its switchover refused.
        shared.send(Event::RestartServer(false)).await;
    }
}

async fn restart(shared: &Shared, step: &MemberRestart) {
    let operations = &shared.operations;
    if step.in_place.is_none() && needs_new_agent(shared).await {
        tracing::info!("Rolling restart: restarting the agent, the supervisor and the server");
        let marker = shared.exchange_dir.join(RESTART_ARCHIVER_FILE);
        if let Err(error) = blocking(move || Ok(regent_sys::file::write_shared(&marker, "")?)).await {
            tracing::warn!(%error, "Cannot ask the archiver to restart");
        }
        operations.restarts_agent.store(true, Relaxed);
        return shared.send(Event::Stop).await;
    }
    let Some(administration) = operations.administration() else {
        // This witness has nothing left to restart.
        return operations.run_id.store(regent_node::random::number(), Relaxed);
    };
    tracing::info!("Rolling restart: restarting the server");
    administration.forget_standby_minimums();
    shared.send(Event::RestartServer(true)).await;
    if let Some(epoch) = step.in_place {
        let reason = Reason::RollingRestart.tag("restart in place");
        if let Err(error) = crate::switchover::propose(shared, epoch, Some(shared.me), &reason).await {
            tracing::warn!(%error, "Cannot restart the primary in place");
        }
    }
}
