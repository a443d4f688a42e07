//! Model of durability. It covers sync set changes, freezes, promotions and rejoins (docs/development/failover-protocol.md). The
//! *sync set* is the set of replicas that may acknowledge commits. A *freeze* stops a replica from receiving during a failover.
//! The *minimum promotion position* is the set of writes that every candidate for promotion must have. The *coordinator* is the
//! Raft leader, which runs failovers. A *ballot* numbers each election or failover attempt.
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
//! The coordinator's orders to members, and Raft proposals, may be delayed, lost, duplicated and reordered. An order can be
//! delivered for as long as a member would accept it, and any reply may be lost.
//!
//! Its clusters range from two members and a witness to four members. It also covers cancelled failovers, `Degraded`, rewinds, reclones,
//! a change of coordinator, and reboots that lose unsynced data. It checks `no_acknowledged_write_is_lost`, `one_writer`,
//! `a_promise_is_kept` and `only_the_set_can_acknowledge`.

mod coordinator;
mod describe;
mod invariants;
mod orders;
mod primary;
mod replica;
mod state;
mod strict;

pub use state::DataState;

use crate::explore::{Model, Step};
use crate::options::Bounds;
use crate::safeguard::Safeguards;

#[derive(Clone, Copy, Debug)]
pub struct DataModel {
    pub bounds: Bounds,
    pub safeguards: Safeguards,
}

/// The transitions out of one state.
pub(crate) type Steps = Vec<Step<DataState>>;

impl Model for DataModel {
    type State = DataState;

    fn initial(&self) -> DataState {
        DataState::initial(&self.bounds)
    }

    fn steps(&self, state: &DataState) -> Steps {
        let mut steps = Steps::with_capacity(32);
        self.coordinator_steps(state, &mut steps);
        for member in 0..self.bounds.database_count() {
            self.order_steps(state, member, &mut steps);
            self.replica_steps(state, member, &mut steps);
            self.primary_steps(state, member, &mut steps);
            if self.bounds.strict {
                self.strict_steps(state, member, &mut steps);
            }
        }
        for step in &mut steps {
            self.normalize(&mut step.next);
        }
        steps
    }

    fn violated_invariant(&self, state: &DataState) -> Option<&'static str> {
        invariants::first_violation(self, state)
    }

    fn symmetries(&self, state: &DataState) -> Vec<DataState> {
        state.symmetries(&self.bounds)
    }

    fn is_recovered(&self, state: &DataState) -> bool {
        invariants::is_recovered(self, state)
    }

    fn describe(&self, state: &DataState) -> String {
        describe::describe(state, &self.bounds)
    }
}
