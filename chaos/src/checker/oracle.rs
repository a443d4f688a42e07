//! The single-writer oracle. Two servers must never acknowledge at once, nor one for an older epoch after another has for a newer
//! one.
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
//! The record is valid if *some* choice of promotion times puts every acknowledgement inside a tenure of its server. The oracle
//! places each promotion as late as the replies permit, which is optimal: an ack read at `ended` forces its server's tenure to
//! begin by then, and a later start covers more of the former server's acks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use crate::record::{Attempt, Outcome};

/// The promoted member of each epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Promotions(BTreeMap<u64, u64>);

/// Two acknowledgements that cannot both be right.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    pub reason: &'static str,
    /// The offending acknowledgement.
    pub ack: Attempt,
    /// The last acknowledgement of the successor.
    pub rival: Option<Attempt>,
}

/// Checks acknowledgements against the promotions.
#[derive(Debug)]
pub struct Oracle {
    order: Vec<u64>,
    current: Option<usize>,
    tenures: Vec<Tenure>,
    newest_ack: Option<Attempt>,
    newest_token_ack: Option<Attempt>,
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

    /// Members by epoch, restarts in place folded into one tenure.
    fn order(&self) -> Vec<u64> {
        let mut order: Vec<u64> = self.0.values().copied().collect();
        order.dedup();
        order
    }
}

impl Oracle {
    #[must_use]
    pub fn new(promotions: &Promotions) -> Self {
        Self {
            order: promotions.order(),
            current: None,
            tenures: Vec::new(),
            newest_ack: None,
            newest_token_ack: None,
            conflicts: Vec::new(),
            conflict_count: 0,
        }
    }

    /// Checks attempts in recorded order. Scheduling can make that differ slightly from reply order, so they are sorted in a
    /// window of [`SORT_WINDOW`] attempts, which also bounds the memory.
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
        self.check_token(ack, server.token);
        if !self.is_in_tenure(&ack, server.member) && !self.advance(&ack, server.member) {
            let reason = if self.order.contains(&server.member) {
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

    /// Uses the servers' own promotion counters: no older server may acknowledge a write sent after a newer one has replied.
    fn check_token(&mut self, ack: Attempt, token: u64) {
        if token == 0 {
            return;
        }
        match self.newest_token_ack {
            Some(newer) if newer.server.is_some_and(|server| server.token > token) => {
                if ack.sent_ns > newer.ended_ns {
                    self.add_conflict("acknowledged by an older server after a newer one had answered", ack, Some(newer));
                }
            }
            // Only the first reply with the newest token is kept, because it bounds all later ones.
            Some(same) if same.server.is_some_and(|server| server.token == token && Some(server) != ack.server) => {
                self.add_conflict("two servers acknowledged under one token", ack, Some(same));
            }
            Some(same) if same.server.is_some_and(|server| server.token == token) => {}
            _ => self.newest_token_ack = Some(ack),
        }
    }

    fn is_in_tenure(&self, ack: &Attempt, member: u64) -> bool {
        self.tenures.iter().any(|tenure| tenure.member == member && tenure.from_ns <= ack.ended_ns && tenure.to_ns >= ack.sent_ns)
    }

    /// Starts the next tenure of `member` at the time of the reply. Skipped tenures start and end at that time.
    fn advance(&mut self, ack: &Attempt, member: u64) -> bool {
        let from = self.current.map_or(0, |current| current + 1);
        let Some(next) = (from..self.order.len()).find(|index| self.order[*index] == member) else {
            return false;
        };
        let is_first = self.tenures.is_empty();
        if let Some(last) = self.tenures.last_mut() {
            last.to_ns = ack.ended_ns;
        }
        for index in from..next {
            self.tenures.push(Tenure { member: self.order[index], from_ns: ack.ended_ns, to_ns: ack.ended_ns });
        }
        // Nothing was acknowledged before the first tenure, so it may have started at any time.
        let from_ns = if is_first { 0 } else { ack.ended_ns };
        self.tenures.push(Tenure { member, from_ns, to_ns: u64::MAX });
        self.current = Some(next);
        true
    }

    fn add_conflict(&mut self, reason: &'static str, ack: Attempt, rival: Option<Attempt>) {
        self.conflict_count += 1;
        if self.conflicts.len() < MAX_EXAMPLES {
            self.conflicts.push(Conflict { reason, ack, rival });
        }
    }
}

#[cfg(test)]
mod tests;
