//! The observed state of the server, from completed operations and status probes.

use std::time::Duration;

use super::{Member, Op, ServerFacts};
use crate::ids::{Ballot, Epoch, MemberId};
use crate::message::{ServerStatus, Unfit};
use crate::position::Position;
use crate::time::Clocks;

/// A replica drops a connection that was silent for at least four heartbeats of 1 s. One that ends much sooner was closed by its peer.
const BEFORE_ANY_TIMEOUT: Duration = Duration::from_millis(2500);

/// The server process and what was done to it.
#[derive(Clone, Debug, PartialEq)]
pub enum Server {
    /// No supervisor tells.
    Unknown,
    /// No process.
    Down {
        /// The data directory is empty.
        empty: bool,
    },
    /// It runs.
    Up(What),
}

/// What a running server does, by our own acts.
#[derive(Clone, Debug, PartialEq)]
pub enum What {
    /// Found running by a new agent; it replicates, or it was detached.
    Found,
    /// Read-only, follows nobody.
    Detached,
    /// Stopped receiving by the freeze of this ballot, and holds this.
    Frozen(Ballot, Box<HeldFacts>),
    /// Follows.
    Following {
        /// The epoch.
        epoch: Epoch,
        /// Its primary.
        primary: MemberId,
        /// Whether its receiver acknowledges.
        acknowledges: bool,
        /// See [`Op::Follow`].
        unsynced: bool,
    },
    /// Was told to promote; may be writable.
    Promoting(Epoch),
    /// Writable.
    Serving(Epoch),
    /// Was told to stop writing for a switchover.
    Demoting(Epoch),
    /// To be killed: an operation's outcome is unknown, or its time is over.
    Doomed,
}

/// What a frozen server holds.
#[derive(Clone, Debug, PartialEq)]
pub struct HeldFacts {
    /// Received or executed.
    pub position: Position,
    /// What its transactions carry.
    pub origin: String,
    /// Why it cannot be promoted.
    pub unfit: Option<Unfit>,
}

// === impl Member ===

impl Member {
    /// The epoch in which the server is, or may be, writable.
    #[must_use]
    pub fn live_epoch(&self) -> Option<Epoch> {
        match &self.server {
            Server::Up(What::Promoting(epoch) | What::Serving(epoch) | What::Demoting(epoch)) => Some(*epoch),
            _ => None,
        }
    }

    pub(crate) fn server_status(&self, now: Clocks) -> ServerStatus {
        if self.config.witness {
            return ServerStatus::Witness;
        }
        match (&self.server, self.op.as_ref().map(|running| &running.op)) {
            (_, Some(Op::Reclone { .. })) => ServerStatus::Recloning,
            (_, Some(Op::Start | Op::EndRecovery | Op::Initialise | Op::TakeIn { .. })) => ServerStatus::Starting,
            (Server::Unknown, _) => ServerStatus::Unknown,
            (Server::Down { .. }, _) => ServerStatus::Stopped,
            _ if self.is_suspended() => ServerStatus::Unhealthy,
            // It stays primary, and a balancer that is told otherwise ends all sessions.
            (Server::Up(What::Serving(_)), _) if self.is_only_slow(now) => ServerStatus::Running,
            (Server::Up(_), _) if self.health.is_failing() => ServerStatus::Unhealthy,
            (Server::Up(_), _) => ServerStatus::Running,
        }
    }

    /// The end of the replication connection may be the first sign that the primary has died, so it is reported at once.
    fn note_stream(&mut self, now: Clocks, facts: &ServerFacts) {
        match &self.status {
            None => self.stream_closed = false,
            Some((_, before)) if before.streams() == facts.streams() => {}
            Some((at, before)) => {
                let silent = Duration::from_millis(before.receiver.map_or(0, |receiver| receiver.silent_ms));
                self.stream_closed = before.streams() && silent + now.at_most_since(*at) < BEFORE_ANY_TIMEOUT;
                self.last_renew = None;
            }
        }
    }

    pub(super) fn take_status(&mut self, now: Clocks, facts: ServerFacts) {
        self.health.note(super::ProbeKind::Kept, now, Duration::ZERO, None);
        self.note_position(now, &facts.position);
        self.note_stream(now, &facts);
        let replica = matches!(self.server, Server::Up(What::Following { .. } | What::Found | What::Detached | What::Frozen(..)));
        if facts.writable && replica && self.op.is_none() {
            // Nobody but us may open it: a server that is writable without a lease is fenced at once.
            self.doom("it is writable without a lease");
        }
        self.finish_interrupted_demotion(now, &facts);
        if facts.diverged && matches!(self.server, Server::Up(What::Following { .. })) && self.reclone.wanted.is_none() {
            self.has_parted(facts.error.clone());
        } else if facts.streams() {
            self.reclone.renewed = false;
            self.reclone.in_vain = 0;
        }
        let stands =
            facts.waits_at.is_some() && self.status.as_ref().is_some_and(|(_, before)| before.waits_at == facts.waits_at);
        self.sync.commits_stand(now, stands);
        if !facts.version.is_empty() {
            self.version.clone_from(&facts.version);
        }
        let moved = self.status.as_ref().is_none_or(|(_, before)| before.position != facts.position);
        self.moves = if moved || facts.lag_ms > 0 { self.moves.saturating_add(1) } else { 0 };
        self.note_applied(now, &facts);
        self.apply_time.observe(now, facts.backlog());
        self.note_synced(&facts);
        self.status = Some((now, facts));
        self.recall();
    }
}
