//! The task of one object: read, decide, write, and look again from time to time.

use std::sync::Arc;
use std::time::Duration;

use regent_core::Epoch;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::Common;
use crate::access::ApiError;
use crate::decision::{Claim, Decision, decide};
use crate::events::Happening;
use crate::pause::Pause;
use crate::standing::Standing;
use crate::target::{Repoint, Target, pod_path, role_patch};

/// First and longest pause after an attempt that reached nobody: an API server that is back is noticed within this.
const PAUSE: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));
/// Pause after a refusal that somebody has to mend.
const REFUSED: Duration = Duration::from_secs(2);
/// A settled object is looked at again after this: somebody may have emptied it or made it anew.
const LOOK_AGAIN: Duration = Duration::from_secs(10);
/// The loop takes the right away this soon after a lease has ended.
const TICK: Duration = Duration::from_millis(20);
/// The same trouble is told again after this.
const TELL_AGAIN: Duration = Duration::from_secs(60);

/// One object and what is known of it.
pub(super) struct Worker {
    common: Arc<Common>,
    index: usize,
    target: Target,
    path: String,
    standing: watch::Receiver<Standing>,
    /// As it was read or written last; taken by a write, for afterwards it is not known.
    known: Option<Value>,
    /// Name and uid of the pod that was named before us; its label is still to be changed.
    former: Option<(String, String)>,
    told: Option<(String, Instant)>,
}

// === impl Worker ===

impl Worker {
    pub(super) fn new(common: Arc<Common>, index: usize, target: Target, standing: watch::Receiver<Standing>) -> Self {
        let path = target.path(&common.options.pod.namespace);
        Self { common, index, target, path, standing, known: None, former: None, told: None }
    }

    /// Until the agent ends.
    pub(super) async fn run(mut self) {
        let mut pause = Pause::new(PAUSE.0, PAUSE.1);
        loop {
            let standing = *self.standing.borrow_and_update();
            let moved = moved(self.standing.clone(), standing.epoch());
            let wait = match standing {
                Standing::Other => {
                    self.known = None;
                    self.common.other(self.index);
                    None
                }
                Standing::Coming(_) => {
                    self.fetch_ahead().await;
                    pause.reset();
                    None
                }
                Standing::Primary { epoch, .. } => tokio::select! {
                    result = self.attempt(epoch) => Some(self.after(result, &mut pause)),
                    // Another epoch, or none: what was under way is of no use any more.
                    _ = moved => continue,
                },
            };
            let changed = changed(&mut self.standing, standing);
            let alive = match wait {
                Some(wait) => timeout(wait, changed).await.unwrap_or(true),
                None => changed.await,
            };
            if !alive {
                return;
            }
        }
    }

    /// Before the server is writable: the one write is then all that is left to do.
    async fn fetch_ahead(&mut self) {
        match self.common.access.get(&self.path).await {
            Ok(object) => self.known = Some(object),
            Err(error) => tracing::debug!(object = self.target.name(), %error, "Not fetched ahead"),
        }
    }

    /// One attempt; says when to look again.
    async fn attempt(&mut self, epoch: Epoch) -> Result<Duration, ApiError> {
        let common = Arc::clone(&self.common);
        let pod = &common.options.pod;
        if self.standing.borrow().right(common.now()) != Some(epoch) {
            return Ok(TICK);
        }
        let object = match self.known.take() {
            Some(object) => object,
            None => common.access.get(&self.path).await?,
        };
        let claim = Claim { epoch, holder: pod.name.clone() };
        match decide(&self.target.read(&object, pod), &claim) {
            Decision::Settled => {
                self.label().await?;
                common.names_us(self.index, epoch, false, *self.standing.borrow());
                Ok(LOOK_AGAIN)
            }
            Decision::Superseded { epoch: newer, holder } => {
                common.metrics.failed("newer_epoch");
                common.names_another(self.index);
                self.tell(&format!(
                    "it names {holder} in {newer}, this member is primary in {epoch}: another cluster wrote it, or this one \
                     was bootstrapped again; set the object back (docs/kubernetes/statefulsets.md, Break-glass)"
                ));
                Ok(LOOK_AGAIN)
            }
            Decision::Unusable(why) => {
                common.metrics.failed("unusable");
                common.names_another(self.index);
                self.tell(&why);
                Ok(LOOK_AGAIN)
            }
            Decision::Write => self.write(object, &claim).await,
        }
    }

    async fn write(&mut self, object: Value, claim: &Claim) -> Result<Duration, ApiError> {
        let common = Arc::clone(&self.common);
        let pod = &common.options.pod;
        if let Some(former) = Target::named(&object).filter(|(_, uid)| *uid != pod.uid) {
            self.former = Some(former);
        }
        let written = self.target.written(object, claim, pod);
        // As late as possible: the process may have been frozen since it decided to write.
        let now = common.now();
        let standing = *self.standing.borrow();
        let left = match standing {
            Standing::Primary { until, .. } if standing.right(now) == Some(claim.epoch) => until.left_for_holder(now),
            _ => return Ok(TICK),
        };
        common.access.put(&self.path, &written, left).await?;
        tracing::info!(object = self.target.words(), epoch = %claim.epoch, "The Service points to this pod");
        common.names_us(self.index, claim.epoch, true, standing);
        self.label().await?;
        Ok(LOOK_AGAIN)
    }

    /// `podLabel`: the labels follow the object, and only for the pods that it names and named.
    async fn label(&mut self) -> Result<(), ApiError> {
        let common = Arc::clone(&self.common);
        let pod = &common.options.pod;
        if common.options.repoint != Repoint::PodLabel || self.index != 0 {
            return Ok(());
        }
        if let Some((name, uid)) = &self.former {
            match common.access.patch(&pod_path(&pod.namespace, name), &role_patch(uid, "replica")).await {
                // That pod is gone, or another one has its name.
                Ok(_) | Err(ApiError::NotFound | ApiError::Conflict) => self.former = None,
                Err(error) => return Err(error),
            }
        }
        common.access.patch(&pod_path(&pod.namespace, &pod.name), &role_patch(&pod.uid, "primary")).await?;
        Ok(())
    }

    fn after(&mut self, result: Result<Duration, ApiError>, pause: &mut Pause) -> Duration {
        let error = match result {
            Ok(wait) => {
                pause.reset();
                return wait;
            }
            Err(error) => error,
        };
        self.common.metrics.failed(error.reason());
        if error == ApiError::Conflict {
            tracing::info!(object = self.target.words(), "Write conflict; reading again");
            return pause.take();
        }
        self.tell(&error.to_string());
        if error.lasts() && error != ApiError::NotFound { REFUSED } else { pause.take() }
    }

    /// Says it in the log and as an Event, once in a while.
    fn tell(&mut self, why: &str) {
        let again = self.told.as_ref().is_none_or(|(told, at)| told != why || at.elapsed() > TELL_AGAIN);
        if !again {
            return;
        }
        self.told = Some((why.to_owned(), Instant::now()));
        let words = self.target.words();
        tracing::warn!(object = words, why, "The primary Service does not point to this pod yet");
        self.common.recorder.record(Happening::warning("PublishFailed", "Publish", format!("{words}: {why}")));
    }
}

/// Waits until the standing is another one in kind or epoch; a renewal is none. False when the agent ends.
async fn changed(standing: &mut watch::Receiver<Standing>, seen: Standing) -> bool {
    loop {
        if standing.changed().await.is_err() {
            return false;
        }
        let now = *standing.borrow_and_update();
        if now.epoch() != seen.epoch() || std::mem::discriminant(&now) != std::mem::discriminant(&seen) {
            return true;
        }
    }
}

/// Waits until the standing is of another epoch, or the agent ends.
async fn moved(mut standing: watch::Receiver<Standing>, epoch: Option<Epoch>) {
    // An error says that the agent ends: that is a move, too.
    let _ended = standing.wait_for(|now| now.epoch() != epoch).await;
}
