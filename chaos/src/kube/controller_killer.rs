//! Kills Regent's controllers at random times. Databases must not depend on them, and interrupted operations must resume.

use std::time::Duration;

use anyhow::Result;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::kubectl::Kubectl;

const POD_SELECTOR: &str = "app.kubernetes.io/part-of=regent";

/// Kills controller pods until dropped.
pub(super) struct ControllerKiller {
    kill_count: tokio::sync::watch::Receiver<u32>,
    task: JoinHandle<()>,
}

impl ControllerKiller {
    /// Kills one pod every 5 to 15 s, in the namespace of `kubectl`.
    pub(super) fn start(kubectl: Kubectl, seed: u64) -> Self {
        let (counter, kill_count) = tokio::sync::watch::channel(0);
        let task = tokio::spawn(async move {
            let mut random = StdRng::seed_from_u64(seed);
            loop {
                sleep(Duration::from_millis(random.random_range(5000..15000))).await;
                match kill_random_controller(&kubectl, &mut random).await {
                    Ok(()) => counter.send_modify(|count| *count += 1),
                    // Only log the error, because the current fault may have stopped the API server.
                    Err(error) => tracing::debug!(%error, "no controller was killed"),
                }
            }
        });
        Self { kill_count, task }
    }

    /// Number of kills so far.
    pub(super) fn count(&self) -> u32 {
        *self.kill_count.borrow()
    }
}

impl Drop for ControllerKiller {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn kill_random_controller(kubectl: &Kubectl, random: &mut StdRng) -> Result<()> {
    let pods = kubectl.get(&["pods", "-l", POD_SELECTOR]).await?;
    let names: Vec<&str> =
        pods["items"].as_array().into_iter().flatten().filter_map(|pod| pod["metadata"]["name"].as_str()).collect();
    if names.is_empty() {
        anyhow::bail!("there is none");
    }
    let name = names[random.random_range(0..names.len())];
    kubectl.run(&["delete", "pod", name, "--force", "--grace-period=0", "--wait=false"]).await.map(drop)
}
