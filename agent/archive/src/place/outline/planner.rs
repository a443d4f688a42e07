//! Plans a restore around damage. The restore, its dry run and the backup status all use this plan.

use super::Outline;
use crate::catalogue::{Plan, Refusal, Wish};
use crate::damage::{Damage, MISSING};
use crate::error::Error;
use crate::layout::{BaseId, name};
use crate::paged::chain::Chains;
use crate::place::Place;

impl Place {
    /// Takes recorded damage for granted. Damage to the catalog itself shows whenever the catalog is read.
    pub fn assume(&self, recorded: &[Damage]) {
        let is_in_log = |damage: &Damage| damage.pieces().is_some() || damage.indexed().is_some();
        let is_unread = |damage: &&Damage| damage.contents_of().is_some() || is_in_log(damage) || damage.object == name::FOUNDING;
        recorded.iter().filter(is_unread).for_each(|damage| self.note(damage.clone()));
    }

    /// Makes later plans avoid an object that a download could not read.
    pub fn avoid(&self, damage: &Damage) {
        self.note(damage.clone());
    }
}

impl Outline {
    /// Finds the damage that `wish` would run into, as far as that takes no download of the backup. Returns the base backup that
    /// [`Outline::answer`] then uses. The `suspects` that it needs are read again, because they may have been repaired.
    pub async fn check(&mut self, wish: &Wish, suspects: &[Damage]) -> Result<Result<BaseId, Refusal>, Error> {
        let checked = self.check_as_read(wish, suspects).await;
        if self.reread_if_stale(&checked).await? { self.check_as_read(wish, suspects).await } else { checked }
    }

    async fn check_as_read(&mut self, wish: &Wish, suspects: &[Damage]) -> Result<Result<BaseId, Refusal>, Error> {
        loop {
            self.open_for(wish).await?;
            let (answer, before) = (self.catalogue.answer(wish), self.place.noted());
            match &answer {
                Ok(plan) => self.probe(plan, suspects).await?,
                Err(_) => self.probe_nearest(suspects).await?,
            }
            if self.place.noted() == before {
                return Ok(answer.map(|plan| plan.base));
            }
            self.rebuild(self.bases().to_vec());
            self.open_needed(crate::Catalogue::needed_for_bases).await?;
        }
    }

    /// Why each base backup that cannot be used is left out.
    pub fn unusable(&self) -> impl Iterator<Item = (&BaseId, &String)> {
        self.catalogue.unusable.iter()
    }

    /// The damage that some restore could run into.
    pub fn losses(&self) -> impl DoubleEndedIterator<Item = &Damage> {
        self.catalogue.losses()
    }

    /// Makes no plan start from this base backup. Incremental backups can still build on it.
    pub fn skip(&mut self, base: BaseId, why: &str) {
        self.catalogue.unusable.entry(base.clone()).or_insert_with(|| why.to_owned());
        self.skipped.insert(base, why.to_owned());
    }

    /// Skips the base backups that the store's key does not open. Their manifests tell, so the public key is enough.
    pub fn skip_other_keys(&mut self) {
        self.place.with_other_keys(self.bases()).into_iter().for_each(|(id, why)| self.skip(id, &why));
    }

    /// A refusal names the nearest restorable times, which must not lie in a damaged backup.
    async fn probe_nearest(&self, suspects: &[Damage]) -> Result<(), Error> {
        let unread = suspects.iter().filter(|suspect| !suspect.harmless && !self.place.has_noted(&suspect.object));
        for suspect in unread.filter(|suspect| suspect.base().is_some()) {
            self.place.recheck(suspect).await?.into_iter().for_each(|damage| self.place.note(damage));
        }
        self.place.check_access().await
    }

    async fn probe(&self, plan: &Plan, suspects: &[Damage]) -> Result<(), Error> {
        let (place, chains) = (&self.place, Chains::new(self.bases()));
        for base in chains.of(&plan.base) {
            for number in place.absent_parts(&base.id, &base.manifest).await? {
                if !place.note_part(Damage::new(&name::part(&base.id, number), MISSING)).await? {
                    return Ok(());
                }
            }
        }
        let is_needed = |suspect: &&Damage| match (suspect.base(), suspect.pieces()) {
            (Some(id), _) => chains.of(&plan.base).any(|base| base.id == id),
            (_, range) => range.is_some_and(|range| plan.reads_any(&range)),
        };
        for suspect in suspects.iter().filter(|suspect| !suspect.harmless).filter(is_needed) {
            if let Some(damage) = place.recheck(suspect).await?
                && !place.note_part(damage).await?
            {
                return Ok(());
            }
        }
        // A member that has only the public key still reports what the owner of the secret key can restore.
        if place.store.can_restore()
            && let Err(error) = place.see_key(plan).await
        {
            let suspect = Damage::of(&error).ok_or(error)?;
            // A flipped bit can look like another key. The checksum tells them apart.
            place.note(place.recheck(&suspect).await?.unwrap_or(suspect));
        }
        Ok(())
    }
}
