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

/// Most Events that wait; more are dropped, and the log has them all.
const WAITING: usize = 256;
/// Longest note that the API takes, bytes.
const NOTE_MAX: usize = 1024;

/// One Event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// Warning, or just news.
    pub warning: bool,
    /// One word.
    pub reason: String,
    /// What was being done, one word.
    pub action: String,
    /// For people.
    pub text: String,
}

/// Takes Events.
#[derive(Clone, Debug)]
pub struct Events {
    sender: mpsc::Sender<(ObjectReference, Note)>,
    restraint: Arc<Mutex<RateLimiter>>,
}

// === impl Note ===

impl Note {
    /// Something is wrong, and somebody must act.
    #[must_use]
    pub fn warning(reason: &str, action: &str, text: impl Into<String>) -> Self {
        Self { warning: true, reason: reason.to_owned(), action: action.to_owned(), text: text.into() }
    }

    /// News.
    #[must_use]
    pub fn news(reason: &str, action: &str, text: impl Into<String>) -> Self {
        Self { warning: false, ..Self::warning(reason, action, text) }
    }
}

// === impl Events ===

impl Events {
    /// Sends through `client`, as the pod `instance`. Ends when all senders are gone.
    #[must_use]
    pub fn start(client: Client, instance: Option<String>) -> Self {
        let (sender, receiver) = mpsc::channel(WAITING);
        let recorder = Recorder::new(client, Reporter { controller: FIELD_MANAGER.to_owned(), instance });
        tokio::spawn(send(recorder, receiver));
        Self { sender, restraint: Arc::default() }
    }

    /// Whether something that a stranger may have caused is told: the same once in ten minutes.
    #[must_use]
    pub fn is_news(&self, regarding: &ObjectReference, note: &Note) -> bool {
        let what = format!("{:?}/{:?} {}", regarding.namespace, regarding.uid, note.reason);
        self.restraint.lock().unwrap_or_else(PoisonError::into_inner).allows(what, Instant::now())
    }

    /// Tells it, unless too many wait.
    pub fn tell(&self, regarding: ObjectReference, note: Note) {
        if self.sender.try_send((regarding, note)).is_err() {
            tracing::warn!("Event dropped: the queue is full");
        }
    }
}

async fn send(recorder: Recorder, mut receiver: mpsc::Receiver<(ObjectReference, Note)>) {
    while let Some((regarding, note)) = receiver.recv().await {
        let kind = if note.warning { EventType::Warning } else { EventType::Normal };
        let text = cut(&note.text);
        let event = Event { type_: kind, reason: note.reason, note: Some(text), action: note.action, secondary: None };
        match timeout(CALL_TIMEOUT, recorder.publish(&event, &regarding)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, reason = event.reason, "cannot record an Event"),
            Err(_) => tracing::warn!(reason = event.reason, "timed out recording an Event"),
        }
    }
}

fn cut(text: &str) -> String {
    let end = (0..=NOTE_MAX.min(text.len())).rev().find(|end| text.is_char_boundary(*end)).unwrap_or(0);
    text[..end].to_owned()
}
