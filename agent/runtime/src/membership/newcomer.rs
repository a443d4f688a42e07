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

use crate::frontend::backend::ALIVE;

/// Answers for a newcomer.
pub(crate) struct Newcomer {
    config: Arc<Config>,
    logs: LogControl,
    asked: RwLock<JoinAttempt>,
}

/// The last round of questions.
struct JoinAttempt {
    at: Clocks,
    /// Why nobody took it in.
    why: String,
}

// === impl Newcomer ===

impl Newcomer {
    pub(crate) fn new(config: &Arc<Config>, logs: &LogControl) -> Self {
        let asked = RwLock::new(JoinAttempt { at: clock::now(), why: String::new() });
        Self { config: Arc::clone(config), logs: Arc::clone(logs), asked }
    }

    /// It has asked everybody again.
    pub(crate) fn asked(&self, why: &str) {
        *self.asked.write().unwrap_or_else(PoisonError::into_inner) = JoinAttempt { at: clock::now(), why: why.to_owned() };
    }

    fn status(&self) -> String {
        let asked = self.asked.read().unwrap_or_else(PoisonError::into_inner);
        format!("belongs to no cluster yet, waiting for admission: {}", asked.why)
    }
}

#[async_trait]
impl Backend for Newcomer {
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
        let asked = self.asked.read().unwrap_or_else(PoisonError::into_inner);
        clock::now().at_most_since(asked.at) < ALIVE
    }

    async fn act(&self, _action: Action) -> Result<Value, ActError> {
        Err(ActError::Unavailable(format!("{} {}: ask another member", self.config.member.name, self.status())))
    }

    fn set_log_level(&self, filter: &str) -> Result<(), String> {
        (self.logs)(filter)
    }
}
