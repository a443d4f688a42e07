//! Reads the catalog around damaged objects. A [`Place`] and its clones remember each one that they meet.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use regent_core::Reason;
use serde::de::DeserializeOwned;

use super::Place;
use crate::damage::Damage;
use crate::error::Error;
use crate::layout::name;

/// By object name.
#[derive(Clone, Debug, Default)]
pub(super) struct Noted(Arc<Mutex<BTreeMap<String, Damage>>>);

impl Noted {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Damage>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Place {
    /// Makes later plans avoid the object.
    pub(crate) fn note(&self, damage: Damage) {
        self.noted.lock().insert(damage.object.clone(), damage);
    }

    pub(crate) fn noted(&self) -> Vec<Damage> {
        self.noted.lock().values().cloned().collect()
    }

    pub(crate) fn has_noted(&self, object: &str) -> bool {
        self.noted.lock().contains_key(object)
    }

    /// The same history, without the damage that was noted so far.
    pub(crate) fn reopened(&self) -> Self {
        Self { noted: Noted::default(), ..self.clone() }
    }

    /// `None` for a damaged object, which is noted, and for a missing one, which may have expired.
    pub(crate) fn tolerate<T>(&self, read: Result<T, Error>) -> Result<Option<T>, Error> {
        match read {
            Err(Error::Missing { .. }) => Ok(None),
            Err(Error::Damaged { name, why }) => {
                self.note(Damage::new(&name, &why));
                Ok(None)
            }
            read => read.map(Some),
        }
    }

    pub(crate) async fn find_record<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, Error> {
        self.tolerate(self.store.get_json(name).await)
    }

    /// Fails if the denied objects are due to credentials that may read nothing. That is no damage, and no new backup would help.
    pub(crate) async fn check_access(&self) -> Result<(), Error> {
        let is_denied = |why: &str| Reason::RepositoryRefused.is_in(why);
        if self.noted().iter().any(|damage| damage.object != name::FOUNDING && is_denied(&damage.why))
            && let Err(Error::Damaged { why, .. }) = self.store.get(name::FOUNDING).await
            && is_denied(&why)
        {
            return Err(Error::Refused { store: self.store.url().to_owned(), why });
        }
        Ok(())
    }
}
