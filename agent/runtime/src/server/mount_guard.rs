//! Treats a supervisor as absent if the data volume is not mounted for it, so that nothing is started, initialised or cloned.

use std::sync::Arc;
use std::time::Duration;

use regent_node::config::Config;
use regent_node::state::data_mount::DataMount;
use regent_supervisor::protocol::{Hello, Job, Rpc, RpcReply};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::shared::Shared;

/// A check that takes longer appears in the status. It is not abandoned, because the server could not start on a hung volume
/// either.
const SLOW_CHECK_THRESHOLD: Duration = Duration::from_secs(10);

pub(crate) struct MountGuard {
    shared: Arc<Shared>,
    /// `None` in a pod, which never starts without its volumes.
    mount: Option<DataMount>,
}

impl MountGuard {
    pub(crate) fn new(config: &Config, shared: &Arc<Shared>) -> Self {
        let database = config.database.as_ref().filter(|_| shared.stateful_set.is_none());
        Self { shared: Arc::clone(shared), mount: database.map(|database| DataMount::new(&config.directory, &database.data_dir)) }
    }

    /// Whether the member may use this supervisor.
    pub(crate) async fn accepts_supervisor(&self, hello: &Hello) -> bool {
        if hello.running.is_none() {
            return self.check(Some(hello.nonce)).await;
        }
        // Skip the check: a running server has its data, and its lease must not wait for a disk.
        self.shared.mount_error.send_replace(None);
        if let Some(mount) = self.mount.clone() {
            spawn_blocking(move || mount.record_if_missing());
        }
        true
    }

    /// Checks the mount while no supervisor runs. systemd does not start the supervisor if the mount fails, and the member's
    /// status should name that cause.
    pub(crate) async fn diagnose_missing_supervisor(&self) {
        self.check(None).await;
    }

    /// Whether the data directory is missing or empty, although its volume is mounted.
    pub(crate) async fn is_data_dir_deleted(&self) -> bool {
        let inspected = self.shared.host().call_supervisor(Rpc::Run(Job::Inspect), SLOW_CHECK_THRESHOLD).await;
        matches!(inspected, Ok(RpcReply::Inspected { empty: true, has_new: false, .. })) && self.check(None).await
    }

    async fn check(&self, supervisor: Option<u64>) -> bool {
        let Some(mount) = self.mount.clone() else { return true };
        let mut check = spawn_blocking(move || mount.problem(supervisor));
        let checked = match timeout(SLOW_CHECK_THRESHOLD, &mut check).await {
            Ok(checked) => checked,
            Err(_) => {
                self.shared.mount_error.send_replace(Some("the data volume does not respond".to_owned()));
                check.await
            }
        };
        let problem = checked.unwrap_or_else(|error| Some(format!("cannot check the data volume: {error}")));
        if let Some(problem) = &problem {
            tracing::error!(problem, "The server stays stopped");
        }
        let is_mounted = problem.is_none();
        self.shared.mount_error.send_replace(problem);
        is_mounted
    }
}
