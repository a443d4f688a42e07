//! The `backup` section of the configuration file.

use std::path::PathBuf;

use regent_archive::{Keep, Schedule, StoreSettings};
use regent_journal::disposal::check_deadline;
use serde::Deserialize;

/// Backups; the same on all members.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Backup {
    /// Backup repository: `s3://bucket/path`, `gs://bucket/path`, `az://container/path` or `file:///directory`. All members must
    /// share the directory, for example over NFS. Required.
    pub store: String,
    /// File of repository credentials and options, one `name = value` per line. May also be a directory with one file per option,
    /// such as a mounted Secret. Default: the environment and the host's IAM role.
    #[serde(default)]
    pub options_file: Option<PathBuf>,
    /// An [age](https://age-encryption.org) key that encrypts everything before upload. Backups contain the replication password,
    /// so encrypt them or protect the repository like the database. Default: none.
    #[serde(default)]
    pub key_file: Option<PathBuf>,
    /// Seconds between WAL or binlog uploads, from 1 to 3600. This is the recovery point objective (RPO) if all members are lost
    /// at once. Uploads start 10% early, so the RPO holds while each takes less than 10% of the interval. Default: `5`.
    #[serde(default = "default_interval")]
    pub interval_s: u64,
    /// Base backup schedule: a time (`"02:30 Europe/Berlin"`) or a cron expression (`"30 2 * * 1-5"`). Times without a zone are
    /// UTC. If the expression has both days of the month and weekdays, both must match. Default: between 00:00 and 05:00 UTC,
    /// derived from the cluster name.
    #[serde(default)]
    pub at: Option<String>,
    /// [Restore drill](../backup/backups.md#restore-drills) schedule in the format of `at`, or `"off"`. Without it, a drill runs
    /// 30 minutes after the first base backup, then an hour before a base backup. Default: at most daily.
    #[serde(default)]
    pub drill_at: Option<String>,
    /// Directory for temporary copies. Put it on another volume to save space on the data volume. The server's user must be able
    /// to write to it. Default: next to the data directory.
    #[serde(default)]
    pub scratch: Option<PathBuf>,
    /// Retention. `keep.days` is the point-in-time recovery window, at least 1. Beyond it, Regent keeps the newest base backup of
    /// each of `keep.weeks` weeks and `keep.months` months. Default: 7 days, 4 weeks, 12 months.
    #[serde(default)]
    pub keep: Keep,
    /// [Disposal deadline](../backup/backups.md#disposal-deadline) in days. Older backups are deleted, even the last one. `keep`
    /// must fit within it. Default: none.
    #[serde(default)]
    pub dispose_after_days: Option<u32>,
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
            return Err(format!("backup.interval_s: must be from 1 to 3600 s, not {}", self.interval_s));
        }
        if self.keep.days == 0 {
            return Err("backup.keep.days: must be at least 1".to_owned());
        }
        if let Some(days) = self.dispose_after_days {
            let keep = [self.keep.days, self.keep.weeks, self.keep.months].map(u64::from);
            check_deadline(days, keep).map_err(|error| format!("backup.dispose_after_days: {error}"))?;
        }
        if let Some(folder) = self.scratch.as_ref().filter(|folder| !folder.is_absolute() || folder.parent().is_none()) {
            return Err(format!("backup.scratch: {} is not an absolute path of a directory", folder.display()));
        }
        Schedule::read(self.at.as_deref(), cluster).map_err(|error| format!("backup.at: {error}"))?;
        Schedule::read(self.drill_at.as_deref().filter(|at| *at != "off"), cluster)
            .map_err(|error| format!("backup.drill_at: {error}"))?;
        Ok(())
    }
}
