//! The `backup` section of the configuration file.

use std::path::{Path, PathBuf};

use regent_archive::paged::UploadOptions;
use regent_archive::{Limits, RetentionPolicy, Schedule, StoreSettings};
use regent_core::EngineKind;
use regent_journal::disposal::check_deadline;
use serde::{Deserialize, Serialize};

use super::Config;

/// Backups; the same on all members.
#[derive(Clone, Debug, Serialize, Deserialize)]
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
    #[serde(default = "default_interval_s")]
    pub interval_s: u64,
    /// Base backup schedule: a time (`"02:30 Europe/Berlin"`) or a cron expression (`"30 2 * * 1-5"`). Times without a zone are
    /// UTC. If the expression has both days of the month and weekdays, both must match. Default: between 00:00 and 05:00 UTC,
    /// derived from the cluster name.
    #[serde(default)]
    pub at: Option<String>,
    /// [Restore drill](../backup/backups.md#restore-drills) schedule in the format of `at`, or `"off"`. Without it, a drill runs
    /// 30 minutes after the first base backup, then an hour before a base backup, or after each streamed one.
    /// Default: at most daily.
    #[serde(default)]
    pub drill_at: Option<String>,
    /// [Scrub](../backup/repository.md#scrub) schedule in the format of `at`, or `"off"`. Default: 7 days after the last scrub.
    #[serde(default)]
    pub scrub_at: Option<String>,
    /// MiB per second that a scrub downloads. Default: `32`.
    #[serde(default)]
    pub scrub_rate_mb: Option<u32>,
    /// [Logical dump](../backup/dumps.md) schedule in the format of `at`, or `"off"`. Default: `"off"`.
    #[serde(default)]
    pub dump_at: Option<String>,
    /// Directory for temporary copies. Put it on another volume to save space on the data volume. The server's user must be able
    /// to write to it. Default: next to the data directory.
    #[serde(default)]
    pub scratch: Option<PathBuf>,
    /// Retention. `keep.days` is the point-in-time recovery window, at least 1. Beyond it, Regent keeps the newest base backup of
    /// each of `keep.weeks` weeks and `keep.months` months. Default: 7 days, 4 weeks, 12 months.
    #[serde(default)]
    pub keep: RetentionPolicy,
    /// [Disposal deadline](../backup/backups.md#disposal-deadline) in days. Older backups are deleted, even the last one. `keep`
    /// must fit within it. Default: none.
    #[serde(default)]
    pub dispose_after_days: Option<u32>,
    /// Days between full backups, from 1 to 365. The backups in between are
    /// [incremental](../backup/large-databases.md#incremental-backups). Default: every backup is full.
    #[serde(default)]
    pub full_every_days: Option<u32>,
    /// `copy` verifies a temporary copy, then uploads it. `stream` needs no space for a copy, and leaves verification to the
    /// restore drill. MySQL supports only `copy`. Default: `copy`.
    #[serde(default)]
    pub method: Method,
    /// Threads that compress and encrypt a base backup, or unpack it, from 1 to 64. Default: half of the CPUs, from 2 to 8.
    #[serde(default)]
    pub threads: Option<u32>,
    /// MiB of database files per second that a base backup reads and a restore drill writes. Restores are not limited. Default: no limit.
    #[serde(default)]
    pub max_rate_mb: Option<u32>,
    /// Database cache in MiB while a restore replays WAL or binlog, at least 32. Default: derived from the available memory.
    #[serde(default)]
    pub replay_cache_mb: Option<u64>,
    /// Name of the witness that is the [backup host](../backup/large-databases.md#backup-host). It runs the restore drills, and
    /// takes the base backups of `method: copy` over the network. Default: a replica does both.
    #[serde(default)]
    pub member: Option<String>,
}

/// How a base backup reads the database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Method {
    /// From a temporary copy.
    #[default]
    Copy,
    /// From the running server.
    Stream,
}

fn default_interval_s() -> u64 {
    5
}

impl Backup {
    pub fn settings(&self) -> StoreSettings {
        let Self { store, options_file, key_file, .. } = self.clone();
        StoreSettings { store, options_file, key_file }
    }

    /// The name of the backup host, if it takes the base backups as well as running the restore drills.
    pub fn remote_copier(&self) -> Option<&str> {
        self.member.as_deref().filter(|_| self.method == Method::Copy)
    }

    fn check_base_backups(&self, engine: EngineKind) -> Result<(), String> {
        let rules = [
            (self.full_every_days.is_none_or(|days| (1..=365).contains(&days)), "full_every_days: must be from 1 to 365"),
            (self.threads.is_none_or(|threads| (1..=64).contains(&threads)), "threads: must be from 1 to 64"),
            (self.max_rate_mb != Some(0), "max_rate_mb: must be at least 1; omit it for no limit"),
            (self.scrub_rate_mb != Some(0), "scrub_rate_mb: must be at least 1"),
            (self.replay_cache_mb.is_none_or(|cache| cache >= 32), "replay_cache_mb: must be at least 32"),
            (
                self.method == Method::Copy || engine != EngineKind::Mysql,
                "method: MySQL cannot stream a backup; use a backup host or backup.scratch to keep the copy off the data volume",
            ),
            (
                self.remote_copier().is_none() || engine != EngineKind::Mariadb,
                "member: MariaDB cannot be copied over the network; add `method: stream`, and the backup host runs the drills",
            ),
        ];
        rules.iter().find(|(is_met, _)| !is_met).map_or(Ok(()), |(_, rule)| Err(format!("backup.{rule}")))
    }

    /// Validates the section without contacting the repository.
    pub(super) fn check(&self, cluster: &str, engine: EngineKind) -> Result<(), String> {
        self.check_base_backups(engine)?;
        if !(1..=3600).contains(&self.interval_s) {
            return Err(format!("backup.interval_s: must be from 1 to 3600 s, not {}", self.interval_s));
        }
        if self.keep.days == 0 {
            return Err("backup.keep.days: must be at least 1".to_owned());
        }
        if let Some(days) = self.dispose_after_days {
            let keep = [self.keep.days, self.keep.weeks, self.keep.months].map(u64::from);
            check_deadline(days, keep).map_err(|error| format!("backup.dispose_after_days: {error}"))?;
            // Add `full_every_days`: the oldest retained incremental backup needs a full backup that may be that much older.
            check_deadline(days, [keep[0] + u64::from(self.full_every_days.unwrap_or(0)), 0, 0])
                .map_err(|_| "backup.dispose_after_days: must be more than keep.days plus full_every_days".to_owned())?;
        }
        if let Some(dir) = self.scratch.as_ref().filter(|dir| !dir.is_absolute() || dir.parent().is_none()) {
            return Err(format!("backup.scratch: {} is not an absolute path of a directory", dir.display()));
        }
        Schedule::parse(self.at.as_deref(), cluster).map_err(|error| format!("backup.at: {error}"))?;
        for (key, at) in [("drill_at", &self.drill_at), ("scrub_at", &self.scrub_at), ("dump_at", &self.dump_at)] {
            Schedule::parse(at.as_deref().filter(|at| *at != "off"), cluster)
                .map_err(|error| format!("backup.{key}: {error}"))?;
        }
        Ok(())
    }
}

impl Config {
    /// Whether `backup.member` names this member.
    pub fn is_backup_host(&self) -> bool {
        self.backup.as_ref().is_some_and(|backup| backup.member.as_ref() == Some(&self.member.name))
    }

    /// Why this member's archiver takes no base backups; `None` if it does.
    pub fn base_backup_refusal(&self) -> Option<String> {
        match self.backup.as_ref()?.remote_copier() {
            Some(host) if host != self.member.name => {
                Some(format!("the backup host takes the base backups: run `regentctl backup now --member {host}`"))
            }
            None if self.witness => Some("a witness has no database to back up: run `regentctl backup now`".to_owned()),
            _ => None,
        }
    }

    pub(super) fn check_backup_host(&self) -> Result<(), String> {
        let Some(host) = self.backup.as_ref().and_then(|backup| backup.member.as_ref()) else { return Ok(()) };
        if self.members.iter().any(|member| member.name == *host && !member.witness) || self.is_backup_host() && !self.witness {
            return Err(format!("backup.member: {host} has a database: name a witness"));
        }
        let has_server = self.database.is_some() && self.supervisor.as_ref().is_some_and(|server| !server.command.is_empty());
        if self.is_backup_host() && !has_server {
            return Err(
                "backup.member: the backup host needs `database` and `supervisor.command`: copy them from a replica".to_owned()
            );
        }
        Ok(())
    }

    /// The limits of base backups and restore drills.
    pub fn backup_limits(&self) -> Limits {
        self.backup.as_ref().map(|backup| Limits::new(backup.threads, backup.max_rate_mb)).unwrap_or_default()
    }

    /// A restore is urgent, so it has no rate limit.
    pub fn restore_limits(&self) -> Limits {
        Limits::new(self.backup.as_ref().and_then(|backup| backup.threads), None)
    }

    /// The upload options for this member's next backup in repository format 2, which supports incremental backups.
    pub fn upload_options(&self) -> UploadOptions {
        let scratch = self.backup.as_ref().and_then(|backup| backup.scratch.as_deref()).filter(|scratch| scratch.is_dir());
        let directory = scratch.or_else(|| self.database.as_ref()?.data_dir.parent());
        UploadOptions {
            member: self.member.name.clone(),
            full_every_days: self.backup.as_ref().and_then(|backup| backup.full_every_days),
            temporary_dir: directory.map_or_else(std::env::temp_dir, Path::to_owned),
        }
    }
}
