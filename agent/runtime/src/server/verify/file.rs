//! Stores the consistency check's current progress and last result in `verify.json`, in the agent directory. A damaged or missing
//! file only restarts the check.

use std::path::{Path, PathBuf};

use regent_core::verify::{Difference, PassCursor, UnverifiedTable};
use regent_sys::file::write_private;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SavedProgress {
    /// The position of an interrupted pass.
    #[serde(rename = "place")]
    pub(super) cursor: Option<PassCursor>,
    /// Unix time at which the last complete pass without a difference ended.
    #[serde(rename = "proven_at_ms")]
    pub(super) verified_at_ms: Option<u64>,
    /// Unix time at which the last complete pass ended.
    pub(super) ended_at_ms: Option<u64>,
    pub(super) differences: Vec<Difference>,
    #[serde(rename = "unproven")]
    pub(super) unverified: Vec<UnverifiedTable>,
    /// A reclone was requested because of a difference.
    #[serde(rename = "copying")]
    pub(super) recloning: bool,
    /// The requested reclone is done, but no pass has verified the new data yet.
    #[serde(rename = "copied")]
    pub(super) recloned: bool,
}

pub(super) struct ProgressFile(PathBuf);

impl ProgressFile {
    pub(super) fn new(directory: &Path) -> Self {
        Self(directory.join("verify.json"))
    }

    pub(super) fn read(&self) -> SavedProgress {
        let text = regent_sys::fs::read(&self.0).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    pub(super) async fn write(&self, saved: &SavedProgress) {
        let (path, text) = (self.0.clone(), serde_json::to_vec(saved).unwrap_or_default());
        // A hung disk blocks only this task.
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
    async fn progress_round_trips_and_a_missing_or_torn_file_resets_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let table = |name: &str| Some(Table { database: "app".to_owned(), schema: "public".to_owned(), name: name.to_owned() });
        let unverified = vec![UnverifiedTable { table: "app.public.b".to_owned(), why: "it changes all the time".to_owned() }];
        let cursor = PassCursor {
            finished: table("b"),
            done: 2,
            left: 3,
            table: table("c"),
            after: Some(vec!["7".to_owned(), "it's \"ü\"".to_owned()]),
            end: Some(vec!["9".to_owned(), String::new()]),
            unproven: unverified.clone(),
            differs: vec!["app.public.a".to_owned()],
        };
        let saved = SavedProgress {
            cursor: Some(cursor),
            verified_at_ms: Some(4),
            ended_at_ms: Some(5),
            differences: vec![Difference { table: "app.public.a".to_owned(), at_ms: 6, then: "a copy".to_owned(), wrong: true }],
            unverified,
            recloning: true,
            recloned: true,
        };
        let read = || ProgressFile::new(dir.path()).read();
        assert_eq!(read(), SavedProgress::default());
        ProgressFile::new(dir.path()).write(&saved).await;
        assert_eq!(read(), saved);
        std::fs::write(dir.path().join("verify.json"), r#"{"place":{"done":"#).expect("written");
        assert_eq!(read(), SavedProgress::default());
    }
}
