//! Backups.

use std::path::PathBuf;

use regent_archive::{Keep, Schedule, StoreSettings};
use serde::Deserialize;

/// Backups; the same on all members.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Backup {
    /// `s3://bucket/path`, `gs://…`, `az://…`, `file:///path`.
    pub store: String,
    /// Keys and other options of the store, `name = value` on each line.
    #[serde(default)]
    pub options_file: Option<PathBuf>,
    /// Key of `age` by which everything is encrypted before it leaves.
    #[serde(default)]
    pub key_file: Option<PathBuf>,
    /// How often the new end of the log is stored, s: the most that the loss of all members costs.
    #[serde(default = "default_interval")]
    pub interval_s: u64,
    /// When a new base is made: "02:30 Europe/Berlin", or a line of cron; else some time of the night.
    #[serde(default)]
    pub at: Option<String>,
    /// When a restore drill runs, written like `at`, or "off". By default an hour before a base backup, at most once a day.
    #[serde(default)]
    pub drill_at: Option<String>,
    /// Where copies lie while they are made, if not beside the data: a folder on a volume with room for them.
    #[serde(default)]
    pub scratch: Option<PathBuf>,
    /// How long backups are kept.
    #[serde(default)]
    pub keep: Keep,
}

fn default_interval() -> u64 {
    5
}

// === impl Backup ===

impl Backup {
    /// The store's own settings.
    pub fn settings(&self) -> StoreSettings {
        let Self { store, options_file, key_file, .. } = self.clone();
        StoreSettings { store, options_file, key_file }
    }

    /// Refuses what cannot work; the store itself is not asked.
    pub(super) fn check(&self, cluster: &str) -> Result<(), String> {
        if !(1..=3600).contains(&self.interval_s) {
            return Err(format!("backup.interval_s: {} is no time from 1 to 3600 s", self.interval_s));
        }
        if self.keep.days == 0 {
            return Err("backup.keep.days: at least 1".to_owned());
        }
        if let Some(folder) = self.scratch.as_ref().filter(|folder| !folder.is_absolute() || folder.parent().is_none()) {
            return Err(format!("backup.scratch: {} is no absolute path of a folder", folder.display()));
        }
        Schedule::read(self.at.as_deref(), cluster).map_err(|error| format!("backup.at: {error}"))?;
        Schedule::read(self.drill_at.as_deref().filter(|at| *at != "off"), cluster)
            .map_err(|error| format!("backup.drill_at: {error}"))?;
        Ok(())
    }
}
