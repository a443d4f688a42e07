//! Records Kubernetes Events in the background. Callers never wait for them.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use k8s_openapi::api::core::v1::ObjectReference;
use kube::Client;
use kube::runtime::events::{Event, EventType, Recorder, Reporter};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::client::CALL_TIMEOUT;
use crate::names::FIELD_MANAGER;
use crate::rate_limit::RateLimiter;

/// Events beyond this are dropped. The controller's log still has them.
const QUEUE_CAPACITY: usize = 256;
/// The API server's limit for an Event's note, in bytes.
const MAX_NOTE_BYTES: usize = 1024;

/// The content of a Kubernetes Event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// Whether the type is `Warning` rather than `Normal`.
    pub warning: bool,
    pub reason: String,
    /// What was being done, one word.
    pub action: String,
    pub text: String,
}

/// A handle to the queue of Events.
#[derive(Clone, Debug)]
pub struct Events {
    sender: mpsc::Sender<(ObjectReference, Note)>,
    limiter: Arc<Mutex<RateLimiter>>,
}

impl Note {
    /// A problem that an operator must act on.
    #[must_use]
    pub fn warning(reason: &str, action: &str, text: impl Into<String>) -> Self {
        Self { warning: true, reason: reason.to_owned(), action: action.to_owned(), text: text.into() }
    }

    #[must_use]
    pub fn normal(reason: &str, action: &str, text: impl Into<String>) -> Self {
        Self { warning: false, ..Self::warning(reason, action, text) }
    }
}

impl Events {
    /// Spawns the task that publishes Events as the pod `instance`. It ends when all handles are dropped.
    #[must_use]
    pub fn start(client: Client, instance: Option<String>) -> Self {
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let recorder = Recorder::new(client, Reporter { controller: FIELD_MANAGER.to_owned(), instance });
        tokio::spawn(send(recorder, receiver));
        Self { sender, limiter: Arc::default() }
    }

    /// Rate-limits Events that an unauthenticated caller can trigger: each is recorded once in ten minutes.
    #[must_use]
    pub fn should_record(&self, regarding: &ObjectReference, note: &Note) -> bool {
        let key = format!("{:?}/{:?} {}", regarding.namespace, regarding.uid, note.reason);
        self.limiter.lock().unwrap_or_else(PoisonError::into_inner).allows(key, Instant::now())
    }

    /// Queues the Event, or drops it if the queue is full.
    pub fn record(&self, regarding: ObjectReference, note: Note) {
        if self.sender.try_send((regarding, note)).is_err() {
            tracing::warn!("Event dropped: the queue is full");
        }
    }
}

async fn send(recorder: Recorder, mut receiver: mpsc::Receiver<(ObjectReference, Note)>) {
    while let Some((regarding, note)) = receiver.recv().await {
        let kind = if note.warning { EventType::Warning } else { EventType::Normal };
        let text = truncate(&note.text);
        let event = Event { type_: kind, reason: note.reason, note: Some(text), action: note.action, secondary: None };
        match timeout(CALL_TIMEOUT, recorder.publish(&event, &regarding)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, reason = event.reason, "cannot record an Event"),
            Err(_) => tracing::warn!(reason = event.reason, "timed out recording an Event"),
        }
    }
}

fn truncate(text: &str) -> String {
    let end = (0..=MAX_NOTE_BYTES.min(text.len())).rev().find(|end| text.is_char_boundary(*end)).unwrap_or(0);
    text[..end].to_owned()
}
