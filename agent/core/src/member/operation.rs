//! Operations on the local server, their results, and the server's status.

use super::apply_time::Backlog;
use crate::ids::MemberId;
use crate::message::{Ineligible, Receiver};
use crate::position::Position;

/// An operation on the local server; one at a time.
#[derive(Clone, Debug, PartialEq)]
pub enum Op {
    /// Initialise an empty data directory.
    Initialise,
    /// Start the server, wait until it responds, and recover the transactions that it had received before it stopped.
    Start,
    /// PostgreSQL: end the recovery of a former primary that accepts no connections while it waits for more WAL. Only for a
    /// server that was the last writer of its data. Leaves the server stopped.
    EndRecovery,
    /// Stop replicating for a failover, and report the position.
    Freeze {
        /// Keep receiving up to this position before replication stops.
        reach: Option<Position>,
    },
    /// Replicate from a primary.
    Follow {
        primary: MemberId,
        /// Whether this replica may acknowledge commits.
        acknowledges: bool,
        /// Whether it may acknowledge before fsync.
        unsynced: bool,
        /// A lower bound of the primary's position, to detect divergence. `None` if this server has already followed that primary.
        primary_holds: Option<Position>,
        /// This server's exact position, if a preceding [`Op::Freeze`] has reported it.
        mine: Option<Position>,
    },
    /// Stop the receiver until the next [`Op::Follow`], because its connection is silent.
    PauseReceiver,
    /// Become writable.
    Promote {
        /// How many acknowledgements commits wait for.
        required_acks: u32,
        /// PostgreSQL: the number of the new timeline. `None` means the server's current timeline plus one.
        timeline: Option<u32>,
    },
    /// Prepare a quick shutdown for a switchover, while writes continue.
    PrepareStop,
    /// Stop writes for a switchover, and take the final position.
    Demote,
    /// Block writes without completing commits that wait for a replica. The server is killed afterwards in any case.
    SoftFence,
    /// Stop cleanly.
    Stop,
    /// Allow client connections.
    Admit,
    /// For an in-place restore, a major upgrade or their rollback: replace the data directory with the staged one, and keep the
    /// old one. Leaves the server stopped. It is idempotent, and is refused only if no directory is staged.
    TakeIn {
        /// The version number of the current data. Each in-place restore creates a new version.
        now: u64,
        /// The data version after the swap.
        life: u64,
        /// The data are newly restored, rather than retained by an earlier swap.
        new: bool,
    },
    /// Replace the data with a clone, or rewind them. Leaves the server stopped.
    Reclone {
        donor: MemberId,
        /// Use `pg_rewind` instead of a full clone. A failed rewind leaves the data unusable, unless it was rejected before it
        /// changed anything.
        rewind: bool,
    },
}

/// How to help a starting PostgreSQL server that needs more WAL before it accepts connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StartupAction {
    #[default]
    None,
    /// Check whether this primary is writable: see [`super::Input::Serves`].
    Find(MemberId),
    /// Stream from this primary, without acknowledging.
    Receive(MemberId),
    /// [`Op::EndRecovery`].
    EndRecovery,
}

/// How an operation ended.
#[derive(Clone, Debug)]
pub enum OpOutcome {
    Done,
    /// The server's position after `Start`, `Freeze` or `Stop`. After `Stop`, if `unfit` is `None`, every transaction up to this
    /// position is applied and on disk.
    Held {
        /// Includes transactions that are received but not applied.
        position: Position,
        /// The server UUID (MySQL) or server ID (MariaDB) in its GTIDs.
        origin: String,
        /// PostgreSQL's system identifier.
        system_id: String,
        /// Why the server is ineligible for promotion.
        unfit: Option<Ineligible>,
    },
    /// `Start`: the server has replayed all its WAL and waits for more. Only [`StartupAction::EndRecovery`] helps.
    Waits,
    /// `Demote`: the server is fenced or stopped. `position` is its final position, if known.
    Final {
        position: Option<Position>,
        /// Whether the server process has ended.
        stopped: bool,
    },
    Failed {
        reason: String,
        /// The operation was rejected before it changed anything.
        refused: bool,
        /// The history has diverged, so only a reclone helps.
        diverged: bool,
        /// The operation may have taken effect, or may still do so.
        unknown: bool,
    },
}

/// The last observed status of the server.
#[derive(Clone, Debug, PartialEq)]
pub struct ServerFacts {
    /// Whether the server reports itself as writable.
    pub writable: bool,
    /// Includes transactions that are received but not applied.
    pub position: Position,
    /// The server UUID (MySQL) or server ID (MariaDB) in its GTIDs.
    pub origin: String,
    /// PostgreSQL's system identifier.
    pub system_id: String,
    pub version: String,
    /// The replication connection. `None` if the receiver is stopped.
    pub receiver: Option<Receiver>,
    /// Whether the receiver can acknowledge.
    pub acknowledges: bool,
    /// Whether the receiver stopped because the histories have diverged.
    pub diverged: bool,
    /// The receiver's error.
    pub error: String,
    /// The apply lag.
    pub lag_ms: u64,
    /// The number of transactions received but not applied: see [`crate::message::Report::unapplied`].
    pub unapplied: Option<u64>,
    /// Bytes of relay log or WAL that are received and not applied.
    pub unapplied_bytes: Option<u64>,
    /// Whether the server accepts client connections.
    pub open: bool,
    /// An opaque marker of the replicas' acknowledgements, set while commits wait for them. An unchanged value means no progress.
    pub waits_at: Option<String>,
    /// The primary's certificate has changed, so the receiver must be reconfigured.
    pub outdated: bool,
}

impl ServerFacts {
    /// Whether the server is connected to its primary.
    #[must_use]
    pub fn streams(&self) -> bool {
        self.receiver.is_some_and(|receiver| receiver.connected)
    }

    pub(super) fn backlog(&self) -> Option<Backlog> {
        // PostgreSQL's positions count bytes, so use the byte count where there is no transaction count.
        let pending = self.unapplied.or(self.unapplied_bytes)?;
        let applied = self.position.amount().saturating_sub(pending);
        Some(Backlog { applied, pending, pending_bytes: self.unapplied_bytes.unwrap_or(0) })
    }
}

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
