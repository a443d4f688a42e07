//! The timer interval that the state machines need. Events are handled immediately at any pace.

use std::time::Duration;

use crate::coordinator::Coordinator;
use crate::member::{Goal, Member, Server, ServerFacts, What};
use crate::state::{Phase, SyncMode};
use crate::time::Clocks;

/// While anything is under way: far below every budget.
pub const TICK: Duration = Duration::from_millis(20);
/// While all is well. An idle agent costs its wake-ups and little else, and no wait that begins in this state is shorter than
/// half a second; what must happen at an instant (renewals, the end of patience) is looked for at that instant.
pub const REST: Duration = Duration::from_millis(500);
/// Between two looks at a server that is written to, or of which anything is amiss.
pub const LOOK: Duration = Duration::from_millis(200);
/// A server that moves or lags in so many looks in a row is written to by more than the primary's probe. That comes at the instant of each
/// second look, which may see it, miss it, or find it not applied yet.
const BUSY: u8 = 3;

/// When an agent looks at the clocks again, at the latest, from now.
#[must_use]
pub fn of(member: &Member, coordinator: Option<&Coordinator>, now: Clocks) -> Duration {
    coordinator.map_or(REST, |coordinator| coordinator.pace(now)).min(member.pace(now))
}

// === impl Member ===

impl Member {
    /// When to give the next [`Tick`](crate::member::Input::Tick), at the latest, from now.
    #[must_use]
    pub fn pace(&self, now: Clocks) -> Duration {
        let due = self
            .last_renew
            .map_or(Duration::ZERO, |last| self.state.settings.renew_interval().saturating_sub(now.at_most_since(last)));
        if self.is_settled(now) { due.clamp(TICK, REST) } else { TICK }
    }

    /// How long to wait between two looks at the server: one that is idle and well is asked once for each report.
    #[must_use]
    pub fn status_pace(&self, now: Clocks) -> Duration {
        let calm = |facts: &ServerFacts| facts.waits_at.is_none() && (facts.writable || facts.streams());
        let idle = self.moves < BUSY && self.is_settled(now) && !self.health.is_failing() && self.facts().is_some_and(calm);
        if idle { self.state.settings.renew_interval().clamp(LOOK, REST) } else { LOOK }
    }

    fn is_settled(&self, now: Clocks) -> bool {
        if self.op.is_some() || self.leaving.is_some() || self.dying || self.reclone.wanted.is_some() {
            return false;
        }
        match (&self.server, &self.goal) {
            _ if self.config.witness => true,
            (Server::Down { .. }, _) => self.is_stopped(),
            (Server::Up(What::Following { .. }), Goal::Follow { .. }) => self.follow_failures == 0 && !self.is_draining(),
            (Server::Up(What::Serving(epoch)), Goal::Serve { .. }) => {
                let synchronous = self.state.sync.mode != SyncMode::Degraded;
                let leased = self.holder.left(*epoch, now) > self.state.settings.lease() / 2 && !self.misses_renewals(now);
                let committed = matches!(self.state.phase_of(*epoch), Some(Phase::Serving));
                synchronous && leased && committed && self.sync.is_at_rest()
            }
            _ => false,
        }
    }
}

// === impl Coordinator ===

impl Coordinator {
    /// When to give the next [`Tick`](crate::coordinator::Input::Tick), at the latest, from now.
    #[must_use]
    pub fn pace(&self, now: Clocks) -> Duration {
        if self.state.stopped {
            return REST;
        }
        let calm = self.replacement.is_none() && self.request().is_none();
        let Some(primary) = self.state.primary.as_ref().filter(|_| calm) else { return TICK };
        if self.state.stands_by() && !matches!(primary.phase, Phase::Vacated { .. }) {
            return REST;
        }
        let renewed = self.renewed.filter(|(epoch, _)| *epoch == primary.epoch && primary.phase == Phase::Serving);
        renewed.map_or(TICK, |(_, at)| self.state.settings.silence().saturating_sub(now.at_least_since(at)).clamp(TICK, REST))
    }
}
