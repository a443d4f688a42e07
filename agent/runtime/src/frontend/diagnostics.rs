//! Answers the API's authenticated reads. Nothing here involves the event loop.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::join_all;
use regent_api::{ActError, Diagnostics, Topic};
use regent_engine::traits::DatabaseEngine;
use regent_journal::Request;
use regent_node::address_rules;
use regent_node::config::Config;
use serde_json::{Value, json};
use tokio::runtime::Handle;

use crate::journal::Journal;
use crate::notify::Notifier;
use crate::operations::OperationsApi;
use crate::performance::Sampler;
use crate::server::inspector::Inspector;
use crate::shared::Shared;

pub(crate) struct AgentDiagnostics {
    config: Arc<Config>,
    shared: Arc<Shared>,
    engine: Option<Arc<dyn DatabaseEngine>>,
    journal: Arc<Journal>,
    notifiers: tokio::sync::watch::Receiver<Vec<Arc<Notifier>>>,
    operations: Arc<OperationsApi>,
    sampler: Option<Arc<Sampler>>,
    inspector: Inspector,
}

impl AgentDiagnostics {
    pub(crate) fn start(
        config: &Arc<Config>,
        shared: &Arc<Shared>,
        engine: Option<&Arc<dyn DatabaseEngine>>,
        journal: &Arc<Journal>,
        operations: OperationsApi,
        traffic: &Handle,
    ) -> Arc<dyn Diagnostics> {
        let notifiers = Notifier::start_all(shared, journal, traffic);
        let sampler = engine.filter(|_| config.performance).map(|engine| Sampler::start(engine.profiler(), shared, traffic));
        let inspector = Inspector::new(shared);
        let (config, shared, journal) = (Arc::clone(config), Arc::clone(shared), Arc::clone(journal));
        Arc::new(Self {
            config,
            shared,
            engine: engine.cloned(),
            journal,
            notifiers,
            operations: Arc::new(operations),
            sampler,
            inspector,
        })
    }

    fn endpoints(&self) -> Value {
        let virtual_ip = self.config.virtual_ip.as_ref().map(|virtual_ip| {
            let keepalived_runs = crate::event_loop::is_recent(&self.shared.virtual_ip_checked_ms);
            json!({ "address": virtual_ip.address, "is_held": virtual_ip.is_held(), "keepalived_runs": keepalived_runs })
        });
        let application = self.config.database.as_ref().and_then(|database| database.application.as_ref());
        json!({
            "read_write_port": self.config.listen.read_write,
            "read_only_port": self.config.listen.read_only,
            "virtual_ip": virtual_ip,
            "user": application.map(|application| &application.user),
            "database": application.map(|application| &application.database),
        })
    }
}

#[async_trait]
impl Diagnostics for AgentDiagnostics {
    fn record_request(&self, request: Request, at_ms: Option<u64>) {
        self.journal.record_request(request, at_ms);
    }

    fn operations(&self) -> Option<Arc<dyn regent_api::Operations>> {
        Some(self.operations.clone())
    }

    async fn read(&self, topic: Topic) -> Result<Value, ActError> {
        let lines = |log: String| json!({ "lines": log.lines().collect::<Vec<_>>() });
        match topic {
            Topic::Journal { after } => match self.journal.read_with_open_span(after).await {
                Ok(page) => Ok(json!(page)),
                Err(error) => Err(ActError::Unavailable(format!("cannot read the journal: {error}"))),
            },
            Topic::Performance { window_s } => match &self.sampler {
                Some(sampler) => sampler.report(window_s),
                None => Ok(json!({ "enabled": false })),
            },
            Topic::AgentLog => Ok(lines(regent_node::logs::recent())),
            Topic::ServerLog => {
                let log = self.inspector.server_log().await?;
                Ok(lines(crate::operations::secrets::redact(&self.shared.operations.config(), &log)))
            }
            Topic::Resources => self.inspector.resources().await,
            Topic::Endpoints => Ok(self.endpoints()),
            Topic::AddressRules => {
                let mut rules =
                    address_rules::collect(&self.shared.operations.config(), self.shared.me, self.engine.as_deref()).await;
                rules.forwarders.extend(self.shared.proxies.forwarders());
                Ok(json!(rules))
            }
            Topic::Notifications => Ok(self.notifiers.borrow().iter().map(|notifier| json!(notifier.status())).collect()),
        }
    }

    async fn test_notifications(&self, actor: &str) -> Result<Value, ActError> {
        let notifiers = self.notifiers.borrow().clone();
        if notifiers.is_empty() {
            return Err(ActError::Conflict("this member has no target: add `notifications` to its configuration".to_owned()));
        }
        Ok(json!(join_all(notifiers.iter().map(|notifier| notifier.send_test(actor))).await))
    }
}
