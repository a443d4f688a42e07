//! Checks that the key decrypts what a restore needs, before hours are spent on it.

use regent_core::Reason;

use super::Place;
use super::envelope::Envelope;
use crate::catalogue::{Base, Plan};
use crate::error::Error;
use crate::layout::{BaseId, Piece, name};
use crate::seal;

/// Bytes in which the beginning of what is encrypted is found.
const START: u64 = 64 << 10;

// === impl Place ===

impl Place {
    /// The backups that are encrypted to none of this store's keys, each with that reason.
    pub(super) fn with_other_keys(&self, bases: &[Base]) -> Vec<(BaseId, String)> {
        let keys = self.store.recipients();
        let others =
            bases.iter().filter(|base| !base.manifest.recipients.is_empty() && base.manifest.recipients.is_disjoint(&keys));
        others
            .map(|base| (base.id.clone(), Reason::BackupKeyInvalid.tag("it needs a key that the key file does not have")))
            .collect()
    }

    /// Looks at the beginning of a plan's base, and of the first and the last piece of its log: keys may have changed in between.
    ///
    /// # Errors
    ///
    /// There is no key, or only its public part, or it is another one; something is missing, or the store cannot be read.
    pub async fn see_key(&self, plan: &Plan) -> Result<(), Error> {
        let base = async {
            // Every restore reads the last part. The first may hold only page hashes.
            let part = name::part(&plan.base, self.manifest(&plan.base).await?.parts.saturating_sub(1));
            let start = self.store.get_start(&part, START).await?;
            seal::opens(&start, self.store.key()).map_err(|why| Error::damaged(&part, why))
        };
        let mut read = plan.needed().iter().filter(|piece| !piece.is_idle());
        let (base, first, last) = tokio::join!(base, self.check_piece_key(read.next()), self.check_piece_key(read.next_back()));
        base.and(first).and(last)
    }

    async fn check_piece_key(&self, piece: Option<&Piece>) -> Result<(), Error> {
        let Some(name) = piece.map(|piece| name::piece(piece.reign, piece.number)) else { return Ok(()) };
        let start = self.store.get_start(&name, START).await?;
        // The header may be longer than what was read.
        let Ok((.., sealed)) = Envelope::split(&name, &start) else { return Ok(()) };
        seal::opens(sealed, self.store.key()).map_err(|why| Error::damaged(&name, why))
    }
}
