//! Records of disposals (deletions of backups past the maximum age). They hold no user data, so they are not encrypted and never
//! expire.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Error, Repository};

/// The disposal records of all clusters with the same name.
#[derive(Clone, Debug)]
pub struct DisposalLog(Repository);

impl DisposalLog {
    /// Creates a handle, without contacting the repository.
    #[must_use]
    pub fn open(repo: &Repository, cluster: &str) -> Self {
        Self(repo.subdir(cluster).subdir("disposals"))
    }

    /// The sequence numbers above `after`, in order.
    pub async fn list(&self, after: u64) -> Result<Vec<u64>, Error> {
        let objects = self.0.list("", Some(&object_name(after))).await?;
        let seq =
            |(file, _): &(String, u64)| file.strip_suffix(".json")?.parse::<u64>().ok().filter(|seq| object_name(*seq) == *file);
        Ok(objects.iter().filter_map(seq).collect())
    }

    pub async fn get<T: DeserializeOwned>(&self, seq: u64) -> Result<T, Error> {
        self.0.get_json(&object_name(seq)).await
    }

    /// Stores a record under an unused number.
    pub async fn put<T: Serialize + Sync>(&self, seq: u64, record: &T) -> Result<(), Error> {
        self.0.put_json(&object_name(seq), record).await
    }
}

fn object_name(seq: u64) -> String {
    format!("{seq:020}.json")
}
