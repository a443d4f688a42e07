//! Stores the lineage of the data that a standby cluster's member has replicated: which history of the source cluster it belongs
//! to ([`regent_core::lineage`]). The file is `site.json` in the agent's directory. If it is lost, divergence can be detected
//! only by comparing replication positions.

use std::path::{Path, PathBuf};
use std::sync::{PoisonError, RwLock};

pub use crate::compat::external_lineage::*;
use regent_core::lineage::Lineage;
use regent_sys::file::write_private;
use regent_sys::fs;

pub struct LineageFile {
    path: PathBuf,
    cached: RwLock<Option<Lineage>>,
}

impl LineageFile {
    pub fn open(directory: &Path) -> Self {
        let path = directory.join("site.json");
        let stored = fs::read(&path).ok().and_then(|text| serde_json::from_slice(&text).ok());
        Self { path, cached: RwLock::new(stored) }
    }

    pub fn get(&self) -> Option<Lineage> {
        self.cached.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Writes `lineage` durably. `None` means that the lineage is unknown. After a failed write, [`Self::get`] is unchanged.
    pub async fn save(&self, lineage: Option<Lineage>) {
        if self.get() == lineage {
            return;
        }
        let (path, text) = (self.path.clone(), serde_json::to_vec(&lineage).unwrap_or_default());
        // Write on a blocking thread, so that a hung disk stalls only this task.
        match tokio::task::spawn_blocking(move || write_private(&path, &text)).await {
            Ok(Ok(())) => *self.cached.write().unwrap_or_else(PoisonError::into_inner) = lineage,
            Ok(Err(error)) => tracing::warn!(%error, path = %self.path.display(), "Cannot write the data lineage"),
            Err(error) => tracing::warn!(%error, "Cannot write the data lineage"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn lineage_survives_a_restart() {
        let directory = tempfile::tempdir().expect("a directory");
        let open = || LineageFile::open(directory.path());
        assert_eq!(open().get(), None);
        let lineage = Some(Lineage { cluster: "a".to_owned(), life: 2, ..Lineage::default() });
        open().save(lineage.clone()).await;
        assert_eq!(open().get(), lineage);
        open().save(None).await;
        assert_eq!(open().get(), None);
    }
}
