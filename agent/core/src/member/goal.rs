//! The desired state of the server.

use crate::ids::{Ballot, Epoch, MemberId};
use crate::position::Position;

/// The state that the last accepted order requires.
#[derive(Clone, Debug, PartialEq)]
pub enum Goal {
    /// Nothing was ordered yet.
    None,
    /// Initialise the cluster's first database: see [`crate::message::Order::Initialise`].
    Initialise,
    /// Stop replicating for a failover and report the position: see [`crate::message::Order::Freeze`].
    Freeze {
        ballot: Ballot,
        /// The freeze covers all epochs up to this one.
        epoch: Epoch,
        /// Keep receiving up to this position before replication stops.
        reach: Option<Position>,
        /// The orders that await an answer.
        tokens: Vec<u64>,
    },
    /// Replicate from `primary`: see [`crate::message::Order::Follow`].
    Follow { epoch: Epoch, primary: MemberId },
    /// Run as primary: see [`crate::message::Order::Promote`].
    Serve {
        epoch: Epoch,
        /// How many acknowledgements commits must wait for.
        required_acks: u32,
    },
    /// Stop writes for a switchover: see [`crate::message::Order::Demote`].
    Demote {
        epoch: Epoch,
        /// The order that awaits an answer.
        token: u64,
        /// Whether [`super::Op::PrepareStop`], which runs while writes continue, has ended.
        prepared: bool,
    },
}
