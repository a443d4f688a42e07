//! The archived event journal. It is stored outside the backup histories, because it outlives a restore.

use std::ops::RangeInclusive;
use std::path::Path;

use crate::{Error, Repository, object_codec};

/// The journals of all members of one cluster, compressed and encrypted like the backups.
#[derive(Clone, Debug)]
pub struct JournalArchive(Repository);

impl JournalArchive {
    /// Creates a handle, without contacting the repository.
    #[must_use]
    pub fn open(repo: &Repository, cluster: &str) -> Self {
        Self(repo.subdir(cluster).subdir("journal"))
    }

    /// Stores the entries with these sequence numbers. Idempotent.
    pub async fn put(&self, member: &str, seqs: RangeInclusive<u64>, lines: &[u8]) -> Result<(), Error> {
        let name = format!("{}-{}-{member}", seqs.end(), seqs.start());
        let encoded = object_codec::encode(lines, self.0.key()).map_err(Error::local("compress", Path::new(&name)))?;
        match self.0.put(&name, encoded).await {
            // An existing object counts as success, because encrypting the same entries again gives different bytes.
            Err(Error::Taken { .. }) => Ok(()),
            stored => stored,
        }
    }

    /// The name of each object, with its last sequence number.
    pub async fn list(&self) -> Result<Vec<(u64, String)>, Error> {
        let objects = self.0.list("", None).await?.into_iter();
        Ok(objects.filter_map(|(name, _)| Some((name.split_once('-')?.0.parse().ok()?, name))).collect())
    }

    /// The lines of one object.
    pub async fn get(&self, name: &str) -> Result<Vec<u8>, Error> {
        object_codec::decode(&self.0.get(name).await?, self.0.key()).map_err(|reason| Error::damaged(name, reason))
    }

    /// Deletes the objects that end before `seq`.
    pub async fn expire(&self, seq: u64) -> Result<(), Error> {
        for (_, name) in self.list().await?.iter().filter(|(last, _)| *last < seq) {
            self.0.delete(name).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn expiry_keeps_an_object_with_one_recent_entry() {
        let repo = Repository::from_object_store(std::sync::Arc::new(object_store::memory::InMemory::new()), None);
        let archive = JournalArchive::open(&repo, "shop");
        archive.put("m-1", 1..=4, b"old").await.unwrap();
        archive.put("m-1", 5..=9, b"recent").await.unwrap();
        archive.expire(9).await.unwrap();
        assert_eq!(archive.list().await.unwrap(), [(9, "9-5-m-1".to_owned())]);
        assert_eq!(archive.get("9-5-m-1").await.unwrap(), b"recent");
        assert!(repo.histories("shop").await.unwrap().is_empty());
    }
}
