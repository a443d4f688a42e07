//! The latest scrub (checksum check of all objects), the latest failure of each task, and the latest configuration and accounts. They are
//! stored in the repository, so the primary sees those of every member.

use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::BackupHistory;
use crate::damage::Damage;
use crate::error::Error;
use crate::layout::name;
use crate::object_codec;

const SCRUB_DIR: &str = "scrub";
const CONFIGURATION_DIR: &str = "configuration";
const ACCOUNTS_DIR: &str = "accounts";

#[derive(Serialize, Deserialize)]
struct Encoded {
    at: Timestamp,
    /// Compressed and encrypted like a backup, in hexadecimal.
    encoded: String,
}

/// Work that a member does on a schedule or by command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Task {
    /// A base backup.
    Backup,
    /// A logical dump.
    Dump,
    Scrub,
}

/// A failed run. It stays until a run of the same task succeeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Failure {
    pub task: Task,
    pub at: Timestamp,
    pub member: String,
    pub error: String,
}

/// What a scrub found, and what restores have found since.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Scrub {
    /// When the scrub ended. `None` if there was no scrub yet.
    pub at: Option<Timestamp>,
    /// The number of data objects that the scrub read.
    pub objects: u64,
    /// The total size of those objects.
    pub bytes: u64,
    /// Objects that could not be verified: earlier releases stored no checksum, and the configured key cannot decrypt them.
    pub unchecked: u64,
    /// The objects that cannot be read.
    pub damage: Vec<Damage>,
}

impl Task {
    /// The task's name in messages.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::Dump => "dump",
            Self::Scrub => "scrub",
        }
    }

    fn failure_dir(self) -> String {
        format!("failed-{}", self.name())
    }
}

impl BackupHistory {
    /// The object names of all outcomes. Each new outcome gets a new name, so the list reveals any change.
    pub async fn outcome_names(&self) -> Result<Vec<String>, Error> {
        Ok(self.repo.list(name::OUTCOMES, None).await?.into_iter().map(|(name, _)| name).collect())
    }

    /// The tasks whose last run failed.
    pub async fn failures(&self) -> Result<Vec<Failure>, Error> {
        let mut failures = Vec::new();
        for task in [Task::Backup, Task::Dump, Task::Scrub] {
            failures.extend(self.latest_outcome::<Failure>(&task.failure_dir()).await?);
        }
        Ok(failures)
    }

    /// Records how a run ended. `error` is `None` for a success.
    pub async fn record_run(&self, task: Task, member: &str, error: Option<String>) -> Result<(), Error> {
        let failure = error.map(|error| Failure { task, at: Timestamp::now(), member: member.to_owned(), error });
        self.replace_outcome(&task.failure_dir(), failure.as_ref()).await
    }

    /// The last scrub's result, plus the damage recorded since.
    pub async fn last_scrub(&self) -> Result<Scrub, Error> {
        Ok(self.latest_outcome(SCRUB_DIR).await?.unwrap_or_default())
    }

    /// Stores `scrub` in place of the previous result, including its list of damaged objects.
    pub async fn record_scrub(&self, scrub: &Scrub) -> Result<(), Error> {
        self.replace_outcome(SCRUB_DIR, Some(scrub)).await
    }

    /// Stores the cluster's configuration in place of the previous one.
    pub async fn record_configuration(&self, configuration: &[u8]) -> Result<(), Error> {
        self.record_encoded(CONFIGURATION_DIR, configuration).await
    }

    /// The last configuration, and when it was stored.
    pub async fn configuration(&self) -> Result<Option<(Timestamp, Vec<u8>)>, Error> {
        self.encoded(CONFIGURATION_DIR).await
    }

    /// Stores a [`regent_engine::AccountSnapshot`] in place of the previous one. A base backup has the same secrets.
    pub async fn record_accounts(&self, snapshot: &[u8]) -> Result<(), Error> {
        self.record_encoded(ACCOUNTS_DIR, snapshot).await
    }

    /// The last snapshot of the accounts, and when it was stored.
    pub async fn accounts(&self) -> Result<Option<(Timestamp, Vec<u8>)>, Error> {
        self.encoded(ACCOUNTS_DIR).await
    }

    /// The objects that must not outlive the last backup, because they have secrets.
    pub(super) async fn encoded_names(&self) -> Result<Vec<String>, Error> {
        let mut names = Vec::new();
        for kind in [CONFIGURATION_DIR, ACCOUNTS_DIR] {
            names.extend(self.outcome_numbers(kind).await?.into_iter().map(|number| name::outcome(kind, number)));
        }
        Ok(names)
    }

    async fn record_encoded(&self, kind: &str, content: &[u8]) -> Result<(), Error> {
        let encoded = object_codec::encode(content, self.repo.key()).map_err(|error| Error::Invalid(error.to_string()))?;
        self.replace_outcome(kind, Some(&Encoded { at: Timestamp::now(), encoded: hex::encode(encoded) })).await
    }

    async fn encoded(&self, kind: &str) -> Result<Option<(Timestamp, Vec<u8>)>, Error> {
        let Some(Encoded { at, encoded }) = self.latest_outcome(kind).await? else { return Ok(None) };
        let decoded = hex::decode(encoded).map_err(|error| error.to_string());
        let decoded = decoded.and_then(|encoded| object_codec::decode(&encoded, self.repo.key()));
        decoded.map(|bytes| Some((at, bytes))).map_err(|reason| Error::damaged(&format!("{}/{kind}", name::OUTCOMES), reason))
    }

    async fn latest_outcome<T: DeserializeOwned>(&self, kind: &str) -> Result<Option<T>, Error> {
        let Some(number) = self.outcome_numbers(kind).await?.pop() else { return Ok(None) };
        // The next run replaces an unreadable outcome, so it is not recorded as damage.
        self.without_known_damage().find_record(&name::outcome(kind, number)).await
    }

    async fn replace_outcome<T: Serialize + Sync>(&self, kind: &str, outcome: Option<&T>) -> Result<(), Error> {
        let older = self.outcome_numbers(kind).await?;
        if let Some(outcome) = outcome {
            // Number the new outcome so that it sorts last even if this machine's clock is behind.
            let now = Timestamp::now().as_millisecond().unsigned_abs();
            let number = older.last().map_or(now, |last| now.max(last.saturating_add(1)));
            self.repo.put_checksummed_json(&name::outcome(kind, number), outcome).await?;
        }
        let deleted = self.repo.delete_all(older.into_iter().map(|number| name::outcome(kind, number)).collect()).await;
        // Ignore a failed delete if an outcome was stored, so that credentials without delete permission can still record.
        if outcome.is_some() { Ok(()) } else { deleted }
    }

    async fn outcome_numbers(&self, kind: &str) -> Result<Vec<u64>, Error> {
        let names = self.repo.list(&format!("{}/{kind}", name::OUTCOMES), None).await?;
        Ok(names.iter().filter_map(|(name, _)| name.strip_suffix(".json")?.parse().ok()).collect())
    }
}
