//! Operations on the local server, their results, and the server's status.

use super::apply_time::Backlog;
use crate::ids::MemberId;
use crate::message::{Receiver, Unfit};
use crate::position::Position;

/// An operation on the local server; one at a time.
#[derive(Clone, Debug, PartialEq)]
pub enum Op {
    /// Initialise an empty data directory.
    Initialise,
    /// Start the server, wait until it answers, recover what it holds.
    Start,
    /// End the recovery of a server that lets nobody in before it has, and that wrote its data last. Leaves it stopped.
    EndRecovery,
    /// Stop receiving, tell what it holds.
    Freeze {
        /// Receive up to this first.
        reach: Option<Position>,
    },
    /// Receive from a primary.
    Follow {
        /// Whose.
        primary: MemberId,
        /// Whether it may acknowledge.
        acknowledges: bool,
        /// Whether its kernel alone may have what it acknowledges.
        unsynced: bool,
        /// What the primary holds at least, to compare histories with; `None`: its stream was followed before.
        primary_holds: Option<Position>,
        /// What this server holds, where a freeze has told it exactly.
        mine: Option<Position>,
    },
    /// Stop the receiver until the next [`Op::Follow`], because its connection is silent.
    PauseReceiver,
    /// Become writable.
    Promote {
        /// How many acknowledgements commits wait for.
        required_acks: u32,
        /// PostgreSQL: the number of the new timeline, where it is not the next one.
        timeline: Option<u32>,
    },
    /// Make the stop of a switchover short, while writes go on.
    PrepareStop,
    /// Stop writes for a switchover, and take the final position.
    Demote,
    /// Fence without releasing a commit; the kill follows anyway.
    SoftFence,
    /// Stop cleanly.
    Stop,
    /// Admit clients.
    Admit,
    /// Put data that lie ready beside its own in their place, and keep those. Leaves the server stopped. Done, too, where it was done
    /// before; refused only where there is nothing to put in.
    TakeIn {
        /// Whose data there are now.
        now: u64,
        /// Whose data there are then.
        life: u64,
        /// They were restored; else an earlier one has kept them.
        new: bool,
    },
    /// Make the data the primary's: by a copy, which is swapped in, or by a rewind. Leaves the server stopped.
    Reclone {
        /// From whom.
        donor: MemberId,
        /// Change only what differs. If that fails and was not refused, the data are worth nothing.
        rewind: bool,
    },
}

/// What brings a server on that is being started and needs more than it holds before it lets anybody in (PostgreSQL).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Aid {
    /// Nothing, for now.
    #[default]
    None,
    /// To know whether this primary serves: see [`super::Input::Serves`].
    Find(MemberId),
    /// To receive from this primary, without acknowledging.
    Receive(MemberId),
    /// [`Op::EndRecovery`].
    EndRecovery,
}

/// How an operation ended.
#[derive(Clone, Debug)]
pub enum OpOutcome {
    /// It did what it says.
    Done,
    /// `Start`, `Freeze`: the server and what it holds. `Stop`: the same, and without `unfit` all of that was applied, and so is on its
    /// disk.
    Held {
        /// Received or executed.
        position: Position,
        /// What its transactions carry.
        origin: String,
        /// Identity of the database.
        system_id: String,
        /// Why it cannot be promoted.
        unfit: Option<Unfit>,
    },
    /// `Start`: the server has replayed all that it holds and waits for more, and [`Aid::EndRecovery`] is all that helps.
    Waits,
    /// `Demote`: fenced or stopped, with the final position where it is known.
    Final {
        /// The final position.
        position: Option<Position>,
        /// Whether the server process has ended.
        stopped: bool,
    },
    /// It failed.
    Failed {
        /// Why, for people.
        reason: String,
        /// Nothing has changed.
        refused: bool,
        /// Only a copy helps.
        diverged: bool,
        /// It may have been done, or may still be.
        unknown: bool,
    },
}

/// The server as it was last seen.
#[derive(Clone, Debug, PartialEq)]
pub struct ServerFacts {
    /// Whether it says that it is writable.
    pub writable: bool,
    /// Received or executed.
    pub position: Position,
    /// What its transactions carry.
    pub origin: String,
    /// Identity of the database.
    pub system_id: String,
    /// Its version, as it says itself.
    pub version: String,
    /// Its stream; `None` where nothing tries to receive.
    pub receiver: Option<Receiver>,
    /// Whether the receiver can acknowledge.
    pub acknowledges: bool,
    /// Whether the receiver stopped because histories have parted.
    pub diverged: bool,
    /// The receiver's error.
    pub error: String,
    /// Age of what is applied, ms.
    pub lag_ms: u64,
    /// See [`crate::message::Report::unapplied`].
    pub unapplied: Option<u64>,
    /// Bytes of relay log or WAL that are received and not applied.
    pub unapplied_bytes: Option<u64>,
    /// Whether clients are admitted.
    pub open: bool,
    /// Commits wait for replicas now, and those have acknowledged so much; the same text again: nothing more.
    pub waits_at: Option<String>,
    /// Its primary is known by another certificate than the receiver was told: it is to be set up anew.
    pub outdated: bool,
}

// === impl ServerFacts ===

impl ServerFacts {
    /// Whether it is connected to its primary.
    #[must_use]
    pub fn streams(&self) -> bool {
        self.receiver.is_some_and(|receiver| receiver.connected)
    }

    pub(super) fn backlog(&self) -> Option<Backlog> {
        // PostgreSQL's positions count bytes.
        let pending = self.unapplied.or(self.unapplied_bytes)?;
        let applied = self.position.amount().saturating_sub(pending);
        Some(Backlog { applied, pending, pending_bytes: self.unapplied_bytes.unwrap_or(0) })
    }
}

// === impl Op ===

impl Op {
    /// All names, for metrics.
    pub const NAMES: [&'static str; 13] = [
        "initialise",
        "start",
        "end_recovery",
        "freeze",
        "follow",
        "promote",
        "prepare_stop",
        "demote",
        "soft_fence",
        "stop",
        "admit",
        "take_in",
        "reclone",
    ];

    /// Its name in metrics and messages.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Initialise => "initialise",
            Self::Start => "start",
            Self::EndRecovery => "end_recovery",
            Self::Freeze { .. } => "freeze",
            Self::Follow { .. } | Self::PauseReceiver => "follow",
            Self::Promote { .. } => "promote",
            Self::PrepareStop => "prepare_stop",
            Self::Demote => "demote",
            Self::SoftFence => "soft_fence",
            Self::Stop => "stop",
            Self::Admit => "admit",
            Self::TakeIn { .. } => "take_in",
            Self::Reclone { .. } => "reclone",
        }
    }
}
