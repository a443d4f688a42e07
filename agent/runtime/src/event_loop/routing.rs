//! Points the router at the primary of the newest known epoch, from the replicated state or the primary's announcement.

use std::collections::BTreeMap;
use std::time::Duration;

use regent_core::Reason;
use regent_core::health::{Answer, Health};
use regent_core::message::{Announce, Role};
use regent_core::settings::SUSPENSION_LIMIT;
use regent_core::state::{ClusterState, Phase};
use regent_core::time::Deadline;
use regent_core::view::{ClusterView, MemberView};
use regent_core::{Clocks, Epoch, MemberId};
use regent_router::{Route, Token};

use super::Runtime;

/// How long a "not writable" announcement is trusted. It exceeds the longest demotion. It must expire, because the announcement
/// that writes have resumed may be lost.
const ANNOUNCE_TTL: Duration = Duration::from_secs(10);
/// The longest that clients wait for a new primary's first replica to connect. None may ever connect, and reads do not need one.
const REPLICA_WAIT_MAX: Duration = Duration::from_millis(500);

/// Extra time before reads are routed to a former primary. It closes all client sessions during its drain period (`drain_ms`),
/// and needs a moment afterwards to admit clients again.
const READMISSION_DELAY: Duration = Duration::from_secs(1);

/// Readers lose their sessions on a replica that leaves the route, so one failed probe or a restart of its agent must not do that.
const READER_GRACE: Duration = Duration::from_secs(3);

/// This agent's knowledge of the primary.
#[derive(Debug, Default)]
pub(crate) struct Routing {
    generation: u64,
    epoch: Epoch,
    primary: Option<(MemberId, String)>,
    /// The time of the primary's last announcement in this epoch, and whether it was writable.
    last_announcement: Option<(Clocks, bool)>,
    /// From the last announcement: the primary waits for its first replica.
    awaits_replica: bool,
    /// From the last announcement: writes are stopped for a planned demotion.
    demoting: bool,
    /// The replicated state shows that the primary is serving.
    serving: bool,
    /// When a quorum last confirmed a leader.
    quorum_confirmed_at: Clocks,
    /// A quorum has confirmed a leader since this agent started.
    had_quorum: bool,
    /// See [`regent_router::RouterHandle::has_readers`].
    pub(super) readers_seen: u64,
    /// When each recent primary was last the route's primary. No reads are routed to it during its drain period.
    recent_primaries: BTreeMap<MemberId, Clocks>,
    last_route: Option<Route>,
    /// From when each member gets no readers, unless its health improves.
    unreadable_from: BTreeMap<MemberId, Deadline>,
}

impl Routing {
    /// Call it with each new view of the cluster.
    pub(super) fn observe_health(&mut self, now: Clocks, cluster: &ClusterView) {
        let from = |member: &MemberView| match Health::of(member, cluster) {
            health if health.is_stale() => Some(Deadline(now)),
            // Its role may change before its health is next observed.
            Health { readable: Answer::No(_), .. } if member.role == Role::Detached => Some(Deadline(now)),
            Health { reachable: Answer::No(_), .. } | Health { readable: Answer::No(Reason::ServerNotRunning), .. } => {
                Some(self.unreadable_from.get(&member.id).copied().unwrap_or_else(|| now.deadline(READER_GRACE)))
            }
            _ => None,
        };
        self.unreadable_from = cluster.members.iter().filter_map(|member| Some((member.id, from(member)?))).collect();
    }

    /// Counts the quorum as confirmed at `now`, so that after the agent's start, clients wait for one lease before they are
    /// refused.
    pub(crate) fn new(now: Clocks) -> Self {
        Self { quorum_confirmed_at: now, ..Self::default() }
    }

    /// Applies the primary's announcement, which arrives before the replicated state but may be lost.
    pub(crate) fn on_announce(&mut self, now: Clocks, announce: &Announce) {
        if (announce.generation, announce.epoch) < (self.generation, self.epoch) {
            return;
        }
        self.enter_epoch(announce.generation, announce.epoch);
        self.primary = Some((announce.primary, announce.database_address.clone()));
        self.last_announcement = Some((now, announce.writable));
        self.awaits_replica = announce.awaits_replica;
        self.demoting = announce.demoting;
    }

    /// Applies the replicated state, which is slower than an announcement but never lost.
    pub(crate) fn on_state(&mut self, state: &ClusterState, source: &str) {
        let (Some(primary), Some(created)) = (&state.primary, &state.created) else { return };
        if (created.generation, primary.epoch) < (self.generation, self.epoch) {
            return;
        }
        self.enter_epoch(created.generation, primary.epoch);
        let address = state.members.get(&primary.member).map(|info| info.database_address.clone()).unwrap_or_default();
        // Before a migration's cutover, route clients to the external source server, which still takes the writes.
        let address = if primary.member.is_source() { source.to_owned() } else { address };
        self.serving = primary.phase == Phase::Serving && !address.is_empty();
        self.primary = Some((primary.member, address));
        if matches!(primary.phase, Phase::Vacated { .. }) {
            self.last_announcement = None;
        }
    }

    fn enter_epoch(&mut self, generation: u64, epoch: Epoch) {
        if (generation, epoch) > (self.generation, self.epoch) {
            (self.generation, self.epoch, self.last_announcement, self.serving) = (generation, epoch, None, false);
        }
    }

    /// Notes the present primary, and forgets those whose `drain` period is over.
    fn note_primary(&mut self, now: Clocks, drain: Duration) {
        self.recent_primaries.retain(|_, at| now.at_least_since(*at) < drain + READMISSION_DELAY);
        self.recent_primaries.extend(self.primary.as_ref().map(|(member, _)| (*member, now)));
    }

    /// Whether the primary takes writes, as far as this agent knows.
    fn writable(&self, now: Clocks) -> bool {
        match self.last_announcement {
            Some((at, false)) if now.at_least_since(at) < ANNOUNCE_TTL => false,
            Some((_, true)) => true,
            _ => self.serving,
        }
    }

    /// Whether an unexpired announcement says that writes are stopped for a planned demotion.
    fn demoting(&self, now: Clocks) -> bool {
        self.demoting && self.last_announcement.is_some_and(|(at, _)| now.at_least_since(at) < ANNOUNCE_TTL)
    }

    /// Whether clients are still held back until the new primary's first replica connects.
    fn awaits_replica(&self, now: Clocks) -> bool {
        self.awaits_replica && self.last_announcement.is_some_and(|(at, _)| now.at_most_since(at) < REPLICA_WAIT_MAX)
    }

    /// Whether the last route holds clients back for the first replica. The hold can expire without an event, so the loop must
    /// tick.
    pub(crate) fn is_holding_clients(&self) -> bool {
        self.last_route.as_ref().is_some_and(|route| route.awaits_replica)
    }

    /// A majority confirmed the leader `age_ms` ago.
    pub(crate) fn on_quorum(&mut self, now: Clocks, age_ms: u64) {
        let age = Duration::from_millis(age_ms);
        let at = Clocks { boot: now.boot.saturating_sub(age), raw: now.raw.saturating_sub(age) };
        if at.raw > self.quorum_confirmed_at.raw {
            self.quorum_confirmed_at = at;
            self.had_quorum = true;
        }
    }

    /// Whether no quorum was confirmed for a whole lease, so that this agent's knowledge may be stale.
    pub(crate) fn has_lost_quorum(&self, now: Clocks, lease: Duration) -> bool {
        self.quorum_age(now) > lease
    }

    pub(crate) fn quorum_age(&self, now: Clocks) -> Duration {
        now.at_most_since(self.quorum_confirmed_at)
    }
}

impl Runtime {
    /// Sends any route change to the router and the proxies.
    pub(crate) fn update_route(&mut self, now: Clocks) {
        self.routing.note_primary(now, Duration::from_millis(self.config.drain_ms));
        let state = self.member.state();
        let routing = &self.routing;
        let is_local = routing.primary.as_ref().is_some_and(|(member, _)| *member == self.shared.me);
        let replicas = state
            .databases()
            .filter(|(id, _)| !routing.recent_primaries.contains_key(id))
            .filter(|(id, _)| self.is_readable(now, *id))
            .map(|(_, info)| info.database_address.clone())
            .collect();
        let timeout = state.settings.quorum_timeout();
        let refuse = routing.has_lost_quorum(now, timeout);
        let is_expected_back =
            if is_local { self.member.is_serving() } else { refuse && !routing.has_lost_quorum(now, timeout + SUSPENSION_LIMIT) };
        let may_resume = is_expected_back && routing.writable(now);
        let route = Route {
            token: Token { generation: routing.generation, epoch: routing.epoch },
            primary: routing.primary.clone(),
            // For the local server, the member's own state takes precedence.
            writable: routing.writable(now) && (!is_local || self.member.may_write(now)),
            awaits_replica: routing.awaits_replica(now),
            demoting: routing.demoting(now),
            replicas,
            refuse,
            may_resume,
        };
        let changed = self.routing.last_route.as_ref() != Some(&route);
        if changed {
            self.shared.quorum_lost.store(route.refuse, std::sync::atomic::Ordering::Relaxed);
            self.router.set(route.clone());
            self.routing.last_route = Some(route.clone());
        }
        self.shared.may_hold_virtual_ip.store(self.may_hold_virtual_ip(&route), std::sync::atomic::Ordering::Relaxed);
        self.publish_view(now, &route, changed);
    }

    /// A host that boots behind a cut link must not attract clients. One that is about to fence its peer keeps them.
    fn may_hold_virtual_ip(&self, route: &Route) -> bool {
        let knows_primary = (self.routing.had_quorum && !route.refuse) || self.shared.fencing.borrow().may_take_over;
        knows_primary && self.config.virtual_ip.is_some() && !self.member.expects_shutdown()
    }

    /// Whether clients may read from a replica, as far as this agent knows. Reads continue while a failover pauses its replication.
    pub(super) fn is_readable(&self, now: Clocks, id: MemberId) -> bool {
        let can_read = |role| matches!(role, Role::Replica | Role::Frozen);
        if self.routing.unreadable_from.get(&id).is_some_and(|from| from.over_for_holder(now)) {
            return false;
        }
        if id == self.shared.me {
            return can_read(self.member.role()) && !self.member.is_draining() && !self.member.awaits_admission();
        }
        match (&self.coordinator, &self.leader_view) {
            (Some((_, coordinator)), _) => {
                let draining = coordinator.reports(now).any(|(member, _, report)| member == id && report.draining);
                coordinator.last_role(now, id).is_none_or(can_read) && !draining
            }
            (None, Some(view)) => view.members.iter().any(|member| member.id == id && can_read(member.role) && !member.draining),
            // Without information, assume that the replica is readable. If not, it refuses clients itself.
            (None, None) => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clocks_at(ms: u64) -> Clocks {
        Clocks { boot: Duration::from_millis(ms), raw: Duration::from_millis(ms) }
    }

    fn announce(writable: bool) -> Announce {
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

    /// The routing state while the primary of epoch 2 is serving.
    fn serving() -> Routing {
        let mut routing = Routing::new(clocks_at(0));
        routing.enter_epoch(1, Epoch(2));
        routing.serving = true;
        routing
    }

    #[test]
    fn route_follows_the_primarys_announcements() {
        let mut routing = serving();
        assert!(routing.writable(clocks_at(0)));
        routing.on_announce(clocks_at(0), &announce(false));
        assert!(!routing.writable(clocks_at(1)));
        routing.on_announce(clocks_at(1), &announce(true));
        assert!(routing.writable(clocks_at(1)));
    }

    #[test]
    fn announcement_that_the_primary_is_not_writable_expires() {
        let mut routing = serving();
        routing.on_announce(clocks_at(0), &announce(false));
        assert!(!routing.writable(clocks_at(9_000)));
        assert!(routing.writable(clocks_at(11_000)));
    }

    #[test]
    fn quorum_counts_as_lost_if_unconfirmed_for_one_lease_duration() {
        let (mut routing, lease) = (Routing::new(clocks_at(5_000)), Duration::from_secs(3));
        assert!(!routing.has_lost_quorum(clocks_at(7_000), lease));
        assert!(routing.has_lost_quorum(clocks_at(8_001), lease));
        routing.on_quorum(clocks_at(9_000), 1_000);
        assert!(!routing.has_lost_quorum(clocks_at(10_500), lease));
        assert!(routing.has_lost_quorum(clocks_at(11_001), lease));
    }

    #[test]
    fn wait_for_first_replica_ends_on_announcement_or_timeout() {
        let mut routing = serving();
        routing.on_announce(clocks_at(0), &Announce { awaits_replica: true, ..announce(true) });
        assert!(routing.awaits_replica(clocks_at(400)) && !routing.awaits_replica(clocks_at(600)));
        routing.on_announce(clocks_at(100), &announce(true));
        assert!(!routing.awaits_replica(clocks_at(100)));
    }
}
