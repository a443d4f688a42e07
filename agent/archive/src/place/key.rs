//! Checks that the key decrypts what a restore needs, before hours are spent on it.

use super::Place;
use super::pieces::split;
use crate::catalogue::Plan;
use crate::error::Error;
use crate::layout::name;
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
        let part = name::part(&plan.base, 0);
        let start = self.store.get_start(&part, START).await?;
        seal::opens(&start, self.store.key()).map_err(|why| Error::damaged(&part, why))?;
        for piece in plan.pieces.first().into_iter().chain(plan.pieces.last()) {
            let name = name::piece(piece.reign, piece.number);
            let start = self.store.get_start(&name, START).await?;
            // What is known of a piece stands before it, and may be longer.
            let Ok((_, sealed)) = split(&name, &start) else { continue };
            seal::opens(sealed, self.store.key()).map_err(|why| Error::damaged(&name, why))?;
        }
        Ok(())
    }
}
