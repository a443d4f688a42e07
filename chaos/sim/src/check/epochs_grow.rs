//! Epochs only grow: in the state one by one, on the servers never back, never two servers in one.

use regent_core::{Epoch, MemberId};

/// The newest of each.
#[derive(Debug, Default)]
pub struct EpochsGrow {
    committed: Epoch,
    written: Option<(Epoch, MemberId)>,
}

// === impl EpochsGrow ===

impl EpochsGrow {
    /// One member continues alone from `epoch`.
    pub fn continued_from(&mut self, epoch: Epoch) {
        self.committed = epoch;
    }

    /// An appointment was committed.
    ///
    /// # Errors
    /// It was not the next.
    pub fn committed(&mut self, epoch: Epoch) -> Result<(), String> {
        let expected = self.committed.next();
        self.committed = epoch;
        if epoch == expected { Ok(()) } else { Err(format!("{epoch} was committed, {expected} was due")) }
    }

    /// A server opened for writes.
    ///
    /// # Errors
    /// In an older epoch than another, or in another's.
    pub fn opened(&mut self, member: MemberId, epoch: Epoch) -> Result<(), String> {
        if let Some((newest, by)) = self.written
            && (newest > epoch || (newest == epoch && by != member))
        {
            return Err(format!("{member} opens in {epoch} after {by} in {newest}"));
        }
        self.written = Some((epoch, member));
        if epoch > self.committed { Err(format!("{member} opens in {epoch}, which nobody committed")) } else { Ok(()) }
    }
}
