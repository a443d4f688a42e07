//! Records cluster Events for `kubectl describe pod` and `kubectl get events`.
//!
//! The queue holds [`QUEUE_LEN`] Events, identical messages become one Event with a count, at most [`BURST`] are created at once, and
//! none is retried for longer than [`RETRY_TIMEOUT`].

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::backoff::Backoff;
use crate::client::{ApiError, KubeClient};
pub use crate::compat::events::*;
use crate::metrics::KubeMetrics;
use crate::target::Pod;

/// Events that can wait while the API server is unreachable.
const QUEUE_LEN: usize = 64;
/// Identical messages within this time form one Event series.
const SERIES_WINDOW: Duration = Duration::from_secs(360);
/// The minimum time between updates of a series.
const SERIES_INTERVAL: Duration = Duration::from_secs(10);
/// The number of series that are tracked.
const SERIES_MAX: usize = 32;
/// The token bucket size for new Events. It gains one token per [`REFILL_INTERVAL`].
const BURST: u32 = 20;
const REFILL_INTERVAL: Duration = Duration::from_secs(5);
/// An Event that could not be sent within this time is dropped.
const RETRY_TIMEOUT: Duration = Duration::from_secs(600);
/// In bytes. The API server rejects longer notes.
const NOTE_MAX: usize = 1000;

/// A Kubernetes Event about this member's pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodEvent {
    warning: bool,
    reason: &'static str,
    action: &'static str,
    note: String,
    event_time: Timestamp,
}

/// Queues Events without blocking.
#[derive(Clone)]
pub struct Recorder {
    queue: mpsc::Sender<(PodEvent, Instant)>,
    metrics: KubeMetrics,
}

/// The task that sends queued Events.
struct Sender {
    client: Arc<KubeClient>,
    pod: Pod,
    metrics: KubeMetrics,
    series: Vec<Series>,
    tokens: u32,
    last_refill: Instant,
    sequence: u64,
}

/// A created Event and its repetitions.
struct Series {
    reason: &'static str,
    note: String,
    name: String,
    count: u32,
    last_seen: Instant,
    last_sent: Instant,
}

/// Creates an Event without queueing it, for a process that is about to exit.
pub async fn send_event(client: &KubeClient, pod: &Pod, event: &PodEvent) -> Result<(), ApiError> {
    let name = format!("{}.{:x}", pod.name, event.event_time.as_microsecond());
    client.post(&events_path(pod), &event.to_object(pod, &name)).await.map(drop)
}

fn events_path(pod: &Pod) -> String {
    format!("/apis/events.k8s.io/v1/namespaces/{}/events", pod.namespace)
}

impl PodEvent {
    /// An Event of type `Normal`. `reason` is one CamelCase word, `action` is what was done, and `note` is a sentence.
    #[must_use]
    pub fn normal(reason: &'static str, action: &'static str, note: String) -> Self {
        Self { warning: false, reason, action, note: truncate(note), event_time: Timestamp::now() }
    }

    /// An Event of type `Warning`, which needs an operator's attention.
    #[must_use]
    pub fn warning(reason: &'static str, action: &'static str, note: String) -> Self {
        Self { warning: true, ..Self::normal(reason, action, note) }
    }

    #[must_use]
    pub fn reason(&self) -> &'static str {
        self.reason
    }

    fn to_object(&self, pod: &Pod, name: &str) -> Value {
        json!({
            "apiVersion": "events.k8s.io/v1", "kind": "Event",
            "metadata": { "name": name, "namespace": pod.namespace },
            "eventTime": micro_time(self.event_time),
            "reportingController": "regent.dev/agent", "reportingInstance": pod.name,
            "type": if self.warning { "Warning" } else { "Normal" },
            "reason": self.reason, "action": self.action, "note": self.note,
            "regarding": { "apiVersion": "v1", "kind": "Pod", "namespace": pod.namespace, "name": pod.name, "uid": pod.uid },
        })
    }
}

impl Recorder {
    /// Starts the task; it ends when the last recorder is dropped.
    #[must_use]
    pub fn start(client: Arc<KubeClient>, pod: Pod, metrics: KubeMetrics) -> Self {
        let (queue, mut receiver) = mpsc::channel(QUEUE_LEN);
        let mut sender = Sender {
            client,
            pod,
            metrics: metrics.clone(),
            series: Vec::new(),
            tokens: BURST,
            last_refill: Instant::now(),
            sequence: 0,
        };
        tokio::spawn(async move {
            while let Some((event, queued_at)) = receiver.recv().await {
                sender.process(&event, queued_at).await;
            }
        });
        Self { queue, metrics }
    }

    /// Queues the Event. If the queue is full, it is counted and dropped.
    pub fn record(&self, event: PodEvent) {
        if self.queue.try_send((event, Instant::now())).is_err() {
            self.metrics.count_dropped();
        }
    }
}

impl Sender {
    async fn process(&mut self, event: &PodEvent, queued_at: Instant) {
        let now = Instant::now();
        self.series.retain(|series| now.duration_since(series.last_seen) < SERIES_WINDOW);
        let known = self.series.iter_mut().find(|series| series.reason == event.reason && series.note == event.note);
        if let Some(series) = known {
            series.count += 1;
            series.last_seen = now;
            if now.duration_since(series.last_sent) < SERIES_INTERVAL {
                return;
            }
            series.last_sent = now;
            let patch = json!({ "series": { "count": series.count, "lastObservedTime": micro_time(event.event_time) } });
            let name = series.name.clone();
            let path = format!("{}/{name}", self.path());
            self.send(&path, &patch, true, queued_at).await;
            return;
        }
        if !self.take_token(now) {
            self.metrics.count_dropped();
            return;
        }
        let name = self.unique_name(event);
        let object = event.to_object(&self.pod, &name);
        if self.send(&self.path(), &object, false, queued_at).await {
            if self.series.len() >= SERIES_MAX {
                self.series.remove(0);
            }
            let note = event.note.clone();
            self.series.push(Series { reason: event.reason, note, name, count: 1, last_seen: now, last_sent: now });
        }
    }

    /// Retries until the Event is accepted, permanently refused or too old. A conflict counts as accepted, because an earlier
    /// attempt succeeded and its reply was lost.
    async fn send(&self, path: &str, body: &Value, patch: bool, queued_at: Instant) -> bool {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
        loop {
            let result = if patch { self.client.patch(path, body).await } else { self.client.post(path, body).await };
            match result {
                Ok(_) | Err(ApiError::Conflict) => {
                    self.metrics.count_event(true);
                    return true;
                }
                Err(error) if error.is_permanent() || queued_at.elapsed() > RETRY_TIMEOUT => {
                    self.metrics.count_event(false);
                    tracing::info!(%error, reason = %body["reason"], "An Event was not recorded");
                    return false;
                }
                Err(error) => tracing::debug!(%error, "Event delayed"),
            }
            sleep(backoff.next_delay()).await;
        }
    }

    fn path(&self) -> String {
        events_path(&self.pod)
    }

    fn take_token(&mut self, now: Instant) -> bool {
        while self.tokens < BURST && now.duration_since(self.last_refill) >= REFILL_INTERVAL {
            self.last_refill += REFILL_INTERVAL;
            self.tokens += 1;
        }
        if self.tokens == BURST {
            self.last_refill = now;
        }
        let has_token = self.tokens > 0;
        self.tokens = self.tokens.saturating_sub(1);
        has_token
    }

    /// The sequence number separates Events of the same microsecond.
    fn unique_name(&mut self, event: &PodEvent) -> String {
        self.sequence += 1;
        format!("{}.{:x}.{:x}", self.pod.name, event.event_time.as_microsecond(), self.sequence)
    }
}

/// Formats a Kubernetes `MicroTime`.
fn micro_time(at: Timestamp) -> String {
    at.strftime("%Y-%m-%dT%H:%M:%S%.6fZ").to_string()
}

fn truncate(mut note: String) -> String {
    if note.len() > NOTE_MAX {
        let end = (0..=NOTE_MAX).rev().find(|at| note.is_char_boundary(*at)).unwrap_or(0);
        note.truncate(end);
        note.push('…');
    }
    note
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_note_is_truncated_at_a_character_boundary() {
        let note = truncate("ä".repeat(600));
        assert!(note.len() <= 1024 && note.ends_with("ä…"), "{}", note.len());
    }

    #[test]
    fn times_have_microsecond_precision() {
        let at = Timestamp::from_microsecond(1_700_000_000_000_120).unwrap();
        assert_eq!(micro_time(at), "2023-11-14T22:13:20.000120Z");
    }
}
