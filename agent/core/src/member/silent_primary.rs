//! Stops a MySQL or MariaDB replica's receiver (IO thread) while its primary's host does not answer.
//!
//! After 8 s of silence the server reconnects by itself, and nothing interrupts that attempt. A failover would have to wait for
//! it. So the agent stops the receiver while it is still connected, and starts it as soon as the primary's server answers a
//! probe.
//!
//! The agent also restarts a silent receiver after its own host was paused. The primary's next TCP retransmission can be
//! many seconds away.

use std::time::Duration;

use super::{Member, Output, Server, ServerMode};
use crate::ids::{EngineKind, MemberId};
use crate::time::Clocks;

/// After this long without a message, one replication heartbeat is overdue.
const SILENCE_THRESHOLD_MS: u64 = 1400;
/// The server's `replica_net_timeout` or `slave_net_timeout`, which ends a silent connection in any case.
pub const NET_TIMEOUT: Duration = Duration::from_secs(8);
/// The pause before the next probe, after the primary's server has answered one.
const PROBE_PAUSE: Duration = Duration::from_secs(1);

/// Who answered a probe of the primary's host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Responder {
    /// Neither the server nor the agent.
    Neither,
    /// Only the primary's agent. That agent handles any failure of its server, so the primary will not be replaced as
    /// unreachable.
    Agent,
    /// The server answered, or its kernel refused the connection. Either way, a reconnect will not hang.
    Server,
}

/// The next action on the receiver while the primary's replication stream is silent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReceiverStep {
    Pause,
    StayPaused,
    Resume,
}

#[derive(Debug, Default)]
pub(super) struct SilentPrimary {
    is_probing: bool,
    probe_not_before: Option<Clocks>,
    responder: Option<Responder>,
    is_paused: bool,
    /// When this host ran again after a pause.
    resumed_at: Option<Clocks>,
}

impl SilentPrimary {
    pub(super) fn pause(&mut self) {
        (self.is_paused, self.resumed_at) = (true, None);
    }

    pub(super) fn on_host_resumed(&mut self, now: Clocks) {
        self.resumed_at = Some(now);
    }

    pub(super) fn reset(&mut self) {
        (self.responder, self.is_paused) = (None, false);
    }
}

impl Member {
    pub(super) fn watch_silent_primary(&mut self, now: Clocks) {
        let Some(primary) = self.followed_member().filter(|_| self.silent_primary.is_paused || self.is_stream_silent()) else {
            return self.silent_primary.reset();
        };
        let watch = &mut self.silent_primary;
        if !watch.is_probing && watch.probe_not_before.is_none_or(|at| now.raw >= at.raw) {
            watch.is_probing = true;
            self.outputs.push_back(Output::ProbePrimary(primary));
        }
    }

    pub(super) fn on_primary_probe(&mut self, now: Clocks, primary: MemberId, responder: Responder) {
        let is_current = self.followed_member() == Some(primary);
        let watch = &mut self.silent_primary;
        watch.is_probing = false;
        watch.probe_not_before = (responder == Responder::Server).then(|| now.plus(PROBE_PAUSE));
        watch.responder = is_current.then_some(responder);
    }

    pub(super) fn receiver_step(&self, now: Clocks) -> Option<ReceiverStep> {
        let just_resumed = self.silent_primary.resumed_at.is_some_and(|at| now.at_least_since(at) < NET_TIMEOUT);
        match (self.silent_primary.is_paused, self.silent_primary.responder?) {
            (false, Responder::Neither) => Some(ReceiverStep::Pause),
            (false, Responder::Server) if just_resumed => Some(ReceiverStep::Pause),
            (true, Responder::Neither) => Some(ReceiverStep::StayPaused),
            (true, Responder::Server) => Some(ReceiverStep::Resume),
            _ => None,
        }
    }

    fn followed_member(&self) -> Option<MemberId> {
        match self.server {
            Server::Up(ServerMode::Following { primary, .. }) if !primary.is_source() => Some(primary),
            _ => None,
        }
    }

    /// Whether a replication heartbeat is overdue. `false` for a replica that is receiving a large transaction, which a pause
    /// would restart from its beginning, and for an unhealthy replica, which may just be too slow to read.
    fn is_stream_silent(&self) -> bool {
        let receiver = self.facts().and_then(|facts| facts.receiver);
        self.config.engine != EngineKind::Postgres
            && self.state.settings.tolerates_stalls()
            && !self.health.is_failing()
            && receiver
                .is_some_and(|receiver| receiver.connected && !receiver.receives && receiver.silent_ms >= SILENCE_THRESHOLD_MS)
    }
}
