//! Shares the result of a slow catalog query among the sessions of one switchover or switchover dry run. Each account has its own
//! entry, so that no session relies on a result that another account has read.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use tokio::sync::OnceCell;

use crate::shared::lock;

/// The ID of the switchover or dry run, the account and the database.
type Key = (u64, String, Vec<u8>);

#[derive(Default)]
pub(crate) struct CatalogCache<T>(Mutex<HashMap<Key, Arc<OnceCell<T>>>>);

impl<T> CatalogCache<T> {
    pub(crate) fn entry(&self, round: u64, user: &str, database: &[u8]) -> Arc<OnceCell<T>> {
        let mut entries = lock(&self.0);
        entries.retain(|key, _| key.0 == round);
        Arc::clone(entries.entry((round, user.to_owned(), database.to_vec())).or_default())
    }
}
