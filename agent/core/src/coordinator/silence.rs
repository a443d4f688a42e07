//! Decides when a primary whose agent does not report counts as lost.
//!
//! | evidence | meaning | wait |
//! | --- | --- | --- |
//! | the agent's and the replication connections were closed | the processes died | one missed renewal |
//! | no member receives anything | a stall or a lost host | the stall tolerance (`stall_tolerance_ms`) |
//! | replicas still hear the server | only the agent is down | until the agent could have restarted |

use std::time::Duration;

use super::Coordinator;
use super::reports::FRESH_INTERVALS;
use crate::ids::{Epoch, MemberId};
use crate::message::{Report, Role};
use crate::position::Position;
use crate::state::PromotionReason;
use crate::time::Clocks;

/// A replication message this long after the last lease renewal shows that the server has outlived its agent. The margin is
/// needed because a host can fail a whole interval after a renewal, and the replicas' message times are imprecise.
pub(crate) const SERVER_ALIVE_MARGIN: Duration = Duration::from_millis(1500);

/// The evidence that the newest epoch's primary is alive.
#[derive(Debug, Default)]
pub(super) struct SignsOfLife {
    /// The primary's last lease request, granted or not.
    agent_heard_at: Option<Clocks>,
    /// The last message that a replica received from the primary's server.
    server_heard_at: Option<Clocks>,
    /// The furthest position that any member has reported, and when it last grew.
    newest_position: Option<(u64, Option<Clocks>)>,
    /// How long the primary had been silent when this leader was elected.
    inherited_silence: Duration,
    /// The part of the silence in which the coordinator had reports from so few members that it may itself have been cut off.
    isolated_for: Duration,
    checked_at: Option<Clocks>,
}

impl SignsOfLife {
    pub(super) fn since(now: Clocks) -> Self {
        Self { checked_at: Some(now), ..Self::default() }
    }
}

impl Coordinator {
    /// Continues an earlier leader's wait for the primary ([`crate::member::Member::primary_silence`]). The primary keeps half of
    /// the stall tolerance to reach this leader.
    pub fn inherit_silence(&mut self, silence: Duration) {
        let settings = &self.state.settings;
        let max = settings.silence_timeout().map_or(Duration::ZERO, |timeout| timeout.saturating_sub(settings.patience() / 2));
        self.signs_of_life.inherited_silence = silence.min(max);
    }

    pub(super) fn record_signs_of_life(&mut self, now: Clocks, from: MemberId, lease_for: Option<Epoch>, report: &Report) {
        if let Some(amount) = report.position.as_ref().filter(|_| report.epoch == self.state.epoch).map(Position::amount) {
            let newest = self.signs_of_life.newest_position.get_or_insert((amount, None));
            if amount > newest.0 {
                *newest = (amount, Some(now));
            }
        }
        if lease_for.is_some_and(|epoch| self.state.is_primary_in(from, epoch)) {
            (self.signs_of_life.agent_heard_at, self.signs_of_life.isolated_for) = (Some(now), Duration::ZERO);
        } else if let Some(receiver) = report.receiver.filter(|receiver| receiver.connected && report.epoch == self.state.epoch) {
            let heard = now.minus(Duration::from_millis(receiver.silent_ms));
            self.signs_of_life.server_heard_at = Some(heard.max_with(self.signs_of_life.server_heard_at));
        }
    }

    /// The time since a member last reported a write that no other had reported. `None` if none has in this epoch.
    #[must_use]
    pub fn last_write_age(&self, now: Clocks) -> Option<Duration> {
        Some(now.at_least_since(self.signs_of_life.newest_position?.1?))
    }

    /// Does not count the time in which so few members report that this coordinator may itself be cut off. Runs before each event,
    /// so the first report after a cluster-wide stall cannot hide the stall.
    pub(super) fn discount_isolation(&mut self, now: Clocks) {
        let admitted = self.state.directories.keys().filter(|id| !self.state.retiring.contains(id)).count();
        let others = || self.reports.iter().filter(|(id, _)| **id != self.me && !self.state.retiring.contains(id));
        // A leader with a quorum gets reports from at least this many members, even if one admitted member is not a voter yet.
        let needed = (admitted.saturating_sub(1) / 2).max(1).min(others().count());
        let usual = self.state.settings.renew_interval() * FRESH_INTERVALS;
        let interval = if self.network.is_slow { usual.max(self.state.settings.patience() / 2) } else { usual };
        let is_isolated = others().filter(|(_, last)| now.at_least_since(last.at) < interval).count() < needed;
        let signs = &mut self.signs_of_life;
        if let Some(before) = signs.checked_at.replace(now).filter(|_| is_isolated) {
            signs.isolated_for += now.at_least_since(before);
        }
    }

    pub(super) fn unreachable_trigger(
        &mut self,
        now: Clocks,
        member: MemberId,
        epoch: Epoch,
    ) -> Option<(PromotionReason, String)> {
        let granted = self.lease_renewed_at.filter(|(leased, _)| *leased == epoch).map_or(self.elected_at, |(_, at)| at);
        let last = granted.max_with(self.signs_of_life.agent_heard_at);
        let is_new_leader = last == self.elected_at;
        let streams_closed = self.streams_closed(now, member, epoch);
        let last = if is_new_leader && !streams_closed { last.minus(self.signs_of_life.inherited_silence) } else { last };
        let silence = now.at_least_since(last).saturating_sub(self.signs_of_life.isolated_for);
        let timeout = self.silence_timeout(is_new_leader, streams_closed);
        if silence <= timeout || self.pending_reads.values().any(|read| read.epoch == epoch) {
            return None;
        }
        let settings = &self.state.settings;
        let corroborated = timeout + Duration::from_millis(settings.failover.corroboration_ms);
        let limit = corroborated.max(settings.agent_restart_timeout().unwrap_or_default());
        let ms = silence.as_millis();
        if !streams_closed && silence < limit && self.replicas_hear_primary(now, member, last) {
            self.status = format!("{member} has been unreachable for {ms} ms, but replicas still receive from its server");
            return None;
        }
        Some((PromotionReason::Silent, format!("{member} was unreachable for {ms} ms")))
    }

    fn silence_timeout(&self, is_new_leader: bool, streams_closed: bool) -> Duration {
        let settings = &self.state.settings;
        match (streams_closed, settings.silence_timeout()) {
            // Every member renews at once when it learns of a new leader, so waiting one interval is enough.
            (true, _) if is_new_leader => settings.renew_interval(),
            (true, _) => settings.closed_stream_timeout(),
            (false, Some(timeout)) => timeout,
            (false, None) if is_new_leader => settings.suspicion_timeout() * 2,
            (false, None) => settings.suspicion_timeout(),
        }
    }

    /// Whether the replicas' reports show that the primary's server is alive, although its agent has been unreachable since
    /// `last`.
    fn replicas_hear_primary(&self, now: Clocks, primary: MemberId, last: Clocks) -> bool {
        let settings = &self.state.settings;
        if let Some(timeout) = settings.silence_timeout() {
            return self
                .signs_of_life
                .server_heard_at
                .is_some_and(|at| at.at_least_since(last) > SERVER_ALIVE_MARGIN && now.at_least_since(at) <= timeout);
        }
        let mut receivers = self.reports_of_others(now, primary).filter_map(|report| report.receiver);
        receivers.any(|receiver| receiver.connected && Duration::from_millis(receiver.silent_ms) < settings.suspicion_timeout())
    }

    /// Whether the connections of all reporting replicas were closed, and those of the primary's agent too. Processes that die close
    /// them, and a host or a network that stalls lets them time out. A live agent closes the replicas' to change their settings.
    fn streams_closed(&self, now: Clocks, primary: MemberId, epoch: Epoch) -> bool {
        let follows = |report: &&Report| report.role == Role::Replica && !report.wants_reclone && report.epoch == epoch;
        let replicas = || self.reports_of_others(now, primary).filter(follows);
        let is_down = |report: &Report| report.receiver.is_none_or(|receiver| !receiver.connected);
        if !self.state.settings.tolerates_stalls() {
            // Count every disconnect as a close: older agents cannot tell a close from a timeout, and the failover starts before
            // any connection times out.
            return replicas().any(|report| report.receiver.is_some()) && replicas().all(is_down);
        }
        let has_agent = primary == self.me || self.network.connected.contains(&primary);
        !has_agent && replicas().next().is_some() && replicas().all(|report| report.stream_closed && is_down(report))
    }

    fn reports_of_others(&self, now: Clocks, primary: MemberId) -> impl Iterator<Item = &Report> {
        self.reports.keys().filter(move |id| **id != primary).filter_map(move |id| self.fresh_report(now, *id))
    }
}
