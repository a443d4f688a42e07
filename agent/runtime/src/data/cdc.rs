//! Change data capture (CDC): requests the rolling restart that enables it, and warns about consumers that hold disk space.

use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use futures_util::future::join_all;
use regent_core::capture::{ServerCdc, restart_blocker};
use regent_core::message::{PeerReply, PeerRequest, Role};
use regent_core::operation::{AUTOMATIC, Kind};
use regent_core::view::MemberView;
use regent_core::{ClusterState, MemberId};
use regent_engine::postgres::CdcHealth;
use regent_engine::traits::DatabaseEngine;
use regent_node::clock::wall_ms;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::frontend::conditions::Source;
use crate::operations::record;
use crate::operations::restart::request::{self, RestartRequest};
use crate::shared::Shared;
use crate::tick;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const SQL_TIMEOUT: Duration = Duration::from_secs(5);
const RPC_TIMEOUT: Duration = Duration::from_secs(1);
/// Each request makes the members validate their parameters.
const REFUSAL_PAUSE: Duration = Duration::from_secs(10);

/// The CDC state reported to other members and to operators.
#[derive(Default)]
pub(crate) struct CdcStatus {
    server_health: RwLock<CdcHealth>,
    /// What the rolling restart waits for.
    blocker: RwLock<Option<String>>,
}

struct CdcManager {
    shared: Arc<Shared>,
    engine: Arc<dyn DatabaseEngine>,
    state: watch::Receiver<Arc<ClusterState>>,
    refused_at: Option<Instant>,
}

/// Passes the CDC setting to the engine and spawns the polling task. Must be called before the server's first start.
pub(crate) fn start(shared: &Arc<Shared>, engine: &Arc<dyn DatabaseEngine>, state: watch::Receiver<Arc<ClusterState>>) {
    let Some(wal) = engine.wal_retention() else { return };
    wal.set_cdc_enabled(state.borrow().settings.change_data_capture);
    let (shared, engine) = (Arc::clone(shared), Arc::clone(engine));
    let mut manager = CdcManager { shared, engine, state, refused_at: None };
    crate::task::spawn(async move {
        loop {
            tick::sleep(POLL_INTERVAL).await;
            manager.poll().await;
        }
    });
}

impl CdcStatus {
    pub(crate) fn view(&self) -> Option<Box<ServerCdc>> {
        Some(Box::new(self.server_health.read().unwrap_or_else(PoisonError::into_inner).capture.clone()))
    }

    /// Whether CDC is enabled, and this member's running server was started without it.
    pub(crate) fn needs_restart(&self, state: &ClusterState) -> bool {
        let health = self.server_health.read().unwrap_or_else(PoisonError::into_inner);
        state.settings.change_data_capture && health.capture.attached && !health.capture.logical
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = self.server_health.read().unwrap_or_else(PoisonError::into_inner).warnings.clone();
        warnings.extend(self.blocker.read().unwrap_or_else(PoisonError::into_inner).clone());
        warnings
    }

    fn set_blocker(&self, blocker: Option<String>) {
        *self.blocker.write().unwrap_or_else(PoisonError::into_inner) =
            blocker.map(|blocker| format!("change data capture waits for {blocker}"));
    }
}

impl CdcManager {
    async fn poll(&mut self) {
        let enabled = self.state.borrow().settings.change_data_capture;
        let Some(wal) = self.engine.wal_retention() else { return };
        wal.set_cdc_enabled(enabled);
        if !self.shared.may_poll_server() {
            return;
        }
        match wal.check_cdc_consumers(SQL_TIMEOUT).await {
            Ok(Some(health)) => {
                self.shared.conditions.record(Source::CdcConsumers, health.trouble.as_ref());
                *self.shared.cdc.server_health.write().unwrap_or_else(PoisonError::into_inner) = health;
            }
            Ok(None) => return,
            Err(error) => {
                tracing::debug!(%error, "Cannot list the CDC consumers");
                return;
            }
        }
        if enabled {
            self.advance().await;
        } else {
            self.shared.cdc.set_blocker(None);
            wal.set_replica_free_space(None);
        }
    }

    async fn advance(&mut self) {
        let state = self.state.borrow().clone();
        let views: Vec<MemberView> =
            join_all(state.databases().map(|(id, _)| self.view(id))).await.into_iter().flatten().collect();
        let is_primary = state.primary.as_ref().is_some_and(|primary| primary.member == self.shared.me);
        let replicas = views.iter().filter(|view| is_primary && view.role == Role::Replica);
        if let Some(wal) = self.engine.wal_retention() {
            wal.set_replica_free_space(replicas.filter_map(|view| Some(view.volume?.free_bytes)).min());
        }
        if !self.shared.cdc.needs_restart(&state) || state.is_standby() {
            return self.shared.cdc.set_blocker(None);
        }
        if let Some(blocker) = restart_blocker(&state, &record::local(&self.shared), wall_ms()) {
            return self.shared.cdc.set_blocker(Some(blocker));
        }
        if self.refused_at.is_some_and(|at| at.elapsed() < REFUSAL_PAUSE) {
            return;
        }
        let pending = views.into_iter().filter(|view| view.capture.as_ref().is_some_and(|capture| !capture.logical));
        let members: Vec<String> = pending.map(|view| view.name).collect();
        // A request without members would restart all.
        if !members.is_empty() {
            let started = request::run(&self.shared, RestartRequest::of(members), Kind::EnableCdc, AUTOMATIC).await;
            self.refused_at = started.is_err().then(Instant::now);
            self.shared.cdc.set_blocker(started.err().map(|error| format!("a rolling restart: {error}")));
        }
    }

    async fn view(&self, member: MemberId) -> Option<MemberView> {
        if member == self.shared.me {
            let snapshot = self.shared.status();
            return Some(snapshot.0.clone());
        }
        match self.shared.consensus().call(member, PeerRequest::MemberStatus, RPC_TIMEOUT).await {
            Ok(PeerReply::Member(view)) => Some(*view),
            _ => None,
        }
    }
}
