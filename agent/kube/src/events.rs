//! Records cluster Events for `kubectl describe pod` and `kubectl get events`.
//!
//! The queue holds [`QUEUE`] Events, identical messages become one Event with a count, at most [`BURST`] are created at once, and
//! none is retried for longer than [`KEEP`].

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::access::{Access, ApiError};
use crate::metrics::KubeMetrics;
use crate::pause::Pause;
use crate::target::Pod;

/// What waits while the API server is away.
const QUEUE: usize = 64;
/// The same words within this are one Event.
const SERIES: Duration = Duration::from_secs(360);
/// A series is told of at most this often.
const SERIES_EVERY: Duration = Duration::from_secs(10);
/// Series that are remembered.
const SERIES_MAX: usize = 32;
/// New Events at once; one more each [`REFILL`].
const BURST: u32 = 20;
const REFILL: Duration = Duration::from_secs(5);
/// An Event that could not be sent for so long is of no use.
const KEEP: Duration = Duration::from_secs(600);
/// The API server takes no longer notes, bytes.
const NOTE_MAX: usize = 1000;

/// Something that people want to know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Happening {
    warning: bool,
    reason: &'static str,
    action: &'static str,
    note: String,
    at: Timestamp,
}

/// Takes happenings; never waits.
#[derive(Clone)]
pub struct Recorder {
    queue: mpsc::Sender<(Happening, Instant)>,
    metrics: KubeMetrics,
}

/// The task that sends them.
struct Sender {
    access: Arc<Access>,
    pod: Pod,
    metrics: KubeMetrics,
    series: Vec<Series>,
    tokens: u32,
    refilled: Instant,
    number: u64,
}

/// An Event that exists.
struct Series {
    reason: &'static str,
    note: String,
    name: String,
    count: u32,
    last: Instant,
    told: Instant,
}

/// Makes an Event at once, for a process that ends with what it tells.
///
/// # Errors
/// The API server did not take it.
pub async fn tell(access: &Access, pod: &Pod, happening: &Happening) -> Result<(), ApiError> {
    let name = format!("{}.{:x}", pod.name, happening.at.as_microsecond());
    access.post(&events_of(pod), &happening.event(pod, &name)).await.map(drop)
}

fn events_of(pod: &Pod) -> String {
    format!("/apis/events.k8s.io/v1/namespaces/{}/events", pod.namespace)
}

// === impl Happening ===

impl Happening {
    /// As it should be. `reason` is one word in CamelCase, `action` what was done, `note` a sentence.
    #[must_use]
    pub fn normal(reason: &'static str, action: &'static str, note: String) -> Self {
        Self { warning: false, reason, action, note: cut(note), at: Timestamp::now() }
    }

    /// Somebody should look.
    #[must_use]
    pub fn warning(reason: &'static str, action: &'static str, note: String) -> Self {
        Self { warning: true, ..Self::normal(reason, action, note) }
    }

    /// One word that says what it is.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        self.reason
    }

    fn event(&self, pod: &Pod, name: &str) -> Value {
        json!({
            "apiVersion": "events.k8s.io/v1", "kind": "Event",
            "metadata": { "name": name, "namespace": pod.namespace },
            "eventTime": micros(self.at),
            "reportingController": "regent.dev/agent", "reportingInstance": pod.name,
            "type": if self.warning { "Warning" } else { "Normal" },
            "reason": self.reason, "action": self.action, "note": self.note,
            "regarding": { "apiVersion": "v1", "kind": "Pod", "namespace": pod.namespace, "name": pod.name, "uid": pod.uid },
        })
    }
}

// === impl Recorder ===

impl Recorder {
    /// Starts the task; it ends when the last recorder is dropped.
    #[must_use]
    pub fn start(access: Arc<Access>, pod: Pod, metrics: KubeMetrics) -> Self {
        let (queue, mut waiting) = mpsc::channel(QUEUE);
        let mut sender = Sender {
            access,
            pod,
            metrics: metrics.clone(),
            series: Vec::new(),
            tokens: BURST,
            refilled: Instant::now(),
            number: 0,
        };
        tokio::spawn(async move {
            while let Some((happening, since)) = waiting.recv().await {
                sender.take(&happening, since).await;
            }
        });
        Self { queue, metrics }
    }

    /// Queues it; without room it is counted and dropped.
    pub fn record(&self, happening: Happening) {
        if self.queue.try_send((happening, Instant::now())).is_err() {
            self.metrics.event_dropped();
        }
    }
}

// === impl Sender ===

impl Sender {
    async fn take(&mut self, happening: &Happening, since: Instant) {
        let now = Instant::now();
        self.series.retain(|series| now.duration_since(series.last) < SERIES);
        let known = self.series.iter_mut().find(|series| series.reason == happening.reason && series.note == happening.note);
        if let Some(series) = known {
            series.count += 1;
            series.last = now;
            if now.duration_since(series.told) < SERIES_EVERY {
                return;
            }
            series.told = now;
            let patch = json!({ "series": { "count": series.count, "lastObservedTime": micros(happening.at) } });
            let name = series.name.clone();
            let path = format!("{}/{name}", self.path());
            self.send(&path, &patch, true, since).await;
            return;
        }
        if !self.may_send(now) {
            self.metrics.event_dropped();
            return;
        }
        let name = self.name(happening);
        let event = happening.event(&self.pod, &name);
        if self.send(&self.path(), &event, false, since).await {
            if self.series.len() >= SERIES_MAX {
                self.series.remove(0);
            }
            let note = happening.note.clone();
            self.series.push(Series { reason: happening.reason, note, name, count: 1, last: now, told: now });
        }
    }

    /// Until it is taken, refused for good, or too old. One that was made although its answer got lost counts as taken.
    async fn send(&self, path: &str, body: &Value, patch: bool, since: Instant) -> bool {
        let mut pause = Pause::new(Duration::from_secs(1), Duration::from_secs(30));
        loop {
            let result = if patch { self.access.patch(path, body).await } else { self.access.post(path, body).await };
            match result {
                Ok(_) | Err(ApiError::Conflict) => {
                    self.metrics.event(true);
                    return true;
                }
                Err(error) if error.lasts() || since.elapsed() > KEEP => {
                    self.metrics.event(false);
                    tracing::info!(%error, reason = %body["reason"], "An Event was not recorded");
                    return false;
                }
                Err(error) => tracing::debug!(%error, "Event delayed"),
            }
            sleep(pause.take()).await;
        }
    }

    fn path(&self) -> String {
        events_of(&self.pod)
    }

    fn may_send(&mut self, now: Instant) -> bool {
        while self.tokens < BURST && now.duration_since(self.refilled) >= REFILL {
            self.refilled += REFILL;
            self.tokens += 1;
        }
        if self.tokens == BURST {
            self.refilled = now;
        }
        let any = self.tokens > 0;
        self.tokens = self.tokens.saturating_sub(1);
        any
    }

    /// Unique: the time in µs, and a number against two in one.
    fn name(&mut self, happening: &Happening) -> String {
        self.number += 1;
        format!("{}.{:x}.{:x}", self.pod.name, happening.at.as_microsecond(), self.number)
    }
}

/// Micro time, as the API wants it.
fn micros(at: Timestamp) -> String {
    at.strftime("%Y-%m-%dT%H:%M:%S%.6fZ").to_string()
}

fn cut(mut note: String) -> String {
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
    fn a_long_note_is_cut_between_characters() {
        let cut = cut("ä".repeat(600));
        assert!(cut.len() <= 1024 && cut.ends_with("ä…"), "{}", cut.len());
    }

    #[test]
    fn times_have_six_digits_of_a_second() {
        let at = Timestamp::from_microsecond(1_700_000_000_000_120).unwrap();
        assert_eq!(micros(at), "2023-11-14T22:13:20.000120Z");
    }
}
