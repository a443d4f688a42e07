//! Counts repository requests by billing class.

use std::sync::atomic::{AtomicU64, Ordering};

use regent_core::backup::Requests;

/// Names per listing page in most object stores.
const PAGE_SIZE: usize = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Put,
    Get,
    List,
    Delete,
}

/// One counter per request kind, in declaration order.
#[derive(Debug, Default)]
pub(super) struct Counters([AtomicU64; 4]);

impl Counters {
    pub(super) fn increment(&self, kind: Kind) {
        self.add(kind, 1);
    }

    /// Counts the requests for the pages of a listing after the first.
    pub(super) fn add_pages(&self, names: usize) {
        self.add(Kind::List, (names / PAGE_SIZE) as u64);
    }

    pub(super) fn snapshot(&self) -> Requests {
        let [put, get, list, delete] = self.0.each_ref().map(|counter| counter.load(Ordering::Relaxed));
        Requests { put, get, list, delete }
    }

    fn add(&self, kind: Kind, count: u64) {
        let index = match kind {
            Kind::Put => 0,
            Kind::Get => 1,
            Kind::List => 2,
            Kind::Delete => 3,
        };
        self.0[index].fetch_add(count, Ordering::Relaxed);
    }
}
