//! Periodically ends the sessions of dead clients, so that their locks are released.

use std::time::Duration;

use super::probes::Prober;
use crate::tick;

const PERIOD: Duration = Duration::from_secs(5);
const DEADLINE: Duration = Duration::from_secs(5);

impl Prober {
    pub(crate) async fn reap_dead_clients(self) {
        let Some(clients) = self.engine.client_control() else { return };
        loop {
            tick::sleep(PERIOD).await;
            if self.shared.may_poll_server()
                && let Err(error) = clients.end_dead_clients(DEADLINE).await
            {
                tracing::debug!(%error, "Cannot check for dead clients");
            }
        }
    }
}
