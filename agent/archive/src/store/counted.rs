//! Counts repository requests by billing class.

use std::sync::atomic::{AtomicU64, Ordering};

use regent_core::backup::Requests;

/// Names in one answer of most stores.
const PAGE: usize = 1000;

/// What a request does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Put,
    Get,
    List,
    Delete,
}

/// Counters of all kinds, in their order.
#[derive(Debug, Default)]
pub(super) struct Counted([AtomicU64; 4]);

// === impl Counted ===

impl Counted {
    pub(super) fn one(&self, kind: Kind) {
        self.add(kind, 1);
    }

    /// A list that was asked for once has gone on behind its first page.
    pub(super) fn pages(&self, names: usize) {
        self.add(Kind::List, (names / PAGE) as u64);
    }

    pub(super) fn all(&self) -> Requests {
        let [put, get, list, delete] = self.0.each_ref().map(|counter| counter.load(Ordering::Relaxed));
        Requests { put, get, list, delete }
    }

    fn add(&self, kind: Kind, many: u64) {
        let place = match kind {
            Kind::Put => 0,
            Kind::Get => 1,
            Kind::List => 2,
            Kind::Delete => 3,
        };
        self.0[place].fetch_add(many, Ordering::Relaxed);
    }
}
