//! Where acknowledged writes are: sync set, floor, freeze, appointment, rejoin (docs/development/failover-protocol.md).
//!
//! ```text
//!   coordinator ──ballot──► Freeze / Follow / Promote ──► members (record, server, history)
//!        │ answers ◄──────────────────────────────────────────┘
//!        └─ Appoint ─┐
//!   primary ─SetSync─┴─► Raft: one atomic log, compare-and-swap
//! ```
//!
//! Two abstractions. *The lease is right*: an epoch whose holder may still write is not called over; the model [`crate::lease`]
//! answers for that. *Clients are told at once*: a write counts as acknowledged at the first instant at which it could be; the
//! acknowledgements decide nothing, so that this is the worst case.
//!
//! Orders and proposals may be late, lost, doubled and in any order: an order can be delivered as long as a member would obey
//! it, an answer may be left out of what is counted.

mod coordinator;
mod describe;
mod follow;
mod invariants;
mod orders;
mod primary;
mod state;

pub use state::Data;

use crate::explore::{Model, Step};
use crate::options::Bounds;
use crate::safeguard::Safeguards;

/// The model of the data.
#[derive(Clone, Copy, Debug)]
pub struct DataModel {
    /// How far it goes.
    pub bounds: Bounds,
    /// What is switched on.
    pub safeguards: Safeguards,
}

/// The steps that are being gathered of one state.
pub(crate) type Steps = Vec<Step<Data>>;

// === impl Model ===

impl Model for DataModel {
    type State = Data;

    fn initial(&self) -> Data {
        Data::first(&self.bounds)
    }

    fn steps(&self, state: &Data) -> Steps {
        let mut steps = Steps::with_capacity(32);
        self.coordinate(state, &mut steps);
        for member in 0..self.bounds.databases() {
            self.obey(state, member, &mut steps);
            self.replicate(state, member, &mut steps);
            self.serve(state, member, &mut steps);
        }
        for step in &mut steps {
            self.settle(&mut step.next);
        }
        steps
    }

    fn broken(&self, state: &Data) -> Option<&'static str> {
        invariants::broken(self, state)
    }

    fn twins(&self, state: &Data) -> Vec<Data> {
        state.twins(&self.bounds)
    }

    fn is_well(&self, state: &Data) -> bool {
        invariants::is_well(self, state)
    }

    fn describe(&self, state: &Data) -> String {
        describe::describe(state, &self.bounds)
    }
}
