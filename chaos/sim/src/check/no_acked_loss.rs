//! Every acknowledged write is on every later appointed primary.

use std::collections::BTreeSet;

use regent_core::{Epoch, MemberId};

use crate::server::WriteId;

/// What clients were told.
#[derive(Debug, Default)]
pub struct NoAckedLoss {
    acked: BTreeSet<WriteId>,
}

// === impl NoAckedLoss ===

impl NoAckedLoss {
    /// The operator has chosen which writes count from now on. Returns those that counted before.
    pub fn replace(&mut self, writes: BTreeSet<WriteId>) -> BTreeSet<WriteId> {
        std::mem::replace(&mut self.acked, writes)
    }

    /// How many writes were acknowledged.
    #[must_use]
    pub fn count(&self) -> usize {
        self.acked.len()
    }

    /// `member` acknowledges in `epoch`, while `newest` is the newest epoch and its primary holds `held`.
    ///
    /// # Errors
    /// A newer epoch has begun without this write.
    pub fn acknowledged(
        &mut self,
        (member, epoch): (MemberId, Epoch),
        id: WriteId,
        newest: Epoch,
        held: &BTreeSet<WriteId>,
    ) -> Result<(), String> {
        self.acked.insert(id);
        if newest > epoch && !held.contains(&id) {
            return Err(format!("{member} acknowledges write {id} in {epoch}, {newest} has begun without it"));
        }
        Ok(())
    }

    /// `member`, which holds `held`, was appointed.
    ///
    /// # Errors
    /// What it lacks.
    pub fn appointed(&self, member: MemberId, epoch: Epoch, held: &BTreeSet<WriteId>) -> Result<(), String> {
        let lost: Vec<&WriteId> = self.acked.difference(held).take(5).collect();
        if lost.is_empty() { Ok(()) } else { Err(format!("{member} was appointed in {epoch} without acknowledged {lost:?}")) }
    }
}
