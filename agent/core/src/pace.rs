//! The timer interval that the state machines need. Events are handled immediately, whatever the interval.

use std::time::Duration;

pub use crate::compat::names::pace::*;
use crate::coordinator::Coordinator;
use crate::member::{Goal, Member, Server, ServerFacts, ServerMode};
use crate::state::{Phase, SyncMode};
use crate::time::Clocks;

/// The interval while any work is in progress. It is far below every timeout.
pub const TICK: Duration = Duration::from_millis(20);
/// The interval while the member is healthy and idle. It is long because wake-ups are then the agent's main cost. No timeout that
/// starts in this state is shorter than this. Lease renewals and timeouts still get a tick at their exact time.
pub const IDLE_TICK: Duration = Duration::from_millis(500);
/// The interval between status polls of a server that takes writes or has a problem.
pub const STATUS_POLL: Duration = Duration::from_millis(200);
/// A server counts as busy once it advances or lags in this many consecutive polls. Fewer could be caused by the primary's write
/// probe alone: that probe writes at about the time of every second poll. The poll may see the write, miss it, or find it
/// unapplied, so one write can affect two polls.
const BUSY_POLLS: u8 = 3;

/// The longest time until the agent's next tick.
#[must_use]
pub fn next_tick(member: &Member, coordinator: Option<&Coordinator>, now: Clocks) -> Duration {
    coordinator.map_or(IDLE_TICK, |coordinator| coordinator.pace(now)).min(member.pace(now))
}

impl Member {
    /// The longest time until the next [`Tick`](crate::member::Input::Tick).
    #[must_use]
    pub fn pace(&self, now: Clocks) -> Duration {
        let due = self
            .last_renew
            .map_or(Duration::ZERO, |last| self.state.settings.renew_interval().saturating_sub(now.at_most_since(last)));
        if self.is_steady_state(now) { due.clamp(TICK, IDLE_TICK) } else { TICK }
    }

    /// The interval between status polls. An idle, healthy server is polled once per report.
    #[must_use]
    pub fn poll_interval(&self, now: Clocks) -> Duration {
        let is_healthy = |facts: &ServerFacts| facts.waits_at.is_none() && (facts.writable || facts.streams());
        let idle = self.busy_polls < BUSY_POLLS
            && self.is_steady_state(now)
            && !self.health.is_failing()
            && self.facts().is_some_and(is_healthy);
        if idle { self.state.settings.renew_interval().clamp(STATUS_POLL, IDLE_TICK) } else { STATUS_POLL }
    }

    fn is_steady_state(&self, now: Clocks) -> bool {
        if self.running_op.is_some() || self.shutdown_request.is_some() || self.dying || self.reclone.reason.is_some() {
            return false;
        }
        match (&self.server, &self.goal) {
            _ if self.config.witness => true,
            (Server::Down { .. }, _) => self.is_cluster_stopped(),
            (Server::Up(ServerMode::Following { .. }), Goal::Follow { .. }) => self.follow_failures == 0 && !self.is_draining(),
            (Server::Up(ServerMode::Serving(epoch)), Goal::Serve { .. }) => {
                let synchronous = self.state.sync.mode != SyncMode::Degraded;
                let leased = self.lease.left(*epoch, now) > self.state.settings.lease() / 2 && !self.misses_renewals(now);
                let committed = matches!(self.state.phase_of(*epoch), Some(Phase::Serving));
                synchronous && leased && committed && self.sync.is_idle()
            }
            _ => false,
        }
    }
}

impl Coordinator {
    /// The longest time until the next [`Tick`](crate::coordinator::Input::Tick).
    #[must_use]
    pub fn pace(&self, now: Clocks) -> Duration {
        if self.state.stopped {
            return IDLE_TICK;
        }
        let is_idle = self.replacement.is_none() && self.pending_switchover().is_none();
        let Some(primary) = self.state.primary.as_ref().filter(|_| is_idle) else { return TICK };
        if self.state.is_standby() && !matches!(primary.phase, Phase::Vacated { .. }) {
            return IDLE_TICK;
        }
        let renewed = self.lease_renewed_at.filter(|(epoch, _)| *epoch == primary.epoch && primary.phase == Phase::Serving);
        renewed.map_or(TICK, |(_, at)| {
            self.state.settings.suspicion_timeout().saturating_sub(now.at_least_since(at)).clamp(TICK, IDLE_TICK)
        })
    }
}
