//! The bridge from the API threads to the event loop's thread. The API has its own threads, so client traffic never delays a
//! lease renewal. Requests that need more than a memory read run on the loop's thread, which owns the connections between agents.

use std::sync::Arc;

use async_trait::async_trait;
use regent_api::{ActError, Action, Backend, ServerFacts};
use regent_core::Settings;
use regent_core::backup::{BackupStatus, RestoreStatus, WithComparison};
use regent_core::switchover::Options;
use regent_core::view::{ClusterView, MemberView, SiteView};
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// Runs a backend's async calls in the runtime in which the bridge was created.
pub(crate) struct ApiBridge<B> {
    runtime: Handle,
    backend: Arc<B>,
}

/// Aborts the task when its caller stops waiting.
struct AbortOnDrop<T>(JoinHandle<T>);

impl<B: Backend + 'static> ApiBridge<B> {
    /// Must be called on the Tokio runtime that is to run the async calls of `backend`.
    pub(crate) fn new(backend: B) -> Self {
        Self { runtime: Handle::current(), backend: Arc::new(backend) }
    }

    /// Runs `task` on the backend's runtime. Returns `None` if the agent is shutting down.
    async fn run<T: Send + 'static, F: Future<Output = T> + Send + 'static>(&self, task: impl FnOnce(Arc<B>) -> F) -> Option<T> {
        let mut task = AbortOnDrop(self.runtime.spawn(task(Arc::clone(&self.backend))));
        (&mut task.0).await.ok()
    }
}

#[async_trait]
impl<B: Backend + 'static> Backend for ApiBridge<B> {
    fn member(&self) -> MemberView {
        self.backend.member()
    }

    fn cluster(&self) -> ClusterView {
        self.backend.cluster()
    }

    fn glance(&self) -> ClusterView {
        self.backend.glance()
    }

    async fn told_cluster(&self) -> ClusterView {
        let view = self.run(|backend| async move { backend.told_cluster().await }).await;
        view.unwrap_or_else(|| self.cluster())
    }

    fn settings(&self) -> Settings {
        self.backend.settings()
    }

    async fn check_settings(&self, settings: &Settings) -> Result<(), ActError> {
        let settings = settings.clone();
        self.run(|backend| async move { backend.check_settings(&settings).await }).await.unwrap_or_else(|| Err(shutting_down()))
    }

    fn server(&self) -> ServerFacts {
        self.backend.server()
    }

    fn site(&self) -> SiteView {
        self.backend.site()
    }

    fn may_hold_virtual_ip(&self) -> bool {
        self.backend.may_hold_virtual_ip()
    }

    fn alive(&self) -> bool {
        self.backend.alive()
    }

    async fn backups(&self) -> Option<BackupStatus> {
        self.run(|backend| async move { backend.backups().await }).await.flatten()
    }

    async fn backups_with_comparison(&self) -> Option<WithComparison<BackupStatus>> {
        self.run(|backend| async move { backend.backups_with_comparison().await }).await.flatten()
    }

    async fn restore(&self) -> Result<Option<RestoreStatus>, ActError> {
        self.run(|backend| async move { backend.restore().await }).await.unwrap_or_else(|| Err(shutting_down()))
    }

    async fn run_action(&self, action: Action) -> Result<Value, ActError> {
        self.run(|backend| async move { backend.run_action(action).await }).await.unwrap_or_else(|| Err(shutting_down()))
    }

    async fn run_for(&self, actor: &str, action: Action, options: Options) -> Result<Value, ActError> {
        let actor = actor.to_owned();
        self.run(|backend| async move { backend.run_for(&actor, action, options).await })
            .await
            .unwrap_or_else(|| Err(shutting_down()))
    }

    fn set_log_level(&self, filter: &str) -> Result<(), String> {
        self.backend.set_log_level(filter)
    }
}

/// The error for a call that the agent's shutdown has interrupted. Its outcome is unknown, because the action may have completed.
fn shutting_down() -> ActError {
    ActError::Unknown("this agent is shutting down: check the status on another member before you retry".to_owned())
}

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}
