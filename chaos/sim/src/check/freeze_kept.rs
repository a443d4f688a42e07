//! Checks freezes, the orders to stop replicating for a failover. After replying to one, a member must not receive, write or
//! discard data, even across restarts. Only an order with the same or a newer ballot (failover attempt number) lifts the freeze.

use std::collections::BTreeMap;

use regent_core::{Ballot, Epoch, MemberId};

/// The freezes that members have confirmed and that are still in effect.
#[derive(Debug, Default)]
pub struct FreezeKept {
    frozen: BTreeMap<MemberId, (Ballot, Epoch)>,
}

impl FreezeKept {
    /// The member has sent its reply to a freeze.
    pub fn on_freeze(&mut self, member: MemberId, ballot: Ballot, epoch: Epoch) {
        self.frozen.insert(member, (ballot, epoch));
    }

    /// The member has accepted an order to follow or promote. Fails if its ballot is older than the freeze.
    pub fn on_order(&mut self, member: MemberId, ballot: Ballot) -> Result<(), String> {
        match self.frozen.remove(&member) {
            Some((promised, _)) if ballot < promised => {
                Err(format!("{member} obeys an order of {ballot}, it had promised {promised}"))
            }
            _ => Ok(()),
        }
    }

    /// The server receives or discards data. Fails if the member is frozen.
    pub fn on_data_change(&self, member: MemberId, action: &str) -> Result<(), String> {
        match self.frozen.get(&member) {
            Some((ballot, epoch)) => Err(format!("{member} {action}, it had promised {ballot} for {epoch}")),
            None => Ok(()),
        }
    }

    /// Fails if the member is frozen for `epoch` or a newer one.
    pub fn on_writable(&self, member: MemberId, epoch: Epoch) -> Result<(), String> {
        match self.frozen.get(&member) {
            Some((ballot, frozen)) if epoch <= *frozen => Err(format!("{member} opens in {epoch}, it had promised {ballot}")),
            _ => Ok(()),
        }
    }
}
