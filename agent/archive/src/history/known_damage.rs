//! Reads the catalog despite damaged objects. A [`BackupHistory`] and its clones remember each damaged object that they find.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use regent_core::Reason;
use serde::de::DeserializeOwned;

use super::BackupHistory;
use crate::damage::Damage;
use crate::error::Error;
use crate::layout::name;

/// The damaged objects found so far, by name.
#[derive(Clone, Debug, Default)]
pub(super) struct KnownDamage(Arc<Mutex<BTreeMap<String, Damage>>>);

impl KnownDamage {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Damage>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl BackupHistory {
    /// Remembers a damaged object, so that later restore plans avoid it.
    pub(crate) fn note_damage(&self, damage: Damage) {
        self.damage.lock().insert(damage.object.clone(), damage);
    }

    pub(crate) fn known_damage(&self) -> Vec<Damage> {
        self.damage.lock().values().cloned().collect()
    }

    pub(crate) fn is_damaged(&self, object: &str) -> bool {
        self.damage.lock().contains_key(object)
    }

    /// The same history, without the damage that was noted so far.
    pub(crate) fn without_known_damage(&self) -> Self {
        Self { damage: KnownDamage::default(), ..self.clone() }
    }

    /// Returns `None` for a damaged object, and records the damage. Also `None` for a missing object, which may just have expired.
    pub(crate) fn tolerate_unreadable<T>(&self, result: Result<T, Error>) -> Result<Option<T>, Error> {
        match result {
            Err(Error::Missing { .. }) => Ok(None),
            Err(Error::Damaged { name, why }) => {
                self.note_damage(Damage::new(&name, &why));
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    pub(crate) async fn find_record<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, Error> {
        self.tolerate_unreadable(self.repo.get_json(name).await)
    }

    /// Fails if the repository denied access to an object and also denies access to the history record. The credentials are then
    /// at fault. This is not reported as damage, because a new backup would not help.
    pub(crate) async fn check_access(&self) -> Result<(), Error> {
        if self
            .known_damage()
            .iter()
            .any(|damage| damage.object != name::HISTORY && damage.causes().has(Reason::RepositoryRefused))
            && let Err(Error::Damaged { why, .. }) = self.repo.get(name::HISTORY).await
            && regent_core::Reasons::parse(&why).has(Reason::RepositoryRefused)
        {
            return Err(Error::Refused { store: self.repo.url().to_owned(), why });
        }
        Ok(())
    }
}
