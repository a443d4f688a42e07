//! Shares the result of a slow catalog query among the sessions of one switchover or switchover dry run. Each account has its own
//! entry, so that no session relies on a result that another account has read.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::sync::OnceCell;

use crate::shared::lock;

/// The ID of the switchover or dry run, the account and the database.
type Key = (u64, String, Vec<u8>);
type Entry<T> = (Instant, Arc<OnceCell<T>>);

/// The drains of several servers can overlap.
const OTHER_ROUNDS_KEPT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct CatalogCache<T>(Mutex<HashMap<Key, Entry<T>>>);

impl<T> CatalogCache<T> {
    pub(crate) fn entry(&self, round: u64, user: &str, database: &[u8]) -> Arc<OnceCell<T>> {
        let mut entries = lock(&self.0);
        entries.retain(|key, (created, _)| key.0 == round || created.elapsed() < OTHER_ROUNDS_KEPT);
        Arc::clone(
            &entries.entry((round, user.to_owned(), database.to_vec())).or_insert_with(|| (Instant::now(), Arc::default())).1,
        )
    }
}
