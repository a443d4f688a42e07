//! The single-writer oracle. Two servers must never acknowledge writes at once, and a former primary must not acknowledge after
//! its successor has.
//!
//! A write was acknowledged at an unknown time between `sent` and `ended`. The promotions give the order in which members were
//! allowed to write:
//!
//! ```text
//!   promotions        |--- m1 (e1) ---|--- m2 (e2) ---|--- m1 (e3) --->      promotion times are unknown
//!   acks of m1           [--] [---]  [-----]               [--]
//!   acks of m2                     [--]   [--]  [---]
//! ```
//!
//! The acks are valid if *some* choice of promotion times puts each inside a tenure (a time as primary) of its server. The oracle
//! places each promotion as late as the replies permit, which is optimal: an ack read at `ended` forces its server's tenure to
//! begin by then, and a later start covers more of the former server's acks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use crate::record::{Attempt, Outcome};

/// The promoted member of each epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Promotions(BTreeMap<u64, u64>);

/// An acknowledgement that violates the single-writer invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    pub reason: &'static str,
    /// The offending acknowledgement.
    pub ack: Attempt,
    /// The other server's acknowledgement that `ack` conflicts with, if any.
    pub conflicting_ack: Option<Attempt>,
}

/// Checks acknowledgements against the promotions.
#[derive(Debug)]
pub struct Oracle {
    primary_order: Vec<u64>,
    current_index: Option<usize>,
    tenures: Vec<Tenure>,
    newest_ack: Option<Attempt>,
    /// The first ack on the highest PostgreSQL timeline.
    newest_timeline_ack: Option<Attempt>,
    conflicts: Vec<Conflict>,
    conflict_count: u64,
}

/// An uninterrupted time in which one server could acknowledge.
#[derive(Clone, Copy, Debug)]
struct Tenure {
    member: u64,
    from_ns: u64,
    /// `u64::MAX` while it lasts.
    to_ns: u64,
}

/// How many attempts are sorted at once.
const SORT_WINDOW: usize = 1 << 16;

/// How many conflicts are kept as examples.
const MAX_EXAMPLES: usize = 10;

impl Promotions {
    /// Records a promotion that *may* have made a server writable.
    ///
    /// Returns `false` if the epoch already has a different member.
    pub fn add(&mut self, epoch: u64, member: u64) -> bool {
        *self.0.entry(epoch).or_insert(member) == member
    }

    #[must_use]
    pub fn newest_epoch(&self) -> u64 {
        self.0.last_key_value().map_or(0, |(epoch, _)| *epoch)
    }

    #[must_use]
    pub fn member(&self, epoch: u64) -> Option<u64> {
        self.0.get(&epoch).copied()
    }

    /// The promotions from `epoch` on. They suffice to check the acknowledgements since that epoch became writable.
    #[must_use]
    pub fn since(&self, epoch: u64) -> Self {
        Self(self.0.range(epoch..).map(|(epoch, member)| (*epoch, *member)).collect())
    }

    /// The primaries in epoch order. Consecutive epochs of the same member count once.
    fn primary_order(&self) -> Vec<u64> {
        let mut order: Vec<u64> = self.0.values().copied().collect();
        order.dedup();
        order
    }
}

impl Oracle {
    #[must_use]
    pub fn new(promotions: &Promotions) -> Self {
        Self {
            primary_order: promotions.primary_order(),
            current_index: None,
            tenures: Vec::new(),
            newest_ack: None,
            newest_timeline_ack: None,
            conflicts: Vec::new(),
            conflict_count: 0,
        }
    }

    /// Checks all attempts. They are recorded slightly out of reply order, so they are sorted in a sliding window of
    /// [`SORT_WINDOW`] attempts, which bounds the memory.
    #[must_use]
    pub fn check(promotions: &Promotions, attempts: impl IntoIterator<Item = Attempt>) -> Self {
        let mut oracle = Self::new(promotions);
        let mut window: BinaryHeap<Reverse<(u64, Attempt)>> = BinaryHeap::new();
        let acks = attempts.into_iter().filter(|attempt| attempt.outcome == Outcome::Acked);
        for ack in acks {
            window.push(Reverse((ack.ended_ns, ack)));
            if window.len() > SORT_WINDOW
                && let Some(Reverse((_, ack))) = window.pop()
            {
                oracle.check_ack(ack);
            }
        }
        while let Some(Reverse((_, ack))) = window.pop() {
            oracle.check_ack(ack);
        }
        oracle
    }

    /// Checks one acknowledgement. Call it in the order of `ended_ns`.
    pub fn check_ack(&mut self, ack: Attempt) {
        let Some(server) = ack.server else {
            self.add_conflict("acknowledged by a server that did not name itself", ack, None);
            return;
        };
        self.check_timeline(ack, server.timeline);
        if !self.is_in_tenure(&ack, server.member) && !self.start_next_tenure(&ack, server.member) {
            let reason = if self.primary_order.contains(&server.member) {
                "acknowledged outside every tenure of its server: two servers wrote"
            } else {
                "acknowledged by a member that was never promoted"
            };
            self.add_conflict(reason, ack, self.newest_ack);
        } else {
            self.newest_ack = Some(ack);
        }
    }

    /// Number of acknowledgements that violate the single-writer invariant.
    #[must_use]
    pub fn double_writers(&self) -> u64 {
        self.conflict_count
    }

    /// The first few violations.
    #[must_use]
    pub fn conflicts(&self) -> &[Conflict] {
        &self.conflicts
    }

    /// Checks the server's timeline, which each promotion increases: once a newer timeline has acknowledged a write, no write
    /// sent later may be acknowledged on an older one. `timeline` is 0 if the engine has none.
    fn check_timeline(&mut self, ack: Attempt, timeline: u64) {
        if timeline == 0 {
            return;
        }
        match self.newest_timeline_ack {
            Some(newer) if newer.server.is_some_and(|server| server.timeline > timeline) => {
                if ack.sent_ns > newer.ended_ns {
                    self.add_conflict("acknowledged by an older server after a newer one had answered", ack, Some(newer));
                }
            }
            Some(same) if same.server.is_some_and(|server| server.timeline == timeline && Some(server) != ack.server) => {
                self.add_conflict("two servers acknowledged under one token", ack, Some(same));
            }
            // Keep only the first ack on the newest timeline, because the earliest reply gives the strictest check.
            Some(same) if same.server.is_some_and(|server| server.timeline == timeline) => {}
            _ => self.newest_timeline_ack = Some(ack),
        }
    }

    fn is_in_tenure(&self, ack: &Attempt, member: u64) -> bool {
        self.tenures.iter().any(|tenure| tenure.member == member && tenure.from_ns <= ack.ended_ns && tenure.to_ns >= ack.sent_ns)
    }

    /// Starts the next tenure of `member` when `ack` was received. Members that were promoted in between get a tenure of zero
    /// length at that time. Returns `false` if `member` has no further promotion.
    fn start_next_tenure(&mut self, ack: &Attempt, member: u64) -> bool {
        let from = self.current_index.map_or(0, |current| current + 1);
        let Some(next) = (from..self.primary_order.len()).find(|index| self.primary_order[*index] == member) else {
            return false;
        };
        let is_first = self.tenures.is_empty();
        if let Some(last) = self.tenures.last_mut() {
            last.to_ns = ack.ended_ns;
        }
        for index in from..next {
            self.tenures.push(Tenure { member: self.primary_order[index], from_ns: ack.ended_ns, to_ns: ack.ended_ns });
        }
        // Nothing was acknowledged before the first tenure, so it may have started at any time.
        let from_ns = if is_first { 0 } else { ack.ended_ns };
        self.tenures.push(Tenure { member, from_ns, to_ns: u64::MAX });
        self.current_index = Some(next);
        true
    }

    fn add_conflict(&mut self, reason: &'static str, ack: Attempt, conflicting_ack: Option<Attempt>) {
        self.conflict_count += 1;
        if self.conflicts.len() < MAX_EXAMPLES {
            self.conflicts.push(Conflict { reason, ack, conflicting_ack });
        }
    }
}

#[cfg(test)]
mod tests;
