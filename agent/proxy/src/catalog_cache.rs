//! Shares a slow catalog query among the sessions of one switchover drain or dry run (survey). Each account has its own entry, so
//! it never trusts another account's result.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use tokio::sync::OnceCell;

use crate::shared::lock;

/// The ID of the drain or survey, the account and the database.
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
