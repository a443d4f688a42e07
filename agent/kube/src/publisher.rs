//! Points the primary Service to this member while it is primary, with one compare-and-swap per epoch.
//!
//! Each routing object (EndpointSlice or Service) has a task that watches only the latest [`PublishState`]. A slow API server
//! therefore never blocks the agent, and gets the newest epoch when it recovers.

mod worker;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use regent_core::{Clocks, Epoch};
use tokio::sync::watch;

use crate::client::KubeClient;
use crate::events::Recorder;
use crate::metrics::KubeMetrics;
use crate::state::PublishState;
use crate::target::{Pod, Repoint};
use worker::Worker;

pub struct PublisherOptions {
    /// The cluster name, which is the prefix of the object names.
    pub cluster: String,
    /// This member's pod.
    pub pod: Pod,
    /// How clients are routed to the primary.
    pub repoint: Repoint,
    /// The target port of the EndpointSlices: the server's or the router's.
    pub port: u16,
    /// Reads `CLOCK_BOOTTIME` and `CLOCK_MONOTONIC_RAW`, which time the lease.
    pub clock: fn() -> Clocks,
}

/// Confirms that all routing objects point to this member in `epoch`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Published {
    pub epoch: Epoch,
    /// The time from the database becoming writable until the API server confirmed the last update. `None` if none was needed.
    pub took: Option<Duration>,
}

/// The running publisher; it ends when the sender of its [`PublishState`] is dropped.
pub struct Publisher {
    published: watch::Receiver<Option<Published>>,
}

/// The state shared by the workers.
struct Shared {
    client: Arc<KubeClient>,
    options: PublisherOptions,
    metrics: KubeMetrics,
    recorder: Recorder,
    /// For each object: the epoch in which it points to this member, and whether this process wrote that.
    published_epochs: Mutex<Vec<Option<(Epoch, bool)>>>,
    published: watch::Sender<Option<Published>>,
}

impl Publisher {
    /// Starts the tasks.
    #[must_use]
    pub fn start(
        options: PublisherOptions,
        client: Arc<KubeClient>,
        state: &watch::Receiver<PublishState>,
        metrics: KubeMetrics,
        recorder: Recorder,
    ) -> Self {
        let targets = options.repoint.targets(&options.cluster, &options.pod, options.port);
        let (sender, published) = watch::channel(None);
        let published_epochs = Mutex::new(vec![None; targets.len()]);
        let shared = Arc::new(Shared { client, options, metrics, recorder, published_epochs, published: sender });
        for (index, target) in targets.into_iter().enumerate() {
            tokio::spawn(Worker::new(Arc::clone(&shared), index, target, state.clone()).run());
        }
        Self { published }
    }

    /// The newest epoch in which all objects point to this member. `None` while they do not.
    #[must_use]
    pub fn published(&self) -> watch::Receiver<Option<Published>> {
        self.published.clone()
    }
}

impl Shared {
    fn now(&self) -> Clocks {
        (self.options.clock)()
    }

    /// Records that object `index` points to this member in `epoch`. `wrote` is set if that needed a write.
    fn mark_published(&self, index: usize, epoch: Epoch, wrote: bool, state: PublishState) {
        let mut epochs = self.published_epochs.lock().unwrap_or_else(PoisonError::into_inner);
        let before = epochs[index].filter(|(stored, _)| *stored == epoch);
        epochs[index] = Some((epoch, wrote || before.is_some_and(|(_, wrote)| wrote)));
        let all_published = epochs.iter().all(|entry| entry.is_some_and(|(stored, _)| stored == epoch));
        let is_reported = self.published.borrow().map(|published| published.epoch) == Some(epoch);
        if all_published {
            self.metrics.set_published(Some(true));
        }
        if !all_published || is_reported {
            return;
        }
        let wrote = epochs.iter().flatten().any(|(_, wrote)| *wrote);
        let took = match state {
            PublishState::Primary { since, .. } if wrote => Some(self.now().at_least_since(since)),
            _ => None,
        };
        self.metrics.record_publish(epoch, took);
        self.published.send_replace(Some(Published { epoch, took }));
    }

    /// Records that object `index` does not point to this member, although it is primary.
    fn mark_unpublished(&self, index: usize) {
        self.clear(index);
        self.metrics.set_published(Some(false));
    }

    fn mark_not_primary(&self, index: usize) {
        self.clear(index);
        self.metrics.set_published(None);
    }

    fn clear(&self, index: usize) {
        self.published_epochs.lock().unwrap_or_else(PoisonError::into_inner)[index] = None;
        self.published.send_if_modified(|published| published.take().is_some());
    }
}
