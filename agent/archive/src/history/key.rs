//! Checks that the key decrypts what a restore needs, before the restore spends hours downloading.

use regent_core::Reason;

use super::BackupHistory;
use super::envelope::Envelope;
use crate::catalogue::{BaseBackup, Plan};
use crate::error::Error;
use crate::layout::{BaseId, Piece, name};
use crate::object_codec;

/// Bytes read from the start of an object to get its encryption header.
const PREFIX_LEN: u64 = 64 << 10;

impl BackupHistory {
    /// The backups that are encrypted to none of the configured keys, each with an error message.
    pub(super) fn undecryptable_bases(&self, bases: &[BaseBackup]) -> Vec<(BaseId, String)> {
        let keys = self.repo.recipients();
        let others =
            bases.iter().filter(|base| !base.manifest.recipients.is_empty() && base.manifest.recipients.is_disjoint(&keys));
        others
            .map(|base| (base.id.clone(), Reason::BackupKeyInvalid.tag("it needs a key that the key file does not have")))
            .collect()
    }

    /// Tests the key on a plan's base backup and on its first and last log chunk, because the key may have changed in between.
    ///
    /// # Errors
    ///
    /// The secret key is missing or wrong, an object is missing, or the repository cannot be read.
    pub async fn check_key(&self, plan: &Plan) -> Result<(), Error> {
        let base = async {
            // Test the last part, which every restore reads. The first may hold only page hashes.
            let part = name::part(&plan.base, self.manifest(&plan.base).await?.parts.saturating_sub(1));
            let start = self.repo.get_prefix(&part, PREFIX_LEN).await?;
            object_codec::check_key(&start, self.repo.key()).map_err(|reason| Error::damaged(&part, reason))
        };
        let mut pieces = plan.needed_pieces().iter().filter(|piece| !piece.is_idle());
        let (base, first, last) =
            tokio::join!(base, self.check_piece_key(pieces.next()), self.check_piece_key(pieces.next_back()));
        base.and(first).and(last)
    }

    async fn check_piece_key(&self, piece: Option<&Piece>) -> Result<(), Error> {
        let Some(name) = piece.map(|piece| name::piece(piece.reign, piece.number)) else { return Ok(()) };
        let start = self.repo.get_prefix(&name, PREFIX_LEN).await?;
        // Skip the check if the header is longer than the prefix that was read.
        let Ok((.., encoded)) = Envelope::split(&name, &start) else { return Ok(()) };
        object_codec::check_key(encoded, self.repo.key()).map_err(|reason| Error::damaged(&name, reason))
    }
}
