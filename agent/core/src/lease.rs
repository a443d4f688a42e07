//! The lease: two ledgers, one on each side (docs/development/failover-protocol.md).
//!
//! ```text
//!   holder:  sent ─────────────────────── sent + lease          obeys the earlier clock
//!   grantor:        answered ─────────────────── answered + lease + 1 %   trusts the later clock
//! ```
//!
//! The holder counts from the instant it *sent* the request, the grantor from the instant it *answered*: whatever the network
//! does in between, the holder's right ends before the grantor believes that it has.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::ids::{Epoch, Nonce};
use crate::time::{Clocks, Deadline, with_margin};

/// Requests without an answer that a holder remembers; older ones can grant nothing any more.
const OUTSTANDING_MAX: usize = 16;

/// The primary's side.
#[derive(Clone, Debug, Default)]
pub struct Holder {
    next: u64,
    sent: BTreeMap<u64, Clocks>,
    held: Option<(Epoch, Deadline)>,
    /// The length of the last grant.
    length: Option<Duration>,
}

/// The leader's side; new with every term, so that a leader that regains office trusts nothing of its past.
#[derive(Clone, Debug)]
pub struct Grantor {
    elected_at: Clocks,
    last: Option<Grant>,
}

/// The last grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Grant {
    epoch: Epoch,
    nonce: Nonce,
    until: Deadline,
}

// === impl Holder ===

impl Holder {
    /// Notes a request that is sent now, and returns its number.
    pub fn request(&mut self, now: Clocks) -> u64 {
        self.next += 1;
        self.sent.insert(self.next, now);
        while self.sent.len() > OUTSTANDING_MAX {
            self.sent.pop_first();
        }
        self.next
    }

    /// Takes a grant for `request`; `None` when it matches no outstanding request. Returns the holder's new deadline, which
    /// never moves back within an epoch. Forgets older requests: their late answers are void.
    pub fn granted(&mut self, request: u64, epoch: Epoch, lease: Duration) -> Option<Deadline> {
        let sent = self.sent.remove(&request)?;
        self.sent = self.sent.split_off(&request);
        let new = sent.deadline(lease);
        let deadline = match self.held {
            Some((held, old)) if held == epoch => old.later(new),
            Some((held, _)) if held > epoch => return None,
            _ => new,
        };
        (self.held, self.length) = (Some((epoch, deadline)), Some(lease));
        Some(deadline)
    }

    /// Scales a `part` of the `configured` lease down to the last grant. After the lease is raised, the new budgets would use up
    /// the old grant at once.
    pub(crate) fn scaled(&self, part: Duration, configured: Duration) -> Duration {
        self.length.filter(|length| *length < configured).map_or(part, |length| part.mul_f64(length.div_duration_f64(configured)))
    }

    /// The deadline of the lease for `epoch`, over or not.
    #[must_use]
    pub fn deadline(&self, epoch: Epoch) -> Option<Deadline> {
        self.held.filter(|(held, _)| *held == epoch).map(|(_, deadline)| deadline)
    }

    /// What is left of the lease for `epoch`.
    #[must_use]
    pub fn left(&self, epoch: Epoch, now: Clocks) -> Duration {
        self.deadline(epoch).map_or(Duration::ZERO, |deadline| deadline.left_for_holder(now))
    }

    /// Takes over what the supervisor was armed with by the agent's predecessor.
    pub fn adopt(&mut self, epoch: Epoch, deadline: Deadline) {
        self.held = Some((epoch, deadline));
    }

    /// The next request number will be above this: a new incarnation must not reuse numbers.
    pub fn start_above(&mut self, number: u64) {
        self.next = self.next.max(number);
    }

    /// Gives the lease up. Outstanding requests can grant nothing any more.
    pub fn clear(&mut self) {
        self.sent.clear();
        (self.held, self.length) = (None, None);
    }
}

// === impl Grantor ===

impl Grantor {
    /// A leader whose votes were counted at `elected_at` or before.
    #[must_use]
    pub fn new(elected_at: Clocks) -> Self {
        Self { elected_at, last: None }
    }

    /// Whether a grant under `nonce` may be given: the last one was under the same supervisor, or is over.
    #[must_use]
    pub fn may_grant(&self, epoch: Epoch, nonce: Nonce, now: Clocks) -> bool {
        self.last.is_none_or(|last| {
            (last.epoch == epoch && last.nonce == nonce) || last.until.over_for_grantor(now) || last.epoch < epoch
        })
    }

    /// Remembers a grant that is answered now.
    pub fn remember(&mut self, epoch: Epoch, nonce: Nonce, lease: Duration, now: Clocks) {
        invariant!(self.may_grant(epoch, nonce, now), "grant of {epoch} to a second supervisor");
        let until = now.deadline(with_margin(lease));
        let until = match self.last {
            Some(last) if last.epoch == epoch => last.until.later(until),
            _ => until,
        };
        self.last = Some(Grant { epoch, nonce, until });
    }

    /// Whether every grant of `epoch` that anybody ever gave is over: our own, and those of earlier leaders, which were
    /// confirmed by a majority before we could be elected.
    #[must_use]
    pub fn all_over(&self, epoch: Epoch, longest_lease: Duration, now: Clocks) -> bool {
        let inherited = self.elected_at.deadline(with_margin(longest_lease)).over_for_grantor(now);
        inherited && self.last.is_none_or(|last| last.epoch != epoch || last.until.over_for_grantor(now))
    }

    /// How long until [`Grantor::all_over`], as far as known now.
    #[must_use]
    pub fn wait_left(&self, epoch: Epoch, longest_lease: Duration, now: Clocks) -> Duration {
        let left = |deadline: Deadline| deadline.0.boot.saturating_sub(now.boot).max(deadline.0.raw.saturating_sub(now.raw));
        let inherited = left(self.elected_at.deadline(with_margin(longest_lease)));
        let own = self.last.filter(|last| last.epoch == epoch).map_or(Duration::ZERO, |last| left(last.until));
        inherited.max(own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_millis(3000);

    fn at(ms: u64) -> Clocks {
        Clocks::default().plus(Duration::from_millis(100_000 + ms))
    }

    #[test]
    fn the_holder_counts_from_the_instant_it_sent() {
        let mut holder = Holder::default();
        let request = holder.request(at(0));
        let deadline = holder.granted(request, Epoch(1), LEASE).expect("a match");
        assert!(!deadline.over_for_holder(at(2999)) && deadline.over_for_holder(at(3000)));
    }

    #[test]
    fn a_late_answer_to_an_older_request_is_dropped() {
        let mut holder = Holder::default();
        let (first, second) = (holder.request(at(0)), holder.request(at(500)));
        assert!(holder.granted(second, Epoch(1), LEASE).is_some());
        assert_eq!(holder.granted(first, Epoch(1), LEASE), None);
    }

    #[test]
    fn a_lease_that_was_given_up_cannot_come_back_by_a_late_grant() {
        let mut holder = Holder::default();
        let request = holder.request(at(0));
        holder.clear();
        assert_eq!(holder.granted(request, Epoch(1), LEASE), None);
        assert_eq!(holder.left(Epoch(1), at(1)), Duration::ZERO);
    }

    #[test]
    fn the_holder_obeys_the_earlier_clock_and_the_grantor_the_later() {
        let deadline = at(0).deadline(LEASE);
        let suspended = Clocks { boot: at(4000).boot, raw: at(1000).raw };
        assert!(deadline.over_for_holder(suspended));
        assert!(!deadline.over_for_grantor(suspended));
    }

    #[test]
    fn a_new_leader_waits_for_the_grants_of_its_predecessors() {
        let grantor = Grantor::new(at(0));
        assert!(!grantor.all_over(Epoch(1), LEASE, at(3029)));
        assert!(grantor.all_over(Epoch(1), LEASE, at(3030)));
    }

    #[test]
    fn the_grantor_waits_longer_than_the_holder_writes_whatever_the_network_does() {
        let mut grantor = Grantor::new(at(0));
        let mut holder = Holder::default();
        let request = holder.request(at(9000));
        grantor.remember(Epoch(1), Nonce(7), LEASE, at(9800));
        let deadline = holder.granted(request, Epoch(1), LEASE).expect("a match");
        assert!(deadline.over_for_holder(at(12_000)));
        assert!(!grantor.all_over(Epoch(1), LEASE, at(12_829)));
        assert!(grantor.all_over(Epoch(1), LEASE, at(12_830)));
    }

    #[test]
    fn another_supervisor_waits_out_the_old_grant() {
        let mut grantor = Grantor::new(at(0));
        grantor.remember(Epoch(1), Nonce(7), LEASE, at(100));
        assert!(!grantor.may_grant(Epoch(1), Nonce(8), at(3000)));
        assert!(grantor.may_grant(Epoch(1), Nonce(8), at(3130)));
    }
}
