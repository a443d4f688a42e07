//! Model of durability: sync set, minimum promotion position, freeze, promotion and rejoin (docs/development/failover-protocol.md).
//!
//! ```text
//!   coordinator ──ballot──► Freeze / Follow / Promote ──► members (record, server, history)
//!        │ replies ◄──────────────────────────────────────────┘
//!        └─ Appoint ─┐
//!   primary ─SetSync─┴─► Raft: one atomic log, compare-and-swap
//! ```
//!
//! The model makes two assumptions. *The lease is correct*: no epoch is declared over while its primary may still write.
//! [`crate::lease`] checks that. *Clients are acknowledged immediately*: a write counts as acknowledged as early as possible. No
//! decision depends on the acknowledgements, so this is the worst case.
//!
//! Orders and proposals may be delayed, lost, duplicated and reordered. An order can be delivered for as long as a member would
//! accept it, and any reply may go uncounted.

mod coordinator;
mod describe;
mod invariants;
mod orders;
mod primary;
mod replica;
mod state;

pub use state::Data;

use crate::explore::{Model, Step};
use crate::options::Bounds;
use crate::safeguard::Safeguards;

#[derive(Clone, Copy, Debug)]
pub struct DataModel {
    pub bounds: Bounds,
    pub safeguards: Safeguards,
}

/// The transitions out of one state.
pub(crate) type Steps = Vec<Step<Data>>;

impl Model for DataModel {
    type State = Data;

    fn initial(&self) -> Data {
        Data::initial(&self.bounds)
    }

    fn steps(&self, state: &Data) -> Steps {
        let mut steps = Steps::with_capacity(32);
        self.coordinator_steps(state, &mut steps);
        for member in 0..self.bounds.databases() {
            self.order_steps(state, member, &mut steps);
            self.replica_steps(state, member, &mut steps);
            self.primary_steps(state, member, &mut steps);
        }
        for step in &mut steps {
            self.normalize(&mut step.next);
        }
        steps
    }

    fn violated(&self, state: &Data) -> Option<&'static str> {
        invariants::violated(self, state)
    }

    fn symmetries(&self, state: &Data) -> Vec<Data> {
        state.symmetries(&self.bounds)
    }

    fn is_recovered(&self, state: &Data) -> bool {
        invariants::is_recovered(self, state)
    }

    fn describe(&self, state: &Data) -> String {
        describe::describe(state, &self.bounds)
    }
}
