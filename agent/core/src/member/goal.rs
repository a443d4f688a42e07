//! The desired state of the server.

use crate::ids::{Ballot, Epoch, MemberId};
use crate::position::Position;

/// The state that the last accepted order requires.
#[derive(Clone, Debug, PartialEq)]
pub enum Goal {
    /// Nothing was ordered yet.
    None,
    /// See [`crate::message::Order::Initialise`].
    Initialise,
    /// See [`crate::message::Order::Freeze`].
    Freeze {
        ballot: Ballot,
        /// The freeze covers all epochs up to this one.
        epoch: Epoch,
        /// The position to receive before freezing.
        reach: Option<Position>,
        /// The orders that await an answer.
        tokens: Vec<u64>,
    },
    /// See [`crate::message::Order::Follow`].
    Follow { epoch: Epoch, primary: MemberId },
    /// See [`crate::message::Order::Promote`].
    Serve {
        epoch: Epoch,
        /// How many acknowledgements commits must wait for.
        required_acks: u32,
    },
    /// See [`crate::message::Order::Demote`].
    Demote {
        epoch: Epoch,
        /// The order that awaits an answer.
        token: u64,
        /// Whether the preparation, which runs while writes continue, has ended.
        prepared: bool,
    },
}
