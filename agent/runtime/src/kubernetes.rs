//! Passes updates from the event loop to the Kubernetes publisher and Event recorder. Never blocks.

pub(crate) mod events;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use events::ClusterEvents;
use regent_core::member::Member;
use regent_core::message::Role;
use regent_core::{Clocks, ClusterState, Epoch};
use regent_kube::{KubeMetrics, Published, Publisher, PublisherOptions, Recorder, Standing};
use regent_node::pod::{InPod, bootstrap};
use tokio::sync::watch;

use crate::event_loop::Event;
use crate::shared::Shared;

/// A deadline that moved by less is not worth waking the publisher; the epoch guards the write in any case.
const SAME: Duration = Duration::from_millis(20);

/// What the loop tells the outside.
pub(crate) struct KubernetesReporter {
    standing: watch::Sender<Standing>,
    published: watch::Receiver<Option<Published>>,
    recorder: Recorder,
    happenings: ClusterEvents,
    /// The directory with the founding's nonce, until the cluster is there.
    founding: Option<PathBuf>,
}

// === impl KubernetesReporter ===

impl KubernetesReporter {
    /// Starts publisher and recorder. `directory` is the agent's own.
    pub(crate) fn start(
        in_pod: InPod,
        shared: &Arc<Shared>,
        directory: &Path,
        registry: &prometheus::Registry,
    ) -> Result<Self, prometheus::Error> {
        let metrics = KubeMetrics::register(registry)?;
        let recorder = Recorder::start(in_pod.other, in_pod.pod.clone(), metrics.clone());
        let (standing, receiver) = watch::channel(Standing::Other);
        let options = PublisherOptions {
            cluster: in_pod.cluster,
            pod: in_pod.pod,
            repoint: in_pod.repoint,
            port: in_pod.port,
            clock: regent_node::clock::now,
        };
        let publisher = Publisher::start(options, in_pod.service, &receiver, metrics, recorder.clone());
        tokio::spawn(report(publisher.published(), Arc::clone(shared)));
        Ok(Self {
            standing,
            published: publisher.published(),
            recorder,
            happenings: ClusterEvents::new(shared.me),
            founding: Some(directory.to_owned()),
        })
    }

    /// Whether the primary Service leads to this member in `epoch`.
    pub(crate) fn has_published(&self, epoch: Epoch) -> bool {
        self.published.borrow().is_some_and(|published| published.epoch == epoch)
    }

    /// What this member may publish now.
    pub(crate) fn member(&self, member: &Member, now: Clocks) {
        let new = standing(member, now);
        self.standing.send_if_modified(|old| {
            let changed = !is_same(*old, new);
            if changed {
                *old = new;
            }
            changed
        });
    }

    /// The agreed state: what happened, for people.
    pub(crate) fn state(&mut self, state: &Arc<ClusterState>) {
        for happening in self.happenings.of(state) {
            self.recorder.record(happening);
        }
        if state.created.is_some()
            && let Some(directory) = self.founding.take()
        {
            tokio::task::spawn_blocking(move || {
                if let Err(error) = bootstrap::forget(&directory) {
                    tracing::warn!(
                        error = format!("{error:#}"),
                        "Cannot remove the bootstrap nonce; this is harmless while the Raft log exists"
                    );
                }
            });
        }
    }
}

/// Tells the loop of each epoch that this member published, for metrics and history.
async fn report(mut published: watch::Receiver<Option<Published>>, shared: Arc<Shared>) {
    while published.changed().await.is_ok() {
        let news = *published.borrow_and_update();
        if let Some(Published { epoch, took: Some(took) }) = news {
            shared.send(Event::Published(epoch, took)).await;
        }
    }
}

fn standing(member: &Member, now: Clocks) -> Standing {
    match (member.live_epoch(), member.serving_since()) {
        (Some(epoch), Some(since)) if member.may_write(now) => {
            let left = Duration::from_millis(member.lease_left_ms(now).unwrap_or(0));
            Standing::Primary { epoch, until: now.deadline(left), since }
        }
        (Some(epoch), _) if member.role() == Role::Promoting => Standing::Coming(epoch),
        _ => Standing::Other,
    }
}

fn is_same(old: Standing, new: Standing) -> bool {
    match (old, new) {
        (Standing::Primary { epoch, until, .. }, Standing::Primary { epoch: of, until: to, .. }) => {
            epoch == of && until.0.boot.abs_diff(to.0.boot) < SAME && until.0.raw.abs_diff(to.0.raw) < SAME
        }
        (old, new) => old == new,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Clocks = Clocks { boot: Duration::from_secs(10), raw: Duration::from_secs(10) };

    fn primary(epoch: u64, left_ms: u64) -> Standing {
        Standing::Primary { epoch: Epoch(epoch), until: NOW.deadline(Duration::from_millis(left_ms)), since: NOW }
    }

    #[test]
    fn a_turn_of_the_loop_without_a_renewal_wakes_nobody() {
        assert!(is_same(primary(3, 2000), primary(3, 1999)));
    }

    #[test]
    fn a_renewal_and_an_epoch_are_told() {
        assert!(!is_same(primary(3, 2000), primary(3, 2500)));
        assert!(!is_same(primary(3, 2000), primary(4, 2000)));
        assert!(!is_same(Standing::Coming(Epoch(3)), primary(3, 2000)));
        assert!(!is_same(primary(3, 2000), Standing::Other));
    }
}
