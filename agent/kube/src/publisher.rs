//! Points the primary Service to this member while it is primary, with one compare-and-swap per epoch.
//!
//! A task for each object, driven by [`Standing`] alone: it holds the newest value only, so a slow API server never holds up
//! the agent, and what is published when it is back is the newest epoch.

mod worker;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use regent_core::{Clocks, Epoch};
use tokio::sync::watch;

use crate::access::Access;
use crate::events::Recorder;
use crate::metrics::KubeMetrics;
use crate::standing::Standing;
use crate::target::{Pod, Repoint};
use worker::Worker;

/// What a publisher is told.
pub struct PublisherOptions {
    /// Name of the cluster: the objects are called after it.
    pub cluster: String,
    /// This member's pod.
    pub pod: Pod,
    /// How.
    pub repoint: Repoint,
    /// The port that slices lead to: the server's or the router's.
    pub port: u16,
    /// Both clocks of the lease.
    pub clock: fn() -> Clocks,
}

/// The objects name this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Published {
    /// In this epoch.
    pub epoch: Epoch,
    /// From writable to the last write's answer; `None` when they named it already.
    pub took: Option<Duration>,
}

/// The running publisher; it ends when the sender of its [`Standing`] is dropped.
pub struct Publisher {
    published: watch::Receiver<Option<Published>>,
}

/// What the tasks share.
struct Common {
    access: Arc<Access>,
    options: PublisherOptions,
    metrics: KubeMetrics,
    recorder: Recorder,
    /// For each object: the epoch in which it names this member, and whether we wrote that.
    done: Mutex<Vec<Option<(Epoch, bool)>>>,
    published: watch::Sender<Option<Published>>,
}

// === impl Publisher ===

impl Publisher {
    /// Starts the tasks.
    #[must_use]
    pub fn start(
        options: PublisherOptions,
        access: Arc<Access>,
        standing: &watch::Receiver<Standing>,
        metrics: KubeMetrics,
        recorder: Recorder,
    ) -> Self {
        let targets = options.repoint.targets(&options.cluster, &options.pod, options.port);
        let (sender, published) = watch::channel(None);
        let done = Mutex::new(vec![None; targets.len()]);
        let common = Arc::new(Common { access, options, metrics, recorder, done, published: sender });
        for (index, target) in targets.into_iter().enumerate() {
            tokio::spawn(Worker::new(Arc::clone(&common), index, target, standing.clone()).run());
        }
        Self { published }
    }

    /// The newest epoch in which all objects name this member; `None` while they do not.
    #[must_use]
    pub fn published(&self) -> watch::Receiver<Option<Published>> {
        self.published.clone()
    }
}

// === impl Common ===

impl Common {
    fn now(&self) -> Clocks {
        (self.options.clock)()
    }

    /// Object `index` names this member in `epoch`; `wrote` if it did not before.
    fn names_us(&self, index: usize, epoch: Epoch, wrote: bool, standing: Standing) {
        let mut done = self.done.lock().unwrap_or_else(PoisonError::into_inner);
        let before = done[index].filter(|(of, _)| *of == epoch);
        done[index] = Some((epoch, wrote || before.is_some_and(|(_, wrote)| wrote)));
        let all = done.iter().all(|done| done.is_some_and(|(of, _)| of == epoch));
        let known = self.published.borrow().map(|published| published.epoch) == Some(epoch);
        if all {
            self.metrics.names_us(Some(true));
        }
        if !all || known {
            return;
        }
        let wrote = done.iter().flatten().any(|(_, wrote)| *wrote);
        let took = match standing {
            Standing::Primary { since, .. } if wrote => Some(self.now().at_least_since(since)),
            _ => None,
        };
        self.metrics.published(epoch, took);
        self.published.send_replace(Some(Published { epoch, took }));
    }

    /// Object `index` does not name this member, though it is primary.
    fn names_another(&self, index: usize) {
        self.forget(index);
        self.metrics.names_us(Some(false));
    }

    /// This member is no primary.
    fn other(&self, index: usize) {
        self.forget(index);
        self.metrics.names_us(None);
    }

    fn forget(&self, index: usize) {
        self.done.lock().unwrap_or_else(PoisonError::into_inner)[index] = None;
        self.published.send_if_modified(|published| published.take().is_some());
    }
}
