//! Points the router at the primary of the newest known epoch, from the replicated state or the primary's announcement.

use std::collections::BTreeMap;
use std::time::Duration;

use regent_core::message::{Announce, Role};
use regent_core::settings::SUSPENSION_LIMIT;
use regent_core::state::{ClusterState, Phase};
use regent_core::{Clocks, Epoch, MemberId};
use regent_router::{Route, Token};

use super::Runtime;

/// A primary that said that it stops writing has done so within this, or goes on: more than a demotion may take. Its word that it
/// goes on may be lost.
const STOPS: Duration = Duration::from_secs(10);
/// Clients leave a new primary to its first replica for no longer: that one may never come, and readers do not need it.
const AWAITS_REPLICA: Duration = Duration::from_millis(500);

/// A former primary needs a moment after its drain period to admit clients.
const READMISSION: Duration = Duration::from_secs(1);

/// What is known of the primary.
#[derive(Debug, Default)]
pub(crate) struct Routing {
    generation: u64,
    epoch: Epoch,
    primary: Option<(MemberId, String)>,
    /// By its own word in this epoch, and when it said so.
    said: Option<(Clocks, bool)>,
    /// And with that word, that it waits for its first replica.
    awaits_replica: bool,
    /// And whether a planned demotion is why it takes no writes.
    demoting: bool,
    /// By the agreed state.
    serving: bool,
    /// When a majority confirmed a leader last.
    confirmed: Clocks,
    /// When each recent primary was last the target. Readers avoid it during its drain period.
    recent_primaries: BTreeMap<MemberId, Clocks>,
    last: Option<Route>,
}

// === impl Routing ===

impl Routing {
    /// Nothing is known yet: clients wait for one lease before they are refused.
    pub(crate) fn new(now: Clocks) -> Self {
        Self { confirmed: now, ..Self::default() }
    }

    /// The primary's own word: the fastest.
    pub(crate) fn announced(&mut self, now: Clocks, announce: &Announce) {
        if (announce.generation, announce.epoch) < (self.generation, self.epoch) {
            return;
        }
        self.begin(announce.generation, announce.epoch);
        self.primary = Some((announce.primary, announce.database_address.clone()));
        self.said = Some((now, announce.writable));
        self.awaits_replica = announce.awaits_replica;
        self.demoting = announce.demoting;
    }

    /// The agreed state: slower, never lost.
    pub(crate) fn state(&mut self, state: &ClusterState, outside: &str) {
        let (Some(primary), Some(created)) = (&state.primary, &state.created) else { return };
        if (created.generation, primary.epoch) < (self.generation, self.epoch) {
            return;
        }
        self.begin(created.generation, primary.epoch);
        let address = state.members.get(&primary.member).map(|info| info.database_address.clone()).unwrap_or_default();
        // Clients may come before the cluster takes over: their writes go where they went before.
        let address = if primary.member.is_outside() { outside.to_owned() } else { address };
        self.serving = primary.phase == Phase::Serving && !address.is_empty();
        self.primary = Some((primary.member, address));
        if matches!(primary.phase, Phase::Vacated { .. }) {
            self.said = None;
        }
    }

    fn begin(&mut self, generation: u64, epoch: Epoch) {
        if (generation, epoch) > (self.generation, self.epoch) {
            (self.generation, self.epoch, self.said, self.serving) = (generation, epoch, None, false);
        }
    }

    /// Notes the present primary, and forgets those whose `drain` period is over.
    fn note_primary(&mut self, now: Clocks, drain: Duration) {
        self.recent_primaries.retain(|_, at| now.at_least_since(*at) < drain + READMISSION);
        self.recent_primaries.extend(self.primary.as_ref().map(|(member, _)| (*member, now)));
    }

    /// Whether the primary takes writes, as far as this agent knows.
    fn writable(&self, now: Clocks) -> bool {
        match self.said {
            Some((at, false)) if now.at_least_since(at) < STOPS => false,
            Some((_, true)) => true,
            _ => self.serving,
        }
    }

    /// See [`Route::demoting`].
    fn demoting(&self, now: Clocks) -> bool {
        self.demoting && self.said.is_some_and(|(at, _)| now.at_least_since(at) < STOPS)
    }

    /// See [`Route::awaits_replica`].
    fn awaits_replica(&self, now: Clocks) -> bool {
        self.awaits_replica && self.said.is_some_and(|(at, _)| now.at_most_since(at) < AWAITS_REPLICA)
    }

    /// Whether the router was told so last: time alone may end that.
    pub(crate) fn holds_crowd(&self) -> bool {
        self.last.as_ref().is_some_and(|route| route.awaits_replica)
    }

    /// A majority confirmed the leader `age_ms` ago.
    pub(crate) fn quorum(&mut self, now: Clocks, age_ms: u64) {
        let age = Duration::from_millis(age_ms);
        let at = Clocks { boot: now.boot.saturating_sub(age), raw: now.raw.saturating_sub(age) };
        if at.raw > self.confirmed.raw {
            self.confirmed = at;
        }
    }

    /// Whether no majority has been heard of for a whole lease: what this agent knows may be history.
    pub(crate) fn is_cut_off(&self, now: Clocks, lease: Duration) -> bool {
        now.at_most_since(self.confirmed) > lease
    }
}

// === impl Runtime ===

impl Runtime {
    /// Tells the router and the proxies what has changed.
    pub(crate) fn route(&mut self, now: Clocks) {
        self.routing.note_primary(now, Duration::from_millis(self.config.drain_ms));
        let state = self.member.state();
        let routing = &self.routing;
        let own = routing.primary.as_ref().is_some_and(|(member, _)| *member == self.shared.me);
        let replicas = state
            .databases()
            .filter(|(id, _)| !routing.recent_primaries.contains_key(id))
            .filter(|(id, _)| self.is_readable(now, *id))
            .map(|(_, info)| info.database_address.clone())
            .collect();
        let timeout = state.settings.quorum_timeout();
        let refuse = routing.is_cut_off(now, timeout);
        let is_expected_back =
            if own { self.member.is_serving() } else { refuse && !routing.is_cut_off(now, timeout + SUSPENSION_LIMIT) };
        let may_resume = is_expected_back && routing.writable(now);
        let route = Route {
            token: Token { generation: routing.generation, epoch: routing.epoch },
            primary: routing.primary.clone(),
            // Our own server: what we know ourselves beats everything.
            writable: routing.writable(now) && (!own || self.member.may_write(now)),
            awaits_replica: routing.awaits_replica(now),
            demoting: routing.demoting(now),
            replicas,
            refuse,
            may_resume,
        };
        let changed = self.routing.last.as_ref() != Some(&route);
        if changed {
            self.shared.cut_off.store(route.refuse, std::sync::atomic::Ordering::Relaxed);
            self.router.set(route.clone());
            self.routing.last = Some(route.clone());
        }
        self.publish_view(now, &route, changed);
    }

    /// Whether clients may read from a replica, as far as this agent knows. A failover freezes replicas for a moment: who reads
    /// there goes on.
    fn is_readable(&self, now: Clocks, id: MemberId) -> bool {
        let reads = |role| matches!(role, Role::Replica | Role::Frozen);
        if id == self.shared.me {
            let before =
                || self.routing.last.as_ref().is_some_and(|route| route.replicas.contains(&self.config.database_address()));
            return reads(self.member.role())
                && !self.member.is_draining()
                && self.member.facts().map_or_else(before, |facts| facts.open);
        }
        match (&self.coordinator, &self.leader_view) {
            (Some((_, coordinator)), _) => {
                let draining = coordinator.reports(now).any(|(member, _, report)| member == id && report.draining);
                coordinator.last_role(now, id).is_none_or(reads) && !draining
            }
            (None, Some(view)) => view.members.iter().any(|member| member.id == id && reads(member.role) && !member.draining),
            // Nothing is known: a replica that does not read refuses by itself.
            (None, None) => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Clocks {
        Clocks { boot: Duration::from_millis(ms), raw: Duration::from_millis(ms) }
    }

    fn says(writable: bool) -> Announce {
        let database_address = "db1:5432".to_owned();
        Announce {
            generation: 1,
            epoch: Epoch(2),
            primary: MemberId(1),
            database_address,
            writable,
            awaits_replica: false,
            demoting: false,
        }
    }

    /// In epoch 2 member 1 serves.
    fn serving() -> Routing {
        let mut routing = Routing::new(at(0));
        routing.begin(1, Epoch(2));
        routing.serving = true;
        routing
    }

    #[test]
    fn a_primary_that_stops_is_left_and_taken_again_by_its_own_word() {
        let mut routing = serving();
        assert!(routing.writable(at(0)));
        routing.announced(at(0), &says(false));
        assert!(!routing.writable(at(1)));
        routing.announced(at(1), &says(true));
        assert!(routing.writable(at(1)));
    }

    #[test]
    fn a_primary_whose_word_that_it_goes_on_was_lost_is_taken_again() {
        let mut routing = serving();
        routing.announced(at(0), &says(false));
        assert!(!routing.writable(at(9_000)));
        assert!(routing.writable(at(11_000)));
    }

    #[test]
    fn clients_wait_for_one_lease_after_the_start_and_after_the_last_majority() {
        let (mut routing, lease) = (Routing::new(at(5_000)), Duration::from_secs(3));
        assert!(!routing.is_cut_off(at(7_000), lease));
        assert!(routing.is_cut_off(at(8_001), lease));
        routing.quorum(at(9_000), 1_000);
        assert!(!routing.is_cut_off(at(10_500), lease));
        assert!(routing.is_cut_off(at(11_001), lease));
    }

    #[test]
    fn a_replica_is_awaited_until_the_primary_says_that_it_has_come_and_for_a_moment_at_most() {
        let mut routing = serving();
        routing.announced(at(0), &Announce { awaits_replica: true, ..says(true) });
        assert!(routing.awaits_replica(at(400)) && !routing.awaits_replica(at(600)));
        routing.announced(at(100), &says(true));
        assert!(!routing.awaits_replica(at(100)));
    }
}
