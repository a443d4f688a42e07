//! Shares a slow catalog query among the sessions of one drain or survey. Accounts do not rely on each other's sessions.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use tokio::sync::OnceCell;

use crate::shared::lock;

/// The occasion, the account and the database.
type Key = (u64, String, Vec<u8>);

#[derive(Default)]
pub(crate) struct CatalogCache<T>(Mutex<HashMap<Key, Arc<OnceCell<T>>>>);

impl<T> CatalogCache<T> {
    pub(crate) fn entry(&self, occasion: u64, user: &str, database: &[u8]) -> Arc<OnceCell<T>> {
        let mut entries = lock(&self.0);
        entries.retain(|key, _| key.0 == occasion);
        Arc::clone(entries.entry((occasion, user.to_owned(), database.to_vec())).or_default())
    }
}
