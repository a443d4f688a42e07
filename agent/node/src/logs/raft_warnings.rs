//! Limits openraft's warnings. It logs every failed heartbeat and vote request, which is several lines a second for one lost member.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tracing::callsite::Identifier;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

const INTERVAL: Duration = Duration::from_secs(10);

/// Lets each of openraft's warning call sites log once per [`INTERVAL`].
#[derive(Default)]
pub(super) struct RaftWarningLimit {
    last_logged: Mutex<HashMap<Identifier, Instant>>,
}

impl<S: Subscriber> Layer<S> for RaftWarningLimit {
    fn event_enabled(&self, event: &Event<'_>, _context: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        if *metadata.level() != Level::WARN || !metadata.target().starts_with("openraft") {
            return true;
        }
        let mut last_logged = self.last_logged.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = last_logged.get(&metadata.callsite()).is_none_or(|at| at.elapsed() >= INTERVAL);
        if is_due {
            last_logged.insert(metadata.callsite(), Instant::now());
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use tracing::warn;
    use tracing_subscriber::fmt;
    use tracing_subscriber::layer::SubscriberExt;

    use super::super::{RecentOutputWriter, recent};
    use super::*;

    #[test]
    fn only_repeated_warnings_of_openraft_are_dropped() {
        let subscriber = tracing_subscriber::registry()
            .with(RaftWarningLimit::default())
            .with(fmt::layer().with_writer(|| RecentOutputWriter));
        tracing::subscriber::with_default(subscriber, || {
            for _ in 0..3 {
                warn!(target: "openraft::core", "no heartbeat");
                warn!(target: "openraft::core", "no vote");
                warn!(target: "regent", "no lease");
            }
        });
        assert_eq!(["no heartbeat", "no vote", "no lease"].map(|text| recent().matches(text).count()), [1, 1, 3]);
    }
}
