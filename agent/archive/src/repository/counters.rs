//! Counts repository requests by billing class.

use std::sync::atomic::{AtomicU64, Ordering};

use regent_core::backup::Requests;

/// Names per listing page in most object stores.
const PAGE_SIZE: usize = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestKind {
    Put,
    Get,
    List,
    Delete,
}

/// One counter per request kind, in declaration order.
#[derive(Debug, Default)]
pub(super) struct Counters([AtomicU64; 4]);

impl Counters {
    pub(super) fn increment(&self, kind: RequestKind) {
        self.add(kind, 1);
    }

    /// Counts the extra page requests of a listing that returned this many names. The first page has already been counted.
    pub(super) fn add_pages(&self, names: usize) {
        self.add(RequestKind::List, (names / PAGE_SIZE) as u64);
    }

    pub(super) fn snapshot(&self) -> Requests {
        let [put, get, list, delete] = self.0.each_ref().map(|counter| counter.load(Ordering::Relaxed));
        Requests { put, get, list, delete }
    }

    fn add(&self, kind: RequestKind, count: u64) {
        let index = match kind {
            RequestKind::Put => 0,
            RequestKind::Get => 1,
            RequestKind::List => 2,
            RequestKind::Delete => 3,
        };
        self.0[index].fetch_add(count, Ordering::Relaxed);
    }
}
