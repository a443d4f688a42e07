//! The observed state of the server, from completed operations and status probes.

use std::time::Duration;

use super::{Goal, Member, Op, ServerFacts};
use crate::Reason;
use crate::ids::{Ballot, EngineKind, Epoch, MemberId};
use crate::message::{Ineligible, Receiver, ServerStatus};
use crate::position::Position;
use crate::time::Clocks;

/// A replication connection that ends within this time of its last message was closed by the primary. The replica's own timeout
/// takes at least four heartbeats of 1 s.
const PEER_CLOSE_WINDOW: Duration = Duration::from_millis(2500);

/// The state of the server process.
#[derive(Clone, Debug, PartialEq)]
pub enum Server {
    /// No supervisor has reported it.
    Unknown,
    /// No process.
    Down {
        /// The data directory is empty.
        empty: bool,
    },
    Up(ServerMode),
}

/// The mode in which the agent has put a running server.
#[derive(Clone, Debug, PartialEq)]
pub enum ServerMode {
    /// A restarted agent found it running. It may be replicating or detached.
    Found,
    /// Read-only and not replicating.
    Detached,
    /// Its receiver was stopped for a failover, by the order with this ballot.
    Frozen(Ballot, Box<FrozenFacts>),
    /// Replicating.
    Following {
        epoch: Epoch,
        primary: MemberId,
        /// Whether its receiver acknowledges.
        acknowledges: bool,
        /// Whether its receiver may acknowledge before fsync.
        unsynced: bool,
    },
    /// Being promoted. It may already be writable.
    Promoting(Epoch),
    /// Running as the writable primary.
    Serving(Epoch),
    /// Writes are being stopped for a switchover.
    Demoting(Epoch),
    /// Being killed, because an operation's outcome is unknown or it must no longer run.
    Doomed,
}

/// The position and eligibility of a server that has stopped replicating for a failover.
#[derive(Clone, Debug, PartialEq)]
pub struct FrozenFacts {
    /// Includes transactions that are received but not applied.
    pub position: Position,
    /// The server UUID (MySQL) or server ID (MariaDB) in its GTIDs.
    pub origin: String,
    /// Why the server is ineligible for promotion.
    pub unfit: Option<Ineligible>,
}

impl Member {
    /// The epoch in which the server is, or may be, writable.
    #[must_use]
    pub fn writable_epoch(&self) -> Option<Epoch> {
        match &self.server {
            Server::Up(ServerMode::Promoting(epoch) | ServerMode::Serving(epoch) | ServerMode::Demoting(epoch)) => Some(*epoch),
            _ => None,
        }
    }

    pub(crate) fn server_status(&self, now: Clocks) -> ServerStatus {
        if self.config.witness {
            return ServerStatus::Witness;
        }
        match (&self.server, self.running_op.as_ref().map(|running| &running.op)) {
            (_, Some(Op::Reclone { .. })) => ServerStatus::Recloning,
            (_, Some(Op::Start | Op::EndRecovery | Op::Initialise | Op::TakeIn { .. })) => ServerStatus::Starting,
            (Server::Unknown, _) => ServerStatus::Unknown,
            (Server::Down { .. }, _) => ServerStatus::Stopped,
            _ if self.is_suspended() => ServerStatus::Unhealthy,
            // Report a merely slow primary as running. It stays primary, and a load balancer would close all sessions of an
            // unhealthy server.
            (Server::Up(ServerMode::Serving(_)), _) if self.is_only_slow(now) => ServerStatus::Running,
            (Server::Up(_), _) if self.health.is_failing() => ServerStatus::Unhealthy,
            (Server::Up(_), _) => ServerStatus::Running,
        }
    }

    /// Detects that the replication connection has started or ended, and reports that at once. Its end may be the first sign that
    /// the primary has died.
    fn check_stream(&mut self, now: Clocks, facts: &ServerFacts) {
        match &self.status {
            None => self.stream_closed_at = None,
            Some((_, before)) if before.streams() == facts.streams() => {}
            Some((at, before)) => {
                let idle = Duration::from_millis(before.receiver.map_or(0, |receiver| receiver.silent_ms));
                // A receiver that this agent has paused was not closed by the primary.
                let was_lost = before.streams() && facts.receiver.is_some();
                self.stream_closed_at = (was_lost && idle + now.at_most_since(*at) < PEER_CLOSE_WINDOW).then_some(now);
                self.last_renew = None;
            }
        }
    }

    pub(super) fn watch_stream(&mut self, now: Clocks) {
        self.last_received = match &self.status {
            _ if !matches!(self.goal, Goal::Follow { .. }) => None,
            Some((at, ServerFacts { receiver: Some(receiver), .. })) if receiver.connected => {
                let idle = self.silence(*at, *receiver);
                Some(Clocks { boot: at.boot.saturating_sub(idle), raw: at.raw.saturating_sub(idle) })
            }
            _ => self.last_received.or(Some(now)),
        };
    }

    /// How long a connected receiver has waited in vain, in the status of `at`. MySQL and MariaDB send a heartbeat every second,
    /// but an idle PostgreSQL sends nothing.
    fn silence(&self, at: Clocks, receiver: Receiver) -> Duration {
        let (idle, limit) = (Duration::from_millis(receiver.silent_ms), self.disconnected_after());
        let is_behind = self.behind_since.is_some_and(|since| at.at_least_since(since) > limit / 2);
        let expects_more = (self.config.engine != EngineKind::Postgres || is_behind) && !receiver.receives;
        // The cap leaves time to restart the receiver of an idle cluster.
        if expects_more { idle } else { idle.min(limit / 2) }
    }

    /// Three heartbeats by default. That leaves the controller and the load balancers time to follow within ten seconds.
    fn disconnected_after(&self) -> Duration {
        let patience = self.state.settings.patience();
        (patience * 3 / 5).max(patience.min(Duration::from_secs(3)))
    }

    /// How long a replica has received nothing, if that is too long.
    pub(super) fn disconnected_for(&self, now: Clocks) -> Option<Duration> {
        let silence = match &self.status {
            // The servers take longer to give up a silent connection.
            Some((at, ServerFacts { receiver: Some(receiver), .. })) if receiver.connected => self.silence(*at, *receiver),
            _ => now.at_least_since(self.last_received?),
        };
        (matches!(self.server, Server::Up(ServerMode::Following { .. })) && silence > self.disconnected_after())
            .then_some(silence)
    }

    /// What keeps a running replica from being current. A receiver that is only being restarted is no problem yet.
    pub(super) fn replication_problems(&self, now: Clocks) -> Vec<String> {
        let error = self.facts().map(|facts| facts.error.clone()).filter(|error| !error.is_empty());
        if !matches!(self.server, Server::Up(ServerMode::Following { .. })) {
            // A stopped receiver's last error no longer matters, but the applier's prevents a promotion.
            return error.into_iter().filter(|error| crate::Reasons::parse(error).has(Reason::ApplierStopped)).collect();
        }
        let disconnected = self.disconnected_for(now).map(|_| Reason::ReplicaDisconnected.tag("not connected to the primary"));
        let mut problems: Vec<String> = disconnected.into_iter().chain(error).collect();
        problems.dedup();
        problems
    }

    pub(super) fn on_status(&mut self, now: Clocks, facts: ServerFacts) {
        self.health.record(super::ProbeKind::Kept, now, Duration::ZERO, None);
        self.record_position(now, &facts.position);
        self.check_stream(now, &facts);
        let replica = matches!(
            self.server,
            Server::Up(ServerMode::Following { .. } | ServerMode::Found | ServerMode::Detached | ServerMode::Frozen(..))
        );
        if facts.writable && replica && self.running_op.is_none() {
            // Only the agent may enable writes. A server that is writable without a lease is fenced immediately.
            self.kill("it is writable without a lease");
        }
        self.finish_interrupted_demotion(now, &facts);
        if facts.diverged && matches!(self.server, Server::Up(ServerMode::Following { .. })) && self.reclone.reason.is_none() {
            self.mark_diverged(facts.error.clone());
        } else if facts.streams() {
            self.reclone.skip_rewind = false;
            self.reclone.clones_since_streaming = 0;
        }
        let is_stalled =
            facts.waits_at.is_some() && self.status.as_ref().is_some_and(|(_, before)| before.waits_at == facts.waits_at);
        self.sync.set_stalled(now, is_stalled);
        if !facts.version.is_empty() {
            self.server_version.clone_from(&facts.version);
        }
        let moved = self.status.as_ref().is_none_or(|(_, before)| before.position != facts.position);
        self.busy_polls = if moved || facts.lag_ms > 0 { self.busy_polls.saturating_add(1) } else { 0 };
        self.record_caught_up(now, &facts);
        self.apply_time.observe(now, facts.backlog());
        self.check_synced(&facts);
        self.is_closed = !facts.open;
        self.status = Some((now, facts));
        self.clear_recovered_loss();
    }
}
