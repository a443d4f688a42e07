//! The task that keeps one EndpointSlice or Service pointing to the primary: reads, decides, writes and rechecks it.

use std::sync::Arc;
use std::time::Duration;

use regent_core::Epoch;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::Shared;
use crate::backoff::Backoff;
use crate::client::ApiError;
use crate::decision::{Claim, Decision, decide};
use crate::events::PodEvent;
use crate::state::PublishState;
use crate::target::{Repoint, Target, pod_path, role_patch};

/// The initial and maximum retry delay. The maximum bounds the time to notice that the API server is back.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));
/// The retry delay after a refusal that an operator must resolve.
const REFUSAL_DELAY: Duration = Duration::from_secs(2);
/// An up-to-date object is rechecked, because it may have been emptied or recreated.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The retry delay once the lease has expired. Within this time, the event loop updates the [`PublishState`].
const LEASE_RECHECK_DELAY: Duration = Duration::from_millis(20);
/// The same problem is reported again after this time.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// Reconciles one object.
pub(super) struct Worker {
    shared: Arc<Shared>,
    index: usize,
    target: Target,
    path: String,
    state: watch::Receiver<PublishState>,
    /// The prefetched object. The next attempt consumes it, because a write makes it stale.
    prefetched_object: Option<Value>,
    /// The name and UID of the former primary's pod, until its role label is changed.
    former_primary_pod: Option<(String, String)>,
    last_warning: Option<(String, Instant)>,
}

impl Worker {
    pub(super) fn new(shared: Arc<Shared>, index: usize, target: Target, state: watch::Receiver<PublishState>) -> Self {
        let path = target.path(&shared.options.pod.namespace);
        Self { shared, index, target, path, state, prefetched_object: None, former_primary_pod: None, last_warning: None }
    }

    /// Runs until the agent exits.
    pub(super) async fn run(mut self) {
        let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
        loop {
            let state = *self.state.borrow_and_update();
            let epoch_change = epoch_changed(self.state.clone(), state.epoch());
            let wait = match state {
                PublishState::Other => {
                    self.prefetched_object = None;
                    self.shared.mark_not_primary(self.index);
                    None
                }
                PublishState::Coming(_) => {
                    self.prefetch().await;
                    backoff.reset();
                    None
                }
                PublishState::Primary { epoch, .. } => tokio::select! {
                    result = self.reconcile(epoch) => Some(self.handle_result(result, &mut backoff)),
                    // The epoch has changed, so the running attempt is obsolete.
                    _ = epoch_change => continue,
                },
            };
            let changed = state_changed(&mut self.state, state);
            let alive = match wait {
                Some(wait) => timeout(wait, changed).await.unwrap_or(true),
                None => changed.await,
            };
            if !alive {
                return;
            }
        }
    }

    /// Reads the object before the server is writable, so that only one write remains afterwards.
    async fn prefetch(&mut self) {
        match self.shared.client.get(&self.path).await {
            Ok(object) => self.prefetched_object = Some(object),
            Err(error) => tracing::debug!(object = self.target.name(), %error, "Cannot prefetch the Kubernetes object"),
        }
    }

    /// Reconciles once, and returns the delay until the next attempt.
    async fn reconcile(&mut self, epoch: Epoch) -> Result<Duration, ApiError> {
        let shared = Arc::clone(&self.shared);
        let pod = &shared.options.pod;
        if self.state.borrow().leased_epoch(shared.now()) != Some(epoch) {
            return Ok(LEASE_RECHECK_DELAY);
        }
        let object = match self.prefetched_object.take() {
            Some(object) => object,
            None => shared.client.get(&self.path).await?,
        };
        let claim = Claim { epoch, holder: pod.name.clone() };
        match decide(&self.target.read(&object, pod), &claim) {
            Decision::Settled => {
                self.update_labels().await?;
                shared.mark_published(self.index, epoch, false, *self.state.borrow());
                Ok(RECHECK_INTERVAL)
            }
            Decision::Superseded { epoch: newer, holder } => {
                shared.metrics.count_error("newer_epoch");
                shared.mark_unpublished(self.index);
                self.warn(&format!(
                    "it names {holder} in {newer}, this member is primary in {epoch}: another cluster wrote it, or this one \
                     was bootstrapped again; set the object back (docs/kubernetes/statefulsets.md, Break-glass)"
                ));
                Ok(RECHECK_INTERVAL)
            }
            Decision::Unusable(reason) => {
                shared.metrics.count_error("unusable");
                shared.mark_unpublished(self.index);
                self.warn(&reason);
                Ok(RECHECK_INTERVAL)
            }
            Decision::Write => self.write(object, &claim).await,
        }
    }

    async fn write(&mut self, object: Value, claim: &Claim) -> Result<Duration, ApiError> {
        let shared = Arc::clone(&self.shared);
        let pod = &shared.options.pod;
        if let Some(former) = Target::endpoint_pod(&object).filter(|(_, uid)| *uid != pod.uid) {
            self.former_primary_pod = Some(former);
        }
        let desired = self.target.desired_object(object, claim, pod);
        // Check the lease as late as possible: the process may have been frozen since it decided to write.
        let now = shared.now();
        let state = *self.state.borrow();
        let lease_left = match state {
            PublishState::Primary { until, .. } if state.leased_epoch(now) == Some(claim.epoch) => until.left_for_holder(now),
            _ => return Ok(LEASE_RECHECK_DELAY),
        };
        shared.client.put(&self.path, &desired, lease_left).await?;
        tracing::info!(object = self.target.describe(), epoch = %claim.epoch, "The Service points to this pod");
        shared.mark_published(self.index, claim.epoch, true, state);
        self.update_labels().await?;
        Ok(RECHECK_INTERVAL)
    }

    /// With [`Repoint::PodLabel`], updates the role labels of the new and the former primary's pods. No other pod is changed.
    /// Runs once the EndpointSlice points to this pod.
    async fn update_labels(&mut self) -> Result<(), ApiError> {
        let shared = Arc::clone(&self.shared);
        let pod = &shared.options.pod;
        if shared.options.repoint != Repoint::PodLabel || self.index != 0 {
            return Ok(());
        }
        if let Some((name, uid)) = &self.former_primary_pod {
            match shared.client.patch(&pod_path(&pod.namespace, name), &role_patch(uid, "replica")).await {
                // `NotFound` and `Conflict` mean that the pod is gone or was recreated, so there is nothing to relabel.
                Ok(_) | Err(ApiError::NotFound | ApiError::Conflict) => self.former_primary_pod = None,
                Err(error) => return Err(error),
            }
        }
        shared.client.patch(&pod_path(&pod.namespace, &pod.name), &role_patch(&pod.uid, "primary")).await?;
        Ok(())
    }

    fn handle_result(&mut self, result: Result<Duration, ApiError>, backoff: &mut Backoff) -> Duration {
        let error = match result {
            Ok(wait) => {
                backoff.reset();
                return wait;
            }
            Err(error) => error,
        };
        self.shared.metrics.count_error(error.reason());
        if error == ApiError::Conflict {
            tracing::info!(object = self.target.describe(), "Write conflict; reading again");
            return backoff.next_delay();
        }
        self.warn(&error.to_string());
        if error.is_permanent() && error != ApiError::NotFound { REFUSAL_DELAY } else { backoff.next_delay() }
    }

    /// Logs the problem and records an Event, with a rate limit.
    fn warn(&mut self, why: &str) {
        let is_due = self.last_warning.as_ref().is_none_or(|(last, at)| last != why || at.elapsed() > WARN_INTERVAL);
        if !is_due {
            return;
        }
        self.last_warning = Some((why.to_owned(), Instant::now()));
        let object = self.target.describe();
        tracing::warn!(object = object, why, "The primary Service does not point to this pod yet");
        self.shared.recorder.record(PodEvent::warning("PublishFailed", "Publish", format!("{object}: {why}")));
    }
}

/// Waits until the state's variant or epoch changes, ignoring lease renewals. Returns false when the agent exits.
async fn state_changed(state: &mut watch::Receiver<PublishState>, previous: PublishState) -> bool {
    loop {
        if state.changed().await.is_err() {
            return false;
        }
        let current = *state.borrow_and_update();
        if current.epoch() != previous.epoch() || std::mem::discriminant(&current) != std::mem::discriminant(&previous) {
            return true;
        }
    }
}

/// Waits until the epoch changes or the agent exits.
async fn epoch_changed(mut state: watch::Receiver<PublishState>, epoch: Option<Epoch>) {
    // An error means that the agent is exiting, which also ends the wait.
    let _closed = state.wait_for(|current| current.epoch() != epoch).await;
}
