//! Tracks the lease on the primary (holder) and on the Raft leader (grantor): docs/development/failover-protocol.md.
//!
//! ```text
//!   holder:  sent ─────────────────────── sent + lease          expired once either clock passes it
//!   grantor:        answered ─────────────────── answered + lease + 1 %   expired once both clocks pass it
//! ```
//!
//! The holder counts from *sending* the request, and the grantor from *answering* it. So the lease expires on the holder first,
//! whatever the network delay. Each side reads two local clocks: see [`crate::time`].

use std::collections::BTreeMap;
use std::time::Duration;

use crate::ids::{Epoch, Nonce};
use crate::time::{Clocks, Deadline, with_margin};

/// How many unanswered requests a holder tracks. Grants for older ones are ignored. It covers the default lease.
const MAX_PENDING_REQUESTS: usize = 64;

/// The lease as tracked by the primary.
#[derive(Clone, Debug, Default)]
pub struct Holder {
    last_request: u64,
    pending_requests: BTreeMap<u64, Clocks>,
    current_lease: Option<(Epoch, Deadline)>,
    last_grant_duration: Option<Duration>,
}

/// The lease as tracked by the Raft leader. It is recreated for each term, so that a re-elected leader relies on no stale state.
#[derive(Clone, Debug)]
pub struct Grantor {
    elected_at: Clocks,
    last_grant: Option<Grant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Grant {
    epoch: Epoch,
    nonce: Nonce,
    expires_at: Deadline,
}

impl Holder {
    /// Records a request that is sent now, and returns its number.
    pub fn request(&mut self, now: Clocks) -> u64 {
        self.last_request += 1;
        self.pending_requests.insert(self.last_request, now);
        while self.pending_requests.len() > MAX_PENDING_REQUESTS {
            self.pending_requests.pop_first();
        }
        self.last_request
    }

    /// Accepts a grant and returns the new deadline, which never moves back within an epoch. `None` if `request` is not
    /// outstanding. Late grants for older requests become void.
    pub fn granted(&mut self, request: u64, epoch: Epoch, lease: Duration) -> Option<Deadline> {
        let sent = self.pending_requests.remove(&request)?;
        self.pending_requests = self.pending_requests.split_off(&request);
        let new = sent.deadline(lease);
        let deadline = match self.current_lease {
            Some((leased, old)) if leased == epoch => old.later(new),
            Some((leased, _)) if leased > epoch => return None,
            _ => new,
        };
        (self.current_lease, self.last_grant_duration) = (Some((epoch, deadline)), Some(lease));
        Some(deadline)
    }

    /// Shrinks the time budget `part` in proportion if the last grant was shorter than the `configured` lease. Otherwise, after
    /// the lease setting is raised, the larger budgets would use up the old grant at once.
    pub(crate) fn scale_to_grant(&self, part: Duration, configured: Duration) -> Duration {
        self.last_grant_duration
            .filter(|length| *length < configured)
            .map_or(part, |length| part.mul_f64(length.div_duration_f64(configured)))
    }

    /// The deadline of the lease for `epoch`, even if it has passed.
    #[must_use]
    pub fn deadline(&self, epoch: Epoch) -> Option<Deadline> {
        self.current_lease.filter(|(leased, _)| *leased == epoch).map(|(_, deadline)| deadline)
    }

    /// The remaining time of the lease for `epoch`.
    #[must_use]
    pub fn left(&self, epoch: Epoch, now: Clocks) -> Duration {
        self.deadline(epoch).map_or(Duration::ZERO, |deadline| deadline.left_for_holder(now))
    }

    /// Adopts the deadline that the previous agent process gave to the supervisor.
    pub fn adopt(&mut self, epoch: Epoch, deadline: Deadline) {
        self.current_lease = Some((epoch, deadline));
    }

    pub(crate) fn last_request(&self) -> u64 {
        self.last_request
    }

    /// Makes all later request numbers greater than `number`. A restarted agent must not reuse its earlier request numbers.
    pub fn start_above(&mut self, number: u64) {
        self.last_request = self.last_request.max(number);
    }

    /// Gives up the lease and voids all outstanding requests.
    pub fn clear(&mut self) {
        self.pending_requests.clear();
        (self.current_lease, self.last_grant_duration) = (None, None);
    }
}

impl Grantor {
    /// `elected_at` must not be earlier than the moment when the leader's votes were counted.
    #[must_use]
    pub fn new(elected_at: Clocks) -> Self {
        Self { elected_at, last_grant: None }
    }

    /// Whether the supervisor `nonce` may get a lease. It may if the previous grant went to the same supervisor, has expired, or
    /// was for an older epoch.
    #[must_use]
    pub fn may_grant(&self, epoch: Epoch, nonce: Nonce, now: Clocks) -> bool {
        self.last_grant.is_none_or(|last| {
            (last.epoch == epoch && last.nonce == nonce) || last.expires_at.over_for_grantor(now) || last.epoch < epoch
        })
    }

    /// Records a grant that is sent now.
    pub fn remember(&mut self, epoch: Epoch, nonce: Nonce, lease: Duration, now: Clocks) {
        invariant!(self.may_grant(epoch, nonce, now), "grant of {epoch} to a second supervisor");
        let until = now.deadline(with_margin(lease));
        let until = match self.last_grant {
            Some(last) if last.epoch == epoch => last.expires_at.later(until),
            _ => until,
        };
        self.last_grant = Some(Grant { epoch, nonce, expires_at: until });
    }

    /// Whether every lease of `epoch` has expired. Leases from earlier leaders were confirmed before this leader's election, so
    /// they are timed from the election.
    #[must_use]
    pub fn all_expired(&self, epoch: Epoch, longest_lease: Duration, now: Clocks) -> bool {
        let inherited = self.elected_at.deadline(with_margin(longest_lease)).over_for_grantor(now);
        inherited && self.last_grant.is_none_or(|last| last.epoch != epoch || last.expires_at.over_for_grantor(now))
    }

    /// How long until [`Grantor::all_expired`], as far as known now.
    #[must_use]
    pub fn wait_left(&self, epoch: Epoch, longest_lease: Duration, now: Clocks) -> Duration {
        let left = |deadline: Deadline| deadline.0.boot.saturating_sub(now.boot).max(deadline.0.raw.saturating_sub(now.raw));
        let inherited = left(self.elected_at.deadline(with_margin(longest_lease)));
        let own = self.last_grant.filter(|last| last.epoch == epoch).map_or(Duration::ZERO, |last| left(last.expires_at));
        inherited.max(own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_millis(3000);

    fn clocks_at(ms: u64) -> Clocks {
        Clocks::default().plus(Duration::from_millis(100_000 + ms))
    }

    #[test]
    fn holder_measures_the_lease_from_the_time_it_sent_the_request() {
        let mut holder = Holder::default();
        let request = holder.request(clocks_at(0));
        let deadline = holder.granted(request, Epoch(1), LEASE).expect("a pending request");
        assert!(!deadline.over_for_holder(clocks_at(2999)) && deadline.over_for_holder(clocks_at(3000)));
    }

    #[test]
    fn late_grant_for_an_older_lease_request_is_ignored() {
        let mut holder = Holder::default();
        let (first, second) = (holder.request(clocks_at(0)), holder.request(clocks_at(500)));
        assert!(holder.granted(second, Epoch(1), LEASE).is_some());
        assert_eq!(holder.granted(first, Epoch(1), LEASE), None);
    }

    #[test]
    fn late_grant_does_not_revive_a_cleared_lease() {
        let mut holder = Holder::default();
        let request = holder.request(clocks_at(0));
        holder.clear();
        assert_eq!(holder.granted(request, Epoch(1), LEASE), None);
        assert_eq!(holder.left(Epoch(1), clocks_at(1)), Duration::ZERO);
    }

    #[test]
    fn lease_expires_by_the_faster_clock_on_holder_and_the_slower_on_grantor() {
        let deadline = clocks_at(0).deadline(LEASE);
        let suspended = Clocks { boot: clocks_at(4000).boot, raw: clocks_at(1000).raw };
        assert!(deadline.over_for_holder(suspended));
        assert!(!deadline.over_for_grantor(suspended));
    }

    #[test]
    fn new_leader_waits_for_leases_of_earlier_leaders_to_expire() {
        let grantor = Grantor::new(clocks_at(0));
        assert!(!grantor.all_expired(Epoch(1), LEASE, clocks_at(3029)));
        assert!(grantor.all_expired(Epoch(1), LEASE, clocks_at(3030)));
    }

    #[test]
    fn lease_expires_on_holder_before_grantor_despite_network_delay() {
        let mut grantor = Grantor::new(clocks_at(0));
        let mut holder = Holder::default();
        let request = holder.request(clocks_at(9000));
        grantor.remember(Epoch(1), Nonce(7), LEASE, clocks_at(9800));
        let deadline = holder.granted(request, Epoch(1), LEASE).expect("a pending request");
        assert!(deadline.over_for_holder(clocks_at(12_000)));
        assert!(!grantor.all_expired(Epoch(1), LEASE, clocks_at(12_829)));
        assert!(grantor.all_expired(Epoch(1), LEASE, clocks_at(12_830)));
    }

    #[test]
    fn lease_is_granted_to_another_supervisor_only_after_the_old_lease_expires() {
        let mut grantor = Grantor::new(clocks_at(0));
        grantor.remember(Epoch(1), Nonce(7), LEASE, clocks_at(100));
        assert!(!grantor.may_grant(Epoch(1), Nonce(8), clocks_at(3000)));
        assert!(grantor.may_grant(Epoch(1), Nonce(8), clocks_at(3130)));
    }
}
