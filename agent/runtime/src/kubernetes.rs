//! Passes updates from the event loop to the Event recorder and the publisher, which updates the primary Service. Never blocks.

pub(crate) mod events;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use events::ClusterEvents;
use regent_core::member::Member;
use regent_core::message::Role;
use regent_core::{Clocks, ClusterState, Epoch};
use regent_kube::{KubeMetrics, PublishState, Published, Publisher, PublisherOptions, Recorder};
use regent_node::pod::{PodContext, bootstrap};
use tokio::sync::watch;

use crate::event_loop::Event;
use crate::shared::Shared;

/// The publisher is woken for a new lease deadline only if it differs by at least this much. That is safe, because the epoch also
/// guards the Service update.
const DEADLINE_TOLERANCE: Duration = Duration::from_millis(20);

pub(crate) struct KubernetesReporter {
    role: watch::Sender<PublishState>,
    published: watch::Receiver<Option<Published>>,
    recorder: Recorder,
    events: ClusterEvents,
    /// The directory of the nonce file with which a pod claims the right to bootstrap the cluster. Once the cluster exists, the
    /// file is removed and this becomes `None`.
    nonce_dir: Option<PathBuf>,
}

impl KubernetesReporter {
    /// Starts the publisher and the recorder. `directory` is the agent directory.
    pub(crate) fn start(
        in_pod: PodContext,
        shared: &Arc<Shared>,
        directory: &Path,
        registry: &prometheus::Registry,
    ) -> Result<Self, prometheus::Error> {
        let metrics = KubeMetrics::register(registry)?;
        let recorder = Recorder::start(in_pod.other, in_pod.pod.clone(), metrics.clone());
        let (role, receiver) = watch::channel(PublishState::Other);
        let options = PublisherOptions {
            cluster: in_pod.cluster,
            pod: in_pod.pod,
            repoint: in_pod.repoint,
            port: in_pod.port,
            clock: regent_node::clock::now,
        };
        let publisher = Publisher::start(options, in_pod.service, &receiver, metrics, recorder.clone());
        crate::task::spawn(report_service_updates(publisher.published(), Arc::clone(shared)));
        Ok(Self {
            role,
            published: publisher.published(),
            recorder,
            events: ClusterEvents::new(shared.me),
            nonce_dir: Some(directory.to_owned()),
        })
    }

    /// Whether the primary Service points to this member in `epoch`.
    pub(crate) fn has_published(&self, epoch: Epoch) -> bool {
        self.published.borrow().is_some_and(|published| published.epoch == epoch)
    }

    /// Passes the member's current role and lease to the publisher.
    pub(crate) fn update_role(&self, member: &Member, now: Clocks) {
        let new = publish_state_of(member, now);
        self.role.send_if_modified(|old| {
            let changed = !is_equivalent(*old, new);
            if changed {
                *old = new;
            }
            changed
        });
    }

    /// Records Events for the changes in the replicated state.
    pub(crate) fn on_state(&mut self, state: &Arc<ClusterState>) {
        for event in self.events.diff(state) {
            self.recorder.record(event);
        }
        if state.created.is_some()
            && let Some(directory) = self.nonce_dir.take()
        {
            tokio::task::spawn_blocking(move || {
                if let Err(error) = bootstrap::remove_nonce(&directory) {
                    tracing::warn!(
                        error = format!("{error:#}"),
                        "Cannot remove the bootstrap nonce; this is harmless while the Raft log exists"
                    );
                }
            });
        }
    }
}

/// Notifies the event loop whenever the primary Service is pointed at this member, for the metrics and the history.
async fn report_service_updates(mut published: watch::Receiver<Option<Published>>, shared: Arc<Shared>) {
    while published.changed().await.is_ok() {
        let latest = *published.borrow_and_update();
        if let Some(Published { epoch, took: Some(took) }) = latest {
            shared.send(Event::ServicePublished(epoch, took)).await;
        }
    }
}

fn publish_state_of(member: &Member, now: Clocks) -> PublishState {
    match (member.writable_epoch(), member.serving_since()) {
        (Some(epoch), Some(since)) if member.may_write(now) => {
            let left = Duration::from_millis(member.lease_left_ms(now).unwrap_or(0));
            PublishState::Primary { epoch, until: now.deadline(left), since }
        }
        (Some(epoch), _) if member.role() == Role::Promoting => PublishState::Coming(epoch),
        _ => PublishState::Other,
    }
}

fn is_equivalent(old: PublishState, new: PublishState) -> bool {
    match (old, new) {
        (PublishState::Primary { epoch, until, .. }, PublishState::Primary { epoch: new_epoch, until: new_until, .. }) => {
            epoch == new_epoch
                && until.0.boot.abs_diff(new_until.0.boot) < DEADLINE_TOLERANCE
                && until.0.raw.abs_diff(new_until.0.raw) < DEADLINE_TOLERANCE
        }
        (old, new) => old == new,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Clocks = Clocks { boot: Duration::from_secs(10), raw: Duration::from_secs(10) };

    fn primary(epoch: u64, left_ms: u64) -> PublishState {
        PublishState::Primary { epoch: Epoch(epoch), until: NOW.deadline(Duration::from_millis(left_ms)), since: NOW }
    }

    #[test]
    fn deadline_jitter_does_not_wake_the_publisher() {
        assert!(is_equivalent(primary(3, 2000), primary(3, 1999)));
    }

    #[test]
    fn renewal_new_epoch_or_role_change_wakes_the_publisher() {
        assert!(!is_equivalent(primary(3, 2000), primary(3, 2500)));
        assert!(!is_equivalent(primary(3, 2000), primary(4, 2000)));
        assert!(!is_equivalent(PublishState::Coming(Epoch(3)), primary(3, 2000)));
        assert!(!is_equivalent(primary(3, 2000), PublishState::Other));
    }
}
