//! The desired state of the server.

use crate::ids::{Ballot, Epoch, MemberId};
use crate::position::Position;

/// What the newest obeyed order wants.
#[derive(Clone, Debug, PartialEq)]
pub enum Goal {
    /// Nothing was ordered yet.
    None,
    /// See [`crate::message::Order::Initialise`].
    Initialise,
    /// See [`crate::message::Order::Freeze`].
    Freeze {
        /// The promise.
        ballot: Ballot,
        /// The promise.
        epoch: Epoch,
        /// Receive up to this first.
        reach: Option<Position>,
        /// Whom to answer.
        tokens: Vec<u64>,
    },
    /// See [`crate::message::Order::Follow`].
    Follow {
        /// The epoch.
        epoch: Epoch,
        /// Its primary.
        primary: MemberId,
    },
    /// See [`crate::message::Order::Promote`].
    Serve {
        /// The epoch.
        epoch: Epoch,
        /// The wait to put in force.
        required_acks: u32,
    },
    /// See [`crate::message::Order::Demote`].
    Demote {
        /// The epoch.
        epoch: Epoch,
        /// Whom to answer.
        token: u64,
        /// Whether the stop was prepared, while writes went on.
        prepared: bool,
    },
}
