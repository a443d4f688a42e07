//! Exhaustive models of the protocol. They explore every order of events on a few members, within bounds.
//!
//! Time and data have separate models, because their state counts would multiply. [`lease`] models clocks and lease grants.
//! [`data`] models replication and failover, and assumes that the lease is correct. The search is breadth first ([`explore`]), so
//! it finds a shortest counterexample. Disabling any safeguard ([`safeguard`]) must produce a counterexample.
//!
//! The models are written from the protocol, not from the code, and check the protocol itself. `chaos/sim` runs the real code to
//! check that it follows the protocol.

pub mod arguments;
pub mod data;
pub mod explore;
pub mod fencing;
mod fingerprint;
pub mod lease;
pub mod options;
pub mod report;
pub mod safeguard;

pub use data::DataModel;
pub use explore::{Limits, Model, Outcome, Violation, explore};
pub use lease::LeaseModel;
pub use options::Bounds;
pub use safeguard::{Part, Safeguard, Safeguards};

/// Explores the model that `part` selects.
#[must_use]
pub fn check(part: Part, bounds: Bounds, safeguards: Safeguards, limits: Limits) -> Outcome {
    match part {
        Part::Data => explore(&DataModel { bounds, safeguards }, limits),
        Part::Fencing => explore(&fencing::FencingModel { bounds, safeguards }, limits),
        Part::Lease => explore(&LeaseModel { bounds, safeguards }, limits),
    }
}
