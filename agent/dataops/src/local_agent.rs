//! Waits for the member's own agent. After a reboot, the archiver resumes a restore before that agent knows its cluster.

use std::time::Duration;

use regent_archive::Agent;
use regent_core::view::ClusterView;
use regent_node::config::Config;
use tokio::time::{Instant, sleep};

const TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The first view that `is_complete` accepts. After the timeout, returns whatever the agent answers.
pub(crate) async fn await_view(config: &Config, is_complete: impl Fn(&ClusterView) -> bool) -> anyhow::Result<ClusterView> {
    let (agent, deadline) = (Agent::new(config.listen.host, config.listen.api)?, Instant::now() + TIMEOUT);
    loop {
        let view = agent.cluster().await;
        if view.as_ref().is_ok_and(&is_complete) || Instant::now() >= deadline {
            return Ok(view?);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// A view that is current, and not only what the agent has read from its disk.
pub(crate) async fn await_leader(config: &Config) -> anyhow::Result<ClusterView> {
    await_view(config, |view| view.leader.is_some() && !view.cluster_id.is_empty()).await
}
