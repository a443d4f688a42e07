//! Closes client sessions on a former primary, because their clients may still take it for the primary. See
//! [`regent_core::member::Member::is_draining`].

use std::time::Duration;

use super::probes::Prober;

const INTERVAL: Duration = Duration::from_millis(100);

impl Prober {
    /// Runs until the agent exits.
    pub(crate) async fn drain(self) {
        let mut draining = self.shared.draining.subscribe();
        while draining.wait_for(|draining| *draining).await.is_ok() {
            if let Err(error) = self.engine.close_clients(self.deadline()).await {
                tracing::debug!(%error, "Client sessions may remain on the former primary");
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}
