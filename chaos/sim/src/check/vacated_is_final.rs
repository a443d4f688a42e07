//! Checks that a server is never writable again in an epoch that its member has reported as vacated (given up).

use std::collections::BTreeMap;

use regent_core::{Epoch, MemberId};

/// The newest epoch that each member has reported as vacated.
#[derive(Debug, Default)]
pub struct VacatedIsFinal {
    vacated: BTreeMap<MemberId, Epoch>,
}

impl VacatedIsFinal {
    pub fn on_vacate(&mut self, member: MemberId, epoch: Epoch) {
        let newest = self.vacated.entry(member).or_default();
        *newest = (*newest).max(epoch);
    }

    /// The server becomes writable or acknowledges a write. Fails if the member has vacated `epoch`.
    pub fn on_write(&self, member: MemberId, epoch: Epoch) -> Result<(), String> {
        match self.vacated.get(&member) {
            Some(vacated) if epoch <= *vacated => Err(format!("{member} writes in {epoch}, it had vacated {vacated}")),
            _ => Ok(()),
        }
    }
}
