//! Who may write, and until when (docs/development/failover-protocol.md).
//!
//! ```text
//!   holder:  sends ───────────────── sent + lease ► suspended        Request: Sent ► Confirmed ► Granted
//!   leader:     round ► answers ───────────────── answered + lease + margin ► another epoch
//! ```
//!
//! Two members, each with an agent, a supervisor and a server; two agents that may lead. Time is whole ticks. No data: whoever
//! is appointed after the old epoch has ended is as good as any other, and an epoch ends by its leases or because it was vacated
//! (quorum fencing is in [`crate::data`]).

mod holder;
mod leader;
mod sole_voter;
mod state;
mod suspension;

pub use state::Lease;

use crate::explore::{Model, Step, letter};
use crate::options::Bounds;
use crate::safeguard::Safeguards;
use state::Server;

/// The model of the lease.
#[derive(Clone, Copy, Debug)]
pub struct LeaseModel {
    /// How far it goes.
    pub bounds: Bounds,
    /// What is switched on.
    pub safeguards: Safeguards,
}

/// The steps that are being gathered of one state.
pub(crate) type Steps = Vec<Step<Lease>>;

// === impl Model ===

impl Model for LeaseModel {
    type State = Lease;

    fn initial(&self) -> Lease {
        if self.bounds.sole_voter { Lease::of_sole_voter() } else { Lease::first() }
    }

    fn steps(&self, state: &Lease) -> Steps {
        let mut steps = Steps::with_capacity(16);
        self.time_passes(state, &mut steps);
        self.lead(state, &mut steps);
        self.grow(state, &mut steps);
        for member in 0..2 {
            self.hold(state, member, &mut steps);
            self.end_suspension(state, member, &mut steps);
        }
        steps
    }

    fn broken(&self, state: &Lease) -> Option<&'static str> {
        if writers(state).count() > 1 {
            return Some("one_writer");
        }
        // Before anybody else is open: the old epoch has ended when the new one is committed.
        writers(state).any(|epoch| epoch < state.agreed.epoch).then_some("the_old_epoch_is_fenced")
    }

    fn twins(&self, state: &Lease) -> Vec<Lease> {
        vec![*state]
    }

    fn is_well(&self, state: &Lease) -> bool {
        writers(state).any(|epoch| epoch == state.agreed.epoch) || state.agreed.epoch >= self.bounds.epochs
    }

    fn describe(&self, state: &Lease) -> String {
        let agreed = &state.agreed;
        let mut line = format!("epoch {} of {}", agreed.epoch, letter(agreed.primary));
        for (name, member) in (0..).zip(&state.members) {
            let server = match member.server {
                Server::Off => "off".to_owned(),
                Server::Closed => "closed".to_owned(),
                Server::Opening(epoch) => format!("about to open in {epoch}"),
                Server::Open(epoch) => format!("OPEN in {epoch}"),
                Server::Suspended(epoch) => format!("suspended in {epoch}"),
            };
            let (left, armed) = (member.lease_left, member.armed);
            line.push_str(&format!("; {} {server}, lease {left}, armed {armed}, vacated {}", letter(name), member.vacated));
        }
        let leader = &state.leader;
        let office = usize::from(leader.office);
        line.push_str(&format!(
            "; leader {} waits {} and {}",
            letter(leader.office + 23),
            leader.inherited,
            leader.granted[office]
        ));
        if leader.replacing {
            line.push_str(", replaces");
        }
        line
    }
}

/// The epochs in which servers are open.
fn writers(state: &Lease) -> impl Iterator<Item = u8> {
    state.members.iter().filter_map(|member| match member.server {
        Server::Open(epoch) => Some(epoch),
        _ => None,
    })
}
