//! Merges periodic observations that the cluster accepts writes into continuous spans of uptime.

use std::time::Duration;

use regent_core::Epoch;
use serde::{Deserialize, Serialize};

/// A span is closed and recorded after this long, so that it gets copied to the backup repository with the journal.
const SPAN_MAX_MS: u64 = 3_600_000;

/// A time during which the cluster accepted writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    pub from_ms: u64,
    pub to_ms: u64,
    /// The primary's epoch.
    pub epoch: Epoch,
    /// Whether the primary's own agent observed it. Other members rely on the Raft leader, and miss short stalls.
    pub direct: bool,
    /// Whether it began when a commit stall ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub after_stall: bool,
}

/// What a member knows after one turn of its event loop.
#[derive(Clone, Copy, Debug)]
pub struct Observation {
    pub now_ms: u64,
    /// When the cluster was last known to accept writes.
    pub writable_ms: u64,
    pub epoch: Epoch,
    /// See [`Span::direct`].
    pub direct: bool,
    /// The total duration of this member's write stalls. A change ends the span.
    pub stalled: Duration,
    /// The span ends if the cluster is not seen to accept writes for longer than this.
    pub tolerance_ms: u64,
}

/// Builds writable spans from observations, and holds the current one.
#[derive(Debug, Default)]
pub struct Uptime {
    open_span: Option<Span>,
    /// The current epoch, and when it was first seen. Earlier moments belong to the former primary.
    epoch: Option<(Epoch, u64)>,
    stalled: Duration,
    is_overdue: bool,
}

impl Uptime {
    /// Whether the cluster has not been seen to accept writes for longer than [`Observation::tolerance_ms`]. A new epoch ends the
    /// span, but does not set this.
    #[must_use]
    pub fn is_overdue(&self) -> bool {
        self.is_overdue
    }

    /// The span that has not been recorded yet.
    #[must_use]
    pub fn open(&self) -> Option<Span> {
        self.open_span
    }

    /// Extends, ends or starts the current span. Returns the span that has ended, if any.
    pub fn observe(&mut self, observation: Observation) -> Option<Span> {
        let Observation { now_ms, writable_ms, epoch, direct, stalled, tolerance_ms } = observation;
        let since_ms = self.epoch.filter(|(known, _)| *known == epoch).map_or(now_ms, |(_, since_ms)| since_ms.min(now_ms));
        self.epoch = Some((epoch, since_ms));
        self.is_overdue = now_ms.saturating_sub(writable_ms) > tolerance_ms;
        if writable_ms < since_ms || self.is_overdue {
            return self.open_span.take();
        }
        let has_stalled = std::mem::replace(&mut self.stalled, stalled) != stalled;
        let continues = |open: &&mut Span| {
            (open.epoch, open.direct) == (epoch, direct) && !has_stalled && writable_ms.abs_diff(open.to_ms) <= tolerance_ms
        };
        if let Some(open) = self.open_span.as_mut().filter(continues) {
            open.to_ms = open.to_ms.max(writable_ms);
            if open.to_ms - open.from_ms < SPAN_MAX_MS {
                return None;
            }
        }
        self.open_span.replace(Span { from_ms: writable_ms, to_ms: writable_ms, epoch, direct, after_stall: has_stalled })
    }
}
