//! Stores the progress of the current pass and the result of the last in `verify.json`, next to the member's record. A damaged or
//! missing file only restarts the pass.

use std::path::{Path, PathBuf};

use regent_core::verify::{Difference, Place, Unproven};
use regent_sys::file::write_private;
use serde::{Deserialize, Serialize};

/// What is kept over a restart.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SavedProgress {
    /// The pass that was interrupted.
    pub(super) place: Option<Place>,
    /// End of the last whole pass that found no difference, ms since 1970.
    pub(super) proven_at_ms: Option<u64>,
    /// End of the last whole pass, ms since 1970.
    pub(super) ended_at_ms: Option<u64>,
    pub(super) differences: Vec<Difference>,
    pub(super) unproven: Vec<Unproven>,
    /// The data are to be copied anew for a difference.
    pub(super) copying: bool,
    /// They were, and no pass has proven the copy.
    pub(super) copied: bool,
}

/// The file.
pub(super) struct ProgressFile(PathBuf);

// === impl ProgressFile ===

impl ProgressFile {
    pub(super) fn new(directory: &Path) -> Self {
        Self(directory.join("verify.json"))
    }

    pub(super) fn read(&self) -> SavedProgress {
        let text = regent_sys::fs::read(&self.0).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    pub(super) async fn write(&self, kept: &SavedProgress) {
        let (path, text) = (self.0.clone(), serde_json::to_vec(kept).unwrap_or_default());
        // A disk that hangs holds up nothing but this task.
        let written = tokio::task::spawn_blocking(move || write_private(&path, &text)).await;
        if let Ok(Err(error)) = written {
            tracing::warn!(%error, path = %self.0.display(), "Cannot save the progress of the consistency check");
        }
    }
}

#[cfg(test)]
mod tests {
    use regent_core::verify::Table;

    use super::*;

    #[tokio::test]
    async fn what_was_written_is_read_after_a_restart_and_a_missing_or_torn_file_begins_anew() {
        let dir = tempfile::tempdir().expect("a directory");
        let table = |name: &str| Some(Table { database: "app".to_owned(), schema: "public".to_owned(), name: name.to_owned() });
        let unproven = vec![Unproven { table: "app.public.b".to_owned(), why: "it changes all the time".to_owned() }];
        let place = Place {
            finished: table("b"),
            done: 2,
            left: 3,
            table: table("c"),
            after: Some(vec!["7".to_owned(), "it's \"ü\"".to_owned()]),
            end: Some(vec!["9".to_owned(), String::new()]),
            unproven: unproven.clone(),
            differs: vec!["app.public.a".to_owned()],
        };
        let kept = SavedProgress {
            place: Some(place),
            proven_at_ms: Some(4),
            ended_at_ms: Some(5),
            differences: vec![Difference { table: "app.public.a".to_owned(), at_ms: 6, then: "a copy".to_owned(), wrong: true }],
            unproven,
            copying: true,
            copied: true,
        };
        let read = || ProgressFile::new(dir.path()).read();
        assert_eq!(read(), SavedProgress::default());
        ProgressFile::new(dir.path()).write(&kept).await;
        assert_eq!(read(), kept);
        std::fs::write(dir.path().join("verify.json"), r#"{"place":{"done":"#).expect("written");
        assert_eq!(read(), SavedProgress::default());
    }
}
