//! The API of a member that has not joined a cluster yet. It reports itself alive so that a rollout continues, because the
//! members it needs may start after it.

use std::sync::{Arc, PoisonError, RwLock};

use async_trait::async_trait;
use regent_api::{ActError, Action, Backend};
use regent_core::view::{ClusterView, MemberView};
use regent_core::{Clocks, Settings};
use regent_node::clock;
use regent_node::config::Config;
use regent_node::logs::LogControl;
use serde_json::Value;

use crate::frontend::backend::LIVENESS_TIMEOUT;

pub(crate) struct JoiningBackend {
    config: Arc<Config>,
    logs: LogControl,
    attempt: RwLock<JoinAttempt>,
}

struct JoinAttempt {
    attempted_at: Clocks,
    /// Why the member was not admitted.
    reason: String,
}

impl JoiningBackend {
    pub(crate) fn new(config: &Arc<Config>, logs: &LogControl) -> Self {
        let attempt = RwLock::new(JoinAttempt { attempted_at: clock::now(), reason: String::new() });
        Self { config: Arc::clone(config), logs: Arc::clone(logs), attempt }
    }

    pub(crate) fn record_attempt(&self, reason: &str) {
        *self.attempt.write().unwrap_or_else(PoisonError::into_inner) =
            JoinAttempt { attempted_at: clock::now(), reason: reason.to_owned() };
    }

    fn status(&self) -> String {
        let attempt = self.attempt.read().unwrap_or_else(PoisonError::into_inner);
        format!("belongs to no cluster yet, waiting for admission: {}", attempt.reason)
    }
}

#[async_trait]
impl Backend for JoiningBackend {
    fn member(&self) -> MemberView {
        let info = self.config.own_info();
        MemberView {
            name: info.name,
            why_not: self.status(),
            standing: "joining".to_owned(),
            age_ms: Some(0),
            database_address: info.database_address,
            api_address: info.api_address,
            peer_address: info.peer_address,
            ..MemberView::default()
        }
    }

    fn cluster(&self) -> ClusterView {
        ClusterView {
            name: self.config.cluster.clone(),
            engine: Some(self.config.engine),
            members: vec![self.member()],
            status: format!("{} {}", self.config.member.name, self.status()),
            ..ClusterView::default()
        }
    }

    fn settings(&self) -> Settings {
        self.config.settings.at_bootstrap(self.config.engine)
    }

    fn alive(&self) -> bool {
        let attempt = self.attempt.read().unwrap_or_else(PoisonError::into_inner);
        clock::now().at_most_since(attempt.attempted_at) < LIVENESS_TIMEOUT
    }

    async fn run_action(&self, _action: Action) -> Result<Value, ActError> {
        Err(ActError::Unavailable(format!("{} {}: ask another member", self.config.member.name, self.status())))
    }

    fn set_log_level(&self, filter: &str) -> Result<(), String> {
        (self.logs)(filter)
    }
}
