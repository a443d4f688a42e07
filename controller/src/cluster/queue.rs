//! The reconcile queue. Pure: the time is a parameter.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Namespace and name of a StatefulSet.
pub type Key = (String, String);

/// How much is looked at.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Depth {
    /// Slice, labels, members.
    Janitor,
    /// All objects, and then the janitor's part.
    Objects,
}

/// Changes come in bursts: how long the first of one waits for the others.
pub const GATHER: Duration = Duration::from_millis(200);
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// Keys with the time when each is due. A key is never looked at twice at once.
#[derive(Debug, Default)]
pub struct Queue {
    due: BTreeMap<Key, (Instant, Depth)>,
    running: BTreeSet<Key>,
    failures: BTreeMap<Key, u32>,
}

// === impl Queue ===

impl Queue {
    /// Look at `key` at `at`, or sooner if that was said before, and as deep as anybody said.
    pub fn add(&mut self, key: Key, at: Instant, depth: Depth) {
        let entry = self.due.entry(key).or_insert((at, depth));
        *entry = (entry.0.min(at), entry.1.max(depth));
    }

    /// What is due at `now`; it is under way until [`Queue::done`].
    pub fn next(&mut self, now: Instant) -> Option<(Key, Depth)> {
        let running = &self.running;
        let ready = self.due.iter().filter(|(key, (at, _))| *at <= now && !running.contains(*key));
        let key = ready.min_by_key(|(_, (at, _))| *at)?.0.clone();
        let (_, depth) = self.due.remove(&key)?;
        self.running.insert(key.clone());
        Some((key, depth))
    }

    /// When something is due next.
    #[must_use]
    pub fn wake(&self) -> Option<Instant> {
        self.due.iter().filter(|(key, _)| !self.running.contains(*key)).map(|(_, (at, _))| *at).min()
    }

    /// A look ended; `again` is when the next is wanted. A failed one is repeated after 1 s, 2 s … 60 s.
    pub fn done(&mut self, key: &Key, depth: Depth, now: Instant, outcome: Result<Option<Duration>, ()>) {
        self.running.remove(key);
        match outcome {
            Ok(again) => {
                self.failures.remove(key);
                if let Some(again) = again {
                    self.add(key.clone(), now + again, Depth::Janitor);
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
    fn wishes_for_one_key_become_one_look_the_soonest_and_deepest() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        queue.add(key("a"), now + GATHER, Depth::Janitor);
        queue.add(key("a"), now + GATHER * 2, Depth::Objects);
        assert_eq!(queue.next(now), None);
        assert_eq!(queue.wake(), Some(now + GATHER));
        assert_eq!(queue.next(now + GATHER), Some((key("a"), Depth::Objects)));
        assert_eq!(queue.next(now + GATHER * 9), None);
    }

    #[test]
    fn a_key_under_way_waits_and_others_do_not() {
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
    fn failures_are_repeated_ever_more_slowly_and_forgotten_after_a_success() {
        let (mut queue, mut now) = (Queue::default(), Instant::now());
        queue.add(key("a"), now, Depth::Objects);
        let mut waits = Vec::new();
        for _ in 0..8 {
            assert_eq!(queue.next(now), Some((key("a"), Depth::Objects)));
            queue.done(&key("a"), Depth::Objects, now, Err(()));
            let wake = queue.wake().unwrap();
            waits.push((wake - now).as_secs());
            now = wake;
        }
        assert_eq!(waits, [1, 2, 4, 8, 16, 32, 60, 60]);
        assert!(queue.next(now).is_some());
        queue.done(&key("a"), Depth::Objects, now, Ok(Some(GATHER)));
        queue.next(now + GATHER).unwrap();
        queue.done(&key("a"), Depth::Janitor, now, Err(()));
        assert_eq!(queue.wake(), Some(now + Duration::from_secs(1)));
    }
}
