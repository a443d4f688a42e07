//! Checks that the key decrypts what a restore needs, before hours are spent on it.

use super::Place;
use super::pieces::split;
use crate::catalogue::Plan;
use crate::error::Error;
use crate::layout::{Piece, name};
use crate::seal;

/// Bytes in which the beginning of what is encrypted is found.
const START: u64 = 64 << 10;

// === impl Place ===

impl Place {
    /// Looks at the beginning of a plan's base, and of the first and the last piece of its log: keys may have changed in between.
    ///
    /// # Errors
    ///
    /// There is no key, or only its public part, or it is another one; something is missing, or the store cannot be read.
    pub async fn see_key(&self, plan: &Plan) -> Result<(), Error> {
        let base = async {
            let part = name::part(&plan.base, 0);
            let start = self.store.get_start(&part, START).await?;
            seal::opens(&start, self.store.key()).map_err(|why| Error::damaged(&part, why))
        };
        let (base, first, last) =
            tokio::join!(base, self.check_piece_key(plan.pieces.first()), self.check_piece_key(plan.pieces.last()));
        base.and(first).and(last)
    }

    async fn check_piece_key(&self, piece: Option<&Piece>) -> Result<(), Error> {
        let Some(name) = piece.map(|piece| name::piece(piece.reign, piece.number)) else { return Ok(()) };
        let start = self.store.get_start(&name, START).await?;
        // The header may be longer than what was read.
        let Ok((_, sealed)) = split(&name, &start) else { return Ok(()) };
        seal::opens(sealed, self.store.key()).map_err(|why| Error::damaged(&name, why))
    }
}
