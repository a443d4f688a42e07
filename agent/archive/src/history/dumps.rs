//! Logical dumps. A dump is one SQL script, cut into parts and stored like a full backup in the folder `dumps`.

use std::path::Path;

use jiff::Timestamp;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::base::Checksums;
use super::{BackupHistory, Overview, Progress, ProgressFn};
use crate::damage::{Damage, MISSING_REASON};
use crate::error::Error;
use crate::layout::{BaseId, Manifest, Verified, name};
use crate::parts;
use crate::retention::RetentionPolicy;

/// The dumps of one backup history.
#[derive(Clone, Debug)]
pub struct Dumps(pub(super) BackupHistory);

impl BackupHistory {
    /// Creates a handle, without contacting the repository.
    #[must_use]
    pub fn dumps(&self) -> Dumps {
        Dumps(Self::from_repository(self.repo.subdir(name::DUMPS)))
    }
}

impl Dumps {
    /// Uploads all of `sql`. The dump exists only if `producer`, which writes it, succeeds. Otherwise its parts are deleted.
    pub async fn store<E: From<Error>>(
        &self,
        manifest: Manifest,
        sql: impl AsyncRead + Unpin,
        producer: impl Future<Output = Result<(), E>>,
        progress: ProgressFn<'_>,
    ) -> Result<BaseId, E> {
        let id = BaseId::generate();
        let stored = async {
            let ((), (bytes, checksums)) = tokio::try_join!(producer, async { Ok(self.upload(&id, sql, progress).await?) })?;
            self.0.commit_base(&id, Manifest { bytes, ..manifest }, &checksums).await?;
            // This record distinguishes a dump that has lost its manifest from an aborted upload.
            Ok(self.0.record_verification(&id, &Verified { at: Timestamp::now(), checked: vec!["uploaded".to_owned()] }).await?)
        };
        let stored: Result<(), E> = stored.await;
        if stored.is_err() {
            // If this cleanup fails, retention deletes the parts later.
            let _ignored = self.0.delete_base(&id).await;
        }
        stored.map(|()| id)
    }

    async fn upload(
        &self,
        id: &BaseId,
        mut sql: impl AsyncRead + Unpin,
        progress: ProgressFn<'_>,
    ) -> Result<(u64, Checksums), Error> {
        let (mut done, mut checksums) = (0, Checksums::default());
        for number in 0.. {
            let mut part = Vec::new();
            (&mut sql)
                .take(parts::PART_SIZE)
                .read_to_end(&mut part)
                .await
                .map_err(Error::local("read", Path::new("the dump")))?;
            if part.is_empty() {
                break;
            }
            done += part.len() as u64;
            self.0.repo.limits().throttle(part.len() as u64).await;
            checksums.extend([self.0.write_part(id, number, move || Ok(part)).await?]);
            progress(Progress { done, total: done });
        }
        Ok((done, checksums))
    }

    /// Writes the script of a dump.
    pub async fn export(&self, id: &BaseId, output: impl AsyncWrite + Unpin, progress: ProgressFn<'_>) -> Result<(), Error> {
        let qualify = |error| {
            Damage::from_error(&error).map(with_dump_prefix).map_or(error, |damage| Error::damaged(&damage.object, damage.reason))
        };
        self.download(id, output, progress).await.map_err(qualify)
    }

    async fn download(&self, id: &BaseId, mut output: impl AsyncWrite + Unpin, progress: ProgressFn<'_>) -> Result<(), Error> {
        let (manifest, write_error) = (self.0.manifest(id).await?, || Error::local("write", Path::new("the dump")));
        if let Some(absent) = self.0.absent_parts(id, &manifest).await?.first() {
            return Err(Error::damaged(&name::part(id, *absent), MISSING_REASON));
        }
        let mut done = 0;
        for number in 0..manifest.parts {
            let part = self.0.read_part(id, number, |_, part| Ok(part.to_vec())).await?;
            output.write_all(&part).await.map_err(write_error())?;
            done += part.len() as u64;
            progress(Progress { done, total: manifest.bytes });
        }
        if done != manifest.bytes {
            return Err(Error::damaged(&name::base(id), "the size of its parts differs from the manifest"));
        }
        output.flush().await.map_err(write_error())
    }

    /// Lists the dumps. `recorded` lists the known damaged objects of the whole backup history.
    pub async fn overview(&self, recorded: &[Damage]) -> Result<Overview, Error> {
        self.0.assume_damaged(&recorded.iter().filter_map(strip_dump_prefix).collect::<Vec<_>>());
        let mut overview = Overview::from(&self.catalogue().await?);
        overview.bases.iter_mut().for_each(|dump| dump.verified = None);
        overview.unusable.values_mut().for_each(|reason| reason.insert_str(0, name::DUMPS));
        overview.unusable.extend(self.0.undecryptable_bases(&overview.bases).into_iter().filter(|_| self.0.is_encrypted()));
        Ok(Overview { damage: overview.damage.into_iter().map(with_dump_prefix).collect(), ..overview })
    }

    /// The names of all dumps, finished or not.
    pub async fn names(&self) -> Result<Vec<BaseId>, Error> {
        Ok(self.0.repo.list_dirs(name::BASES).await?.iter().filter_map(|name| name.parse().ok()).collect())
    }

    /// Whether this dump is finished.
    pub async fn is_finished(&self, id: &BaseId) -> bool {
        self.0.manifest(id).await.is_ok()
    }

    /// Deletes expired dumps by the retention rules for base backups. `all` are the cluster's dumps in all its histories.
    pub async fn expire(
        &self,
        policy: &RetentionPolicy,
        all: &[crate::catalogue::BaseBackup],
        now: Timestamp,
        is_current: bool,
    ) -> Result<(), Error> {
        let names = self.names().await?;
        if names.is_empty() {
            return Ok(());
        }
        let periods = policy.periods(all.iter().filter(|dump| dump.manifest.at <= now), now);
        self.0.expire(&periods.expired(&self.catalogue().await?, &names, is_current)).await
    }

    pub(super) async fn catalogue(&self) -> Result<crate::Catalogue, Error> {
        let dumps = self.0.bases_named(self.names().await?).await?;
        Ok(crate::Catalogue::new(dumps, Default::default(), Default::default()).with_damage(self.0.known_damage()))
    }
}

/// Makes a damaged object's name relative to the backup history instead of the dump folder.
pub(super) fn with_dump_prefix(damage: Damage) -> Damage {
    Damage { object: format!("{}{}", name::DUMPS, damage.object), ..damage }
}

/// `None` if the object does not belong to a dump.
pub(super) fn strip_dump_prefix(damage: &Damage) -> Option<Damage> {
    Some(Damage { object: damage.object.strip_prefix(name::DUMPS)?.to_owned(), ..damage.clone() })
}

#[cfg(test)]
mod tests {
    use regent_core::{EngineKind, Position};

    use super::*;
    use crate::Repository;

    #[tokio::test]
    async fn failed_dump_is_deleted_and_finished_dumps_obey_retention_and_maximum_age() {
        let repo = Repository::from_object_store(std::sync::Arc::new(object_store::memory::InMemory::new()), None);
        let history = BackupHistory::from_repository(repo);
        let (dumps, day) = (history.dumps(), |day: i64| Timestamp::from_second(day * 86_400).unwrap());
        let store = async |taken, producer: Result<(), Error>| {
            let manifest = Manifest::new(EngineKind::Mysql, Position::empty(EngineKind::Mysql), day(taken));
            dumps.store(manifest, &b"SELECT 1;"[..], async { producer }, &|_| ()).await
        };
        store(1, Ok(())).await.unwrap();
        let newest = store(2, Ok(())).await.unwrap();
        store(3, Err(Error::Invalid("the server crashed".to_owned()))).await.unwrap_err();
        dumps.expire(&RetentionPolicy::default(), &dumps.overview(&[]).await.unwrap().bases, day(30), true).await.unwrap();
        assert_eq!(dumps.names().await.unwrap(), [newest]);
        history.dispose(&history.disposable(day(3), false).await.unwrap()).await.unwrap();
        assert_eq!(history.repo.list("", None).await.unwrap(), []);
    }
}
