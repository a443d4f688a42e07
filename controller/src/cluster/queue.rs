//! The reconcile queue. It does no I/O and reads no clock: callers pass the current time.

pub use crate::compat::cluster_queue::*;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Namespace and name of a StatefulSet.
pub type Key = (String, String);

/// How much a reconcile covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Depth {
    /// Cleanup only: slices, role labels and members.
    Janitor,
    /// All objects, then the cleanup.
    Objects,
}

/// Changes come in bursts, so a reconcile starts this long after the first change.
pub const DEBOUNCE: Duration = Duration::from_millis(200);
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// Keys with their due times. A key is never reconciled concurrently.
#[derive(Debug, Default)]
pub struct Queue {
    due: BTreeMap<Key, (Instant, Depth)>,
    running: BTreeSet<Key>,
    failures: BTreeMap<Key, u32>,
}

impl Queue {
    /// Schedules `key`. If it is already queued, the earlier time and the greater depth win.
    pub fn add(&mut self, key: Key, at: Instant, depth: Depth) {
        let entry = self.due.entry(key).or_insert((at, depth));
        *entry = (entry.0.min(at), entry.1.max(depth));
    }

    /// Takes a key that is due at `now`. It counts as running until [`Queue::done`].
    pub fn next(&mut self, now: Instant) -> Option<(Key, Depth)> {
        let running = &self.running;
        let ready = self.due.iter().filter(|(key, (at, _))| *at <= now && !running.contains(*key));
        let key = ready.min_by_key(|(_, (at, _))| *at)?.0.clone();
        let (_, depth) = self.due.remove(&key)?;
        self.running.insert(key.clone());
        Some((key, depth))
    }

    #[must_use]
    pub fn next_due(&self) -> Option<Instant> {
        self.due.iter().filter(|(key, _)| !self.running.contains(*key)).map(|(_, (at, _))| *at).min()
    }

    /// Finishes a reconcile. `outcome` has the requeue delay. A failure is retried after 1 s, 2 s … 60 s.
    pub fn done(&mut self, key: &Key, depth: Depth, now: Instant, outcome: Result<Option<Duration>, ()>) {
        self.running.remove(key);
        match outcome {
            Ok(delay) => {
                self.failures.remove(key);
                if let Some(delay) = delay {
                    self.add(key.clone(), now + delay, Depth::Janitor);
                }
            }
            Err(()) => {
                let failures = self.failures.entry(key.clone()).or_insert(0);
                *failures = failures.saturating_add(1);
                let wait = (RETRY_MIN * 2_u32.saturating_pow((*failures - 1).min(10))).min(RETRY_MAX);
                self.add(key.clone(), now + wait, depth);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> Key {
        ("ns".to_owned(), name.to_owned())
    }

    #[test]
    fn requests_for_one_key_merge_into_the_earliest_time_and_widest_reconcile_scope() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        queue.add(key("a"), now + DEBOUNCE, Depth::Janitor);
        queue.add(key("a"), now + DEBOUNCE * 2, Depth::Objects);
        assert_eq!(queue.next(now), None);
        assert_eq!(queue.next_due(), Some(now + DEBOUNCE));
        assert_eq!(queue.next(now + DEBOUNCE), Some((key("a"), Depth::Objects)));
        assert_eq!(queue.next(now + DEBOUNCE * 9), None);
    }

    #[test]
    fn request_for_a_key_being_reconciled_waits_without_blocking_other_keys() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        queue.add(key("a"), now, Depth::Objects);
        assert!(queue.next(now).is_some());
        queue.add(key("a"), now, Depth::Janitor);
        queue.add(key("b"), now, Depth::Janitor);
        assert_eq!(queue.next(now), Some((key("b"), Depth::Janitor)));
        assert_eq!(queue.next(now), None);
        queue.done(&key("a"), Depth::Objects, now, Ok(None));
        assert_eq!(queue.next(now), Some((key("a"), Depth::Janitor)));
    }

    #[test]
    fn failures_back_off_exponentially_and_a_success_resets_the_backoff() {
        let (mut queue, mut now) = (Queue::default(), Instant::now());
        queue.add(key("a"), now, Depth::Objects);
        let mut waits = Vec::new();
        for _ in 0..8 {
            assert_eq!(queue.next(now), Some((key("a"), Depth::Objects)));
            queue.done(&key("a"), Depth::Objects, now, Err(()));
            let due = queue.next_due().unwrap();
            waits.push((due - now).as_secs());
            now = due;
        }
        assert_eq!(waits, [1, 2, 4, 8, 16, 32, 60, 60]);
        assert!(queue.next(now).is_some());
        queue.done(&key("a"), Depth::Objects, now, Ok(Some(DEBOUNCE)));
        queue.next(now + DEBOUNCE).unwrap();
        queue.done(&key("a"), Depth::Janitor, now, Err(()));
        assert_eq!(queue.next_due(), Some(now + Duration::from_secs(1)));
    }
}
