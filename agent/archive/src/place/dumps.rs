//! Logical dumps. A dump is one SQL script, cut into parts and stored like a full backup in the folder `dumps`.

use std::path::Path;

use jiff::Timestamp;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::base::Checksums;
use super::{Overview, Place, Progress, Told};
use crate::damage::{Damage, MISSING};
use crate::error::Error;
use crate::layout::{BaseId, Manifest, Verified, name};
use crate::parts;
use crate::retention::Keep;

/// The dumps of one backup history.
#[derive(Clone, Debug)]
pub struct Dumps(pub(super) Place);

impl Place {
    /// Sends no request yet.
    #[must_use]
    pub fn dumps(&self) -> Dumps {
        Dumps(Self::of(self.store.below(name::DUMPS)))
    }
}

impl Dumps {
    /// Stores `sql` to its end. The dump exists only if `written`, which produces it, succeeds. Otherwise its parts are deleted.
    pub async fn store<E: From<Error>>(
        &self,
        manifest: Manifest,
        sql: impl AsyncRead + Unpin,
        written: impl Future<Output = Result<(), E>>,
        progress: Told<'_>,
    ) -> Result<BaseId, E> {
        let id = BaseId::unused();
        let stored = async {
            let ((), (bytes, checksums)) = tokio::try_join!(written, async { Ok(self.upload(&id, sql, progress).await?) })?;
            self.0.commit_base(&id, Manifest { bytes, ..manifest }, &checksums).await?;
            // This tells a dump that has lost its manifest from an upload that died.
            Ok(self.0.verified(&id, &Verified { at: Timestamp::now(), checked: vec!["uploaded".to_owned()] }).await?)
        };
        let stored: Result<(), E> = stored.await;
        if stored.is_err() {
            // Retention deletes what this cannot.
            let _left = self.0.delete_base(&id).await;
        }
        stored.map(|()| id)
    }

    async fn upload(&self, id: &BaseId, mut sql: impl AsyncRead + Unpin, progress: Told<'_>) -> Result<(u64, Checksums), Error> {
        let (mut done, mut checksums) = (0, Checksums::default());
        for number in 0.. {
            let mut part = Vec::new();
            (&mut sql).take(parts::SIZE).read_to_end(&mut part).await.map_err(Error::local("read", Path::new("the dump")))?;
            if part.is_empty() {
                break;
            }
            done += part.len() as u64;
            self.0.store.limits().throttle(part.len() as u64).await;
            checksums.extend([self.0.write_part(id, number, move || Ok(part)).await?]);
            progress(Progress { done, total: done });
        }
        Ok((done, checksums))
    }

    /// Writes the script of a dump.
    pub async fn export(&self, id: &BaseId, output: impl AsyncWrite + Unpin, progress: Told<'_>) -> Result<(), Error> {
        let named = |error| Damage::of(&error).map(in_history).map_or(error, |damage| Error::damaged(&damage.object, damage.why));
        self.download(id, output, progress).await.map_err(named)
    }

    async fn download(&self, id: &BaseId, mut output: impl AsyncWrite + Unpin, progress: Told<'_>) -> Result<(), Error> {
        let (manifest, failed) = (self.0.manifest(id).await?, || Error::local("write", Path::new("the dump")));
        if let Some(absent) = self.0.absent_parts(id, &manifest).await?.first() {
            return Err(Error::damaged(&name::part(id, *absent), MISSING));
        }
        let mut done = 0;
        for number in 0..manifest.parts {
            let part = self.0.read_part(id, number, |_, part| Ok(part.to_vec())).await?;
            output.write_all(&part).await.map_err(failed())?;
            done += part.len() as u64;
            progress(Progress { done, total: manifest.bytes });
        }
        if done != manifest.bytes {
            return Err(Error::damaged(&name::base(id), "the size of its parts differs from the manifest"));
        }
        output.flush().await.map_err(failed())
    }

    /// Lists the dumps. `recorded` is the damage of the whole history.
    pub async fn overview(&self, recorded: &[Damage]) -> Result<Overview, Error> {
        self.0.assume(&recorded.iter().filter_map(in_dumps).collect::<Vec<_>>());
        let mut overview = Overview::from(&self.catalogue().await?);
        overview.bases.iter_mut().for_each(|dump| dump.verified = None);
        overview.unusable.values_mut().for_each(|why| why.insert_str(0, name::DUMPS));
        overview.unusable.extend(self.0.with_other_keys(&overview.bases).into_iter().filter(|_| self.0.is_encrypted()));
        Ok(Overview { damage: overview.damage.into_iter().map(in_history).collect(), ..overview })
    }

    /// The names of all dumps, finished or not.
    pub async fn names(&self) -> Result<Vec<BaseId>, Error> {
        Ok(self.0.store.folders(name::BASES).await?.iter().filter_map(|name| name.parse().ok()).collect())
    }

    /// Whether this dump is finished.
    pub async fn has(&self, id: &BaseId) -> bool {
        self.0.manifest(id).await.is_ok()
    }

    /// Deletes by the rules for base backups. `all` are the cluster's dumps in all its histories.
    pub async fn expire(&self, keep: &Keep, all: &[crate::catalogue::Base], now: Timestamp, goes_on: bool) -> Result<(), Error> {
        let names = self.names().await?;
        if names.is_empty() {
            return Ok(());
        }
        let spans = keep.spans(all.iter().filter(|dump| dump.manifest.at <= now), now);
        self.0.expire(&spans.expired(&self.catalogue().await?, &names, goes_on)).await
    }

    pub(super) async fn catalogue(&self) -> Result<crate::Catalogue, Error> {
        let dumps = self.0.bases_named(self.names().await?).await?;
        Ok(crate::Catalogue::new(dumps, Default::default(), Default::default()).with_damage(self.0.noted()))
    }
}

/// Gives the object of a dump its name within the backup history.
pub(super) fn in_history(damage: Damage) -> Damage {
    Damage { object: format!("{}{}", name::DUMPS, damage.object), ..damage }
}

/// The opposite. `None` for an object of no dump.
pub(super) fn in_dumps(damage: &Damage) -> Option<Damage> {
    Some(Damage { object: damage.object.strip_prefix(name::DUMPS)?.to_owned(), ..damage.clone() })
}

#[cfg(test)]
mod tests {
    use regent_core::{EngineKind, Position};

    use super::*;
    use crate::Store;

    #[tokio::test]
    async fn a_failed_dump_leaves_nothing_and_the_others_expire_and_are_disposed_of() {
        let place = Place::of(Store::of(std::sync::Arc::new(object_store::memory::InMemory::new()), None));
        let (dumps, day) = (place.dumps(), |day: i64| Timestamp::from_second(day * 86_400).unwrap());
        let store = async |taken, written: Result<(), Error>| {
            let manifest = Manifest::new(EngineKind::Mysql, Position::empty(EngineKind::Mysql), day(taken));
            dumps.store(manifest, &b"SELECT 1;"[..], async { written }, &|_| ()).await
        };
        store(1, Ok(())).await.unwrap();
        let newest = store(2, Ok(())).await.unwrap();
        store(3, Err(Error::Invalid("the server crashed".to_owned()))).await.unwrap_err();
        dumps.expire(&Keep::default(), &dumps.overview(&[]).await.unwrap().bases, day(30), true).await.unwrap();
        assert_eq!(dumps.names().await.unwrap(), [newest]);
        place.dispose(&place.disposable(day(3), false).await.unwrap()).await.unwrap();
        assert_eq!(place.store.list("", None).await.unwrap(), []);
    }
}
