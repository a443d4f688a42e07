//! Caches API server replies briefly, because the console polls each member three times a second.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::OnceCell;

use crate::rest::problem::Problem;

/// When the cache is full, replies for new keys are not cached.
const ENTRIES_MAX: usize = 1024;

type Slot<T> = Arc<OnceCell<Result<T, Problem>>>;

pub(super) struct Cache<T> {
    ttl: Duration,
    entries: Mutex<HashMap<String, (Instant, Slot<T>)>>,
}

impl<T: Clone> Cache<T> {
    pub(super) fn new(ttl: Duration) -> Self {
        Self { ttl, entries: Mutex::default() }
    }

    /// Concurrent requests for one key share one `load`. Client errors (4xx) are cached, but server errors (5xx) are not.
    pub(super) async fn get(&self, key: String, load: impl Future<Output = Result<T, Problem>>) -> Result<T, Problem> {
        let load = async move {
            match load.await {
                Err(problem) if problem.status().is_server_error() => Err(problem),
                result => Ok(result),
            }
        };
        self.slot(key).get_or_try_init(|| load).await?.clone()
    }

    fn slot(&self, key: String) -> Slot<T> {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        entries.retain(|_, (created, _)| created.elapsed() < self.ttl);
        if entries.len() == ENTRIES_MAX && !entries.contains_key(&key) {
            return Slot::default();
        }
        Arc::clone(&entries.entry(key).or_insert_with(|| (Instant::now(), Slot::default())).1)
    }
}
