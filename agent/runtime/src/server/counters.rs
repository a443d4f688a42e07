//! Polls the local server's counters for the metrics every 30 s. Database sizes cost more, and are read every 5 minutes.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::sleep;

use super::probes::Prober;

const PERIOD: Duration = Duration::from_secs(30);
const DEADLINE: Duration = Duration::from_secs(5);
/// Of so many looks one asks for sizes.
const SIZES: u32 = 10;
/// The first look: a server that has just started has better things to do.
const FIRST: Duration = Duration::from_secs(5);

// === impl Prober ===

impl Prober {
    pub(crate) async fn counts(self) {
        let mut looks = 0_u32;
        let mut pause = FIRST;
        loop {
            sleep(std::mem::replace(&mut pause, PERIOD)).await;
            if !self.shared.server_up.load(Ordering::Relaxed) {
                self.shared.conditions.metrics().database.take(None);
                (looks, pause) = (0, FIRST);
                continue;
            }
            let counts = self.engine.counts(looks.is_multiple_of(SIZES), DEADLINE).await;
            if let Err(error) = &counts {
                tracing::debug!(%error, "Cannot read the server's counters");
            }
            self.shared.conditions.metrics().database.take(counts.ok().as_ref());
            looks = looks.wrapping_add(1);
        }
    }
}
