//! Plans a restore that avoids damaged repository objects. The restore, its dry run and the backup status all use this plan.

use super::Outline;
use crate::catalogue::{Plan, RecoveryTarget, Refusal};
use crate::damage::{Damage, MISSING_REASON};
use crate::error::Error;
use crate::history::BackupHistory;
use crate::layout::{BaseId, name};
use crate::paged::chain::Chains;

impl BackupHistory {
    /// Makes later plans avoid the objects in `recorded`, without rechecking them. Entries for catalog objects, such as
    /// manifests, are ignored, because every catalog read detects that damage again.
    pub fn assume_damaged(&self, recorded: &[Damage]) {
        let is_in_log = |damage: &Damage| damage.pieces().is_some() || damage.last_indexed().is_some();
        let is_unread =
            |damage: &&Damage| damage.base_of_contents().is_some() || is_in_log(damage) || damage.object == name::HISTORY;
        recorded.iter().filter(is_unread).for_each(|damage| self.note_damage(damage.clone()));
    }

    /// Makes later plans avoid an object that a download could not read.
    pub fn avoid(&self, damage: &Damage) {
        self.note_damage(damage.clone());
    }
}

impl Outline {
    /// Finds the damage that affects a restore to `target`, without downloading the backup. Returns the base backup that
    /// [`Outline::plan_restore`] then uses. `suspects` (objects recorded as damaged) are reread if needed, because they may have
    /// been repaired.
    pub async fn check(&mut self, target: &RecoveryTarget, suspects: &[Damage]) -> Result<Result<BaseId, Refusal>, Error> {
        let checked = self.check_once(target, suspects).await;
        if self.reread_if_stale(&checked).await? { self.check_once(target, suspects).await } else { checked }
    }

    async fn check_once(&mut self, target: &RecoveryTarget, suspects: &[Damage]) -> Result<Result<BaseId, Refusal>, Error> {
        loop {
            self.load_for_target(target).await?;
            let (planned, before) = (self.catalogue.plan_restore(target), self.history.known_damage());
            match &planned {
                Ok(plan) => self.find_plan_damage(plan, suspects).await?,
                Err(_) => self.recheck_suspect_bases(suspects).await?,
            }
            if self.history.known_damage() == before {
                return Ok(planned.map(|plan| plan.base));
            }
            self.rebuild(self.bases().to_vec());
            self.load_needed(crate::Catalogue::needed_for_bases).await?;
        }
    }

    /// The unusable base backups, each with the reason.
    pub fn unusable(&self) -> impl Iterator<Item = (&BaseId, &String)> {
        self.catalogue.unusable.iter()
    }

    /// The damage that some restore could run into.
    pub fn harmful_damage(&self) -> impl DoubleEndedIterator<Item = &Damage> {
        self.catalogue.harmful_damage()
    }

    /// Prevents plans from starting at this base backup. Incremental backups can still build on it.
    pub fn skip(&mut self, base: BaseId, reason: &str) {
        self.catalogue.unusable.entry(base.clone()).or_insert_with(|| reason.to_owned());
        self.skipped_bases.insert(base, reason.to_owned());
    }

    /// Skips the base backups that the key cannot decrypt. Manifests list their recipients, so the public key is enough.
    pub fn skip_undecryptable(&mut self) {
        self.history.undecryptable_bases(self.bases()).into_iter().for_each(|(id, reason)| self.skip(id, &reason));
    }

    /// Rereads the backup parts that are recorded as damaged. A [`Refusal`] suggests the nearest restorable times, and those must
    /// not rely on a damaged backup.
    async fn recheck_suspect_bases(&self, suspects: &[Damage]) -> Result<(), Error> {
        let unread = suspects.iter().filter(|suspect| !suspect.harmless && !self.history.is_damaged(&suspect.object));
        for suspect in unread.filter(|suspect| suspect.base().is_some()) {
            self.history.recheck(suspect).await?.into_iter().for_each(|damage| self.history.note_damage(damage));
        }
        self.history.check_access().await
    }

    async fn find_plan_damage(&self, plan: &Plan, suspects: &[Damage]) -> Result<(), Error> {
        let (history, chains) = (&self.history, Chains::new(self.bases()));
        for base in chains.chain_of(&plan.base) {
            for number in history.absent_parts(&base.id, &base.manifest).await? {
                if !history.note_damaged_part(Damage::new(&name::part(&base.id, number), MISSING_REASON)).await? {
                    return Ok(());
                }
            }
        }
        let is_needed = |suspect: &&Damage| match (suspect.base(), suspect.pieces()) {
            (Some(id), _) => chains.chain_of(&plan.base).any(|base| base.id == id),
            (_, range) => range.is_some_and(|range| plan.reads_any(&range)),
        };
        for suspect in suspects.iter().filter(|suspect| !suspect.harmless).filter(is_needed) {
            if let Some(damage) = history.recheck(suspect).await?
                && !history.note_damaged_part(damage).await?
            {
                return Ok(());
            }
        }
        // A member with only the public key skips this check, so that it still reports what the secret key's owner can restore.
        if history.repo.can_restore()
            && let Err(error) = history.check_key(plan).await
        {
            let suspect = Damage::from_error(&error).ok_or(error)?;
            // A flipped bit can look like a wrong key, so verify the checksum to tell them apart.
            history.note_damage(history.recheck(&suspect).await?.unwrap_or(suspect));
        }
        Ok(())
    }
}
