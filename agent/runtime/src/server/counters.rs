//! Polls the local server's counters for the metrics every 30 s. Database sizes cost more, and are read every 5 minutes.

use std::time::Duration;

use regent_engine::Resource;
use tokio::time::sleep;

use super::probes::Prober;

const PERIOD: Duration = Duration::from_secs(30);
/// The period while clients have all connection slots.
const EXHAUSTED_PERIOD: Duration = Duration::from_secs(2);
const DEADLINE: Duration = Duration::from_secs(5);
/// Every nth poll also reads the database sizes.
const SIZE_POLL_EVERY: u32 = 10;
/// Avoids extra load on a server that has just started.
const INITIAL_DELAY: Duration = Duration::from_secs(5);

impl Prober {
    pub(crate) async fn poll_counters(self) {
        let mut polls = 0_u32;
        let mut pause = INITIAL_DELAY;
        loop {
            sleep(std::mem::replace(&mut pause, PERIOD)).await;
            if !self.shared.may_poll_server() {
                self.shared.conditions.metrics().database.update(None);
                (polls, pause) = (0, INITIAL_DELAY);
                continue;
            }
            let counts = self.engine.server_counters(polls.is_multiple_of(SIZE_POLL_EVERY), DEADLINE).await;
            if let Err(error) = &counts {
                tracing::debug!(%error, "Cannot read the server's counters");
            }
            self.shared.exhaustion.inspect_soon();
            // The probes cannot notice this, because slots are reserved for them.
            if counts.as_ref().is_ok_and(|counts| Resource::lacks_connections(self.engine.kind(), counts)) {
                self.shared.exhaustion.record_lack(Resource::Connections);
                pause = EXHAUSTED_PERIOD;
            }
            self.shared.conditions.metrics().database.update(counts.ok().as_ref());
            // Quick polls do not bring the next reading of the sizes closer.
            polls = polls.wrapping_add(u32::from(pause == PERIOD || polls.is_multiple_of(SIZE_POLL_EVERY)));
        }
    }
}
