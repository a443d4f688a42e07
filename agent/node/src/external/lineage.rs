//! The data lineage of a server that follows another site ([`regent_core::line`]), stored as `site.json` in the agent's
//! directory. If the file is lost, only positions can reveal divergence.

use std::path::{Path, PathBuf};
use std::sync::{PoisonError, RwLock};

use regent_core::line::Line;
use regent_sys::file::write_private;
use regent_sys::fs;

/// The file, and what stands in it.
pub struct LineFile {
    path: PathBuf,
    held: RwLock<Option<Line>>,
}

// === impl LineFile ===

impl LineFile {
    pub fn open(directory: &Path) -> Self {
        let path = directory.join("site.json");
        let held = fs::read(&path).ok().and_then(|text| serde_json::from_slice(&text).ok());
        Self { path, held: RwLock::new(held) }
    }

    pub fn held(&self) -> Option<Line> {
        self.held.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// On disk when this returns; `None`: nobody knows.
    pub async fn keep(&self, line: Option<Line>) {
        if self.held() == line {
            return;
        }
        let (path, text) = (self.path.clone(), serde_json::to_vec(&line).unwrap_or_default());
        // A disk that hangs holds up nothing but this task.
        match tokio::task::spawn_blocking(move || write_private(&path, &text)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, path = %self.path.display(), "Cannot write the data lineage"),
            Err(error) => tracing::warn!(%error, "Cannot write the data lineage"),
        }
        *self.held.write().unwrap_or_else(PoisonError::into_inner) = line;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn whose_data_a_server_holds_is_known_after_a_restart() {
        let directory = tempfile::tempdir().expect("a directory");
        let open = || LineFile::open(directory.path());
        assert_eq!(open().held(), None);
        let line = Some(Line { cluster: "a".to_owned(), life: 2, ..Line::default() });
        open().keep(line.clone()).await;
        assert_eq!(open().held(), line);
        open().keep(None).await;
        assert_eq!(open().held(), None);
    }
}
