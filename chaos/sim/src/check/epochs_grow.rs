//! Checks that committed epochs increase by one, and that no server becomes writable in an old or already used epoch.

use regent_core::{Epoch, MemberId};

/// The newest committed epoch, and the newest epoch with a writable server.
#[derive(Debug, Default)]
pub struct EpochsGrow {
    committed_epoch: Epoch,
    last_writer: Option<(Epoch, MemberId)>,
}

impl EpochsGrow {
    /// Sets the newest committed epoch without a check, because a recovery from quorum loss skips epochs on purpose.
    pub fn reset_to(&mut self, epoch: Epoch) {
        self.committed_epoch = epoch;
    }

    /// A promotion was committed. Fails unless `epoch` is the next one.
    pub fn on_commit(&mut self, epoch: Epoch) -> Result<(), String> {
        let expected = self.committed_epoch.next();
        self.committed_epoch = epoch;
        if epoch == expected { Ok(()) } else { Err(format!("{epoch} was committed, {expected} was due")) }
    }

    /// Fails if `epoch` is outdated, uncommitted, or already used by another server.
    pub fn on_writable(&mut self, member: MemberId, epoch: Epoch) -> Result<(), String> {
        if let Some((newest, by)) = self.last_writer
            && (newest > epoch || (newest == epoch && by != member))
        {
            return Err(format!("{member} opens in {epoch} after {by} in {newest}"));
        }
        self.last_writer = Some((epoch, member));
        if epoch > self.committed_epoch { Err(format!("{member} opens in {epoch}, which nobody committed")) } else { Ok(()) }
    }
}
