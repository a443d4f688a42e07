//! The objects in a backup repository and their names. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use regent_core::position::Position;
use regent_core::{EngineKind, Epoch};
use serde::{Deserialize, Serialize};

pub use crate::compat::layout::*;
use crate::fork::{self, Promotion};

/// Identifies an epoch: one primary's term, with a single writer to the archive. Epochs are numbered within a generation.
/// Recovery from quorum loss starts a new generation, because the lost majority may still be running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct EpochId {
    /// Counts recoveries from quorum loss.
    pub generation: u64,
    /// Counts promotions.
    pub epoch: Epoch,
}

/// Identifies the cluster that a backup history belongs to.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HistoryRecord {
    /// The cluster's name.
    pub cluster: String,
    /// The backup history ID, derived from the random cluster ID.
    pub id: String,
    pub engine: EngineKind,
    /// When the history's first backup was taken.
    pub at: Timestamp,
}

/// Describes a base backup. [`crate::BackupHistory::store_base`] fills in the fields that are set on upload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    pub engine: EngineKind,
    /// Version of the database server that produced the backup's files.
    pub server_version: String,
    /// PostgreSQL's system identifier; empty for others.
    #[serde(default)]
    pub system_id: String,
    /// The exact position of the backup.
    pub position: Position,
    /// A time at which the primary had reached [`Manifest::position`]: the earliest recovery target for this backup.
    pub at: Timestamp,
    /// Size of its files, in bytes. Set on upload.
    #[serde(default)]
    pub bytes: u64,
    /// Size in the repository, in bytes. Set on upload.
    #[serde(default)]
    pub stored: u64,
    /// The number of parts. Set on upload.
    #[serde(default)]
    pub parts: u64,
    /// Set on upload.
    #[serde(default)]
    pub encrypted: bool,
    /// The member that took the backup.
    #[serde(default)]
    pub member: String,
    /// Descriptions of the checks that ran before the upload.
    #[serde(default)]
    pub checked: Vec<String>,
    /// The database parameters that the data depend on, as they were configured. `None`: an earlier release recorded none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<BTreeMap<String, String>>,
    /// PostgreSQL: OIDs of databases whose `DROP DATABASE` had begun. Their files may be incomplete in this backup.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub invalid_databases: Vec<u32>,
    /// For an incremental backup: the backup that has its unchanged pages. Set on upload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<BaseId>,
    /// The files were read from a running server. A restore must recover them before it replays the archive.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub streamed: bool,
    /// The public keys that it is encrypted to. Set on upload. Earlier releases recorded none.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub recipients: BTreeSet<String>,
    /// The promotion of the primary that reached [`Manifest::position`]. It tells copies of a cluster apart, such as cloned VMs,
    /// which can reach the same position with different data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promotion: Option<Promotion>,
    /// The `backup.at` setting when this backup was taken. The default schedule is the empty string.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
}

/// Records that a base backup was verified after its upload: a server was started on it, promoted, written to and read from.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Verified {
    pub at: Timestamp,
    /// Descriptions of the checks that ran.
    pub checked: Vec<String>,
}

/// The name of a base backup: its creation time and a random suffix. Sorts by time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct BaseId(String);

/// Records where an epoch started.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EpochStart {
    /// The epoch.
    pub reign: EpochId,
    /// The new primary's position. A failover discarded whatever older epochs archived beyond it.
    pub position: Position,
    /// When this record was written, by the primary's clock.
    pub at: Timestamp,
    /// The primary's name.
    pub member: String,
    /// The last piece (archived log chunk) before this epoch that survived the failover. `None` where the archive starts or
    /// restarts.
    #[serde(default)]
    pub follows: Option<(EpochId, u64)>,
    /// When the primary's promotion was proposed, in ms since 1970 ([`Promotion::at_ms`]).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promoted_ms: Option<u64>,
}

/// A byte range of one WAL or binlog file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    /// The file name, without a directory.
    pub file: String,
    pub offset: u64,
    pub bytes: u64,
}

/// The header of a piece: one archived chunk of WAL or binlog. The bytes of its extents follow the header, in order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Piece {
    /// The epoch in which the piece was archived.
    pub reign: EpochId,
    /// Numbered from 1 within the epoch, without gaps.
    pub number: u64,
    /// The byte ranges that it holds. They are empty if the server wrote nothing.
    pub extents: Vec<Extent>,
    /// The end position: this piece and its predecessors contain everything up to it.
    pub reaches: Position,
    /// Every write acknowledged before this time, by the primary's clock, is archived.
    pub complete: Timestamp,
    /// Seconds that the primary's clock was behind [`Piece::complete`]. That time never decreases, so it can be ahead of the
    /// clock after a clock reset or a failover.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub behind_s: u32,
    /// Set where the archive starts, or restarts after a gap: the position that a replay from here requires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<Position>,
    /// PostgreSQL: the ID ranges of the transactions that ended in this piece.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ended: Vec<(u32, u32)>,
    /// MySQL and MariaDB: the GTID and commit time of its last complete transaction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<(String, Timestamp)>,
    /// Size in the repository, in bytes.
    #[serde(default)]
    pub stored: u64,
    /// A replay can start with this piece, without the earlier part of the file.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub standalone: bool,
    /// The end position of the previous piece, in case that piece is lost. An index omits this if it also lists the previous piece.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "starts")]
    pub previous_end: Option<Box<Position>>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde gives a reference")]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// Object names, relative to their backup history.
pub(crate) mod name {
    use super::{BaseId, EpochId};

    pub(crate) const HISTORY: &str = "founding.json";
    pub(crate) const BASES: &str = "base";
    /// Page-level backups have a separate prefix, because an earlier release would mistake them for its own format.
    pub(crate) const PAGED_BASES: &str = "base2";
    pub(crate) const EPOCHS: &str = "epochs";
    pub(crate) const LOG: &str = "log";
    pub(crate) const INDEX: &str = "index";
    pub(crate) const SUMMARY: &str = "summary";
    pub(crate) const DRILLS: &str = "drills";
    pub(crate) const DUMPS: &str = "dumps/";
    pub(crate) const OUTCOMES: &str = "outcomes";
    /// Among the outcomes, so that the primary's archiver notices a new record.
    pub(crate) const UNREPLAYABLE: &str = "outcomes/unreplayable";
    pub(crate) const RELATIONS: &str = "relations";
    pub(crate) const FORK: &str = "fork.json";
    pub(crate) const ABANDONED: &str = "abandoned.json";
    pub(crate) const PREDECESSOR: &str = "predecessor.json";
    pub(crate) const VERIFIED: &str = "verified.json";
    pub(crate) const CHECKSUMS: &str = "checksums.json";

    pub(crate) fn outcome(kind: &str, number: u64) -> String {
        format!("{OUTCOMES}/{kind}/{number:020}.json")
    }

    pub(crate) fn unreplayable(transaction: &str) -> String {
        format!("{UNREPLAYABLE}/{}.json", transaction.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-"))
    }

    pub(crate) fn checksums(base: &BaseId) -> String {
        format!("{}/{CHECKSUMS}", self::base(base))
    }

    pub(crate) fn drill(number: u64) -> String {
        format!("{DRILLS}/{number:020}.json")
    }

    pub(crate) fn base(base: &BaseId) -> String {
        format!("{}/{base}", if base.is_paged() { PAGED_BASES } else { BASES })
    }

    pub(crate) fn manifest(base: &BaseId) -> String {
        format!("{}/manifest.json", self::base(base))
    }

    pub(crate) fn verified(base: &BaseId) -> String {
        format!("{}/{VERIFIED}", self::base(base))
    }

    pub(crate) fn part(base: &BaseId, number: u64) -> String {
        format!("{}/part/{number:08}", self::base(base))
    }

    pub(crate) fn epoch(epoch: EpochId) -> String {
        format!("{EPOCHS}/{epoch}.json")
    }

    pub(crate) fn piece(epoch: EpochId, number: u64) -> String {
        format!("{LOG}/{epoch}/{number:010}")
    }

    pub(crate) fn index(epoch: EpochId, from: u64, to: u64) -> String {
        format!("{INDEX}/{epoch}/{from:010}-{to:010}")
    }
}

/// The ID of a backup history. Each restore starts a new history with a new `incarnation` number, and earlier histories remain.
#[must_use]
pub fn history_id(cluster: &str, incarnation: u64) -> String {
    if incarnation == 0 { cluster.to_owned() } else { format!("{cluster}-{incarnation}") }
}

/// The inverse of [`history_id`]. A cluster ID is a UUID.
#[must_use]
pub fn split_history_id(id: &str) -> (&str, u64) {
    const UUID_LEN: usize = 36;
    let id = fork::root(id);
    let incarnation = id.get(UUID_LEN..).and_then(|rest| rest.strip_prefix('-')?.parse().ok());
    incarnation.map_or((id, 0), |incarnation| (&id[..UUID_LEN], incarnation))
}

impl fmt::Display for EpochId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:04}.{:010}", self.generation, self.epoch.0)
    }
}

impl FromStr for EpochId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let numbers = text.split_once('.').and_then(|(generation, epoch)| Some((generation.parse().ok()?, epoch.parse().ok()?)));
        let (generation, epoch) = numbers.ok_or_else(|| format!("'{text}' is not a valid epoch"))?;
        Ok(Self { generation, epoch: Epoch(epoch) })
    }
}

impl From<EpochId> for String {
    fn from(epoch: EpochId) -> Self {
        epoch.to_string()
    }
}

impl TryFrom<String> for EpochId {
    type Error = String;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl Manifest {
    /// A manifest with only these three fields set.
    #[must_use]
    pub fn new(engine: EngineKind, position: Position, at: Timestamp) -> Self {
        Self {
            engine,
            server_version: String::new(),
            system_id: String::new(),
            position,
            at,
            bytes: 0,
            stored: 0,
            parts: 0,
            encrypted: false,
            member: String::new(),
            checked: Vec::new(),
            settings: None,
            invalid_databases: Vec::new(),
            parent: None,
            streamed: false,
            recipients: BTreeSet::new(),
            promotion: None,
            schedule: None,
        }
    }
}

impl BaseId {
    const FULL_SUFFIX: &str = "-full";
    const INCREMENTAL_SUFFIX: &str = "-incr";

    /// `random` distinguishes backups of the same second.
    #[must_use]
    pub fn new(at: Timestamp, random: u32) -> Self {
        Self(format!("{}-{random:08x}", at.strftime("%Y%m%dT%H%M%SZ")))
    }

    /// The name of a [page-level](crate::paged) backup, which ends in `-full` or `-incr`.
    pub(crate) fn with_type_suffix(self, is_incremental: bool) -> Self {
        Self(self.0 + if is_incremental { Self::INCREMENTAL_SUFFIX } else { Self::FULL_SUFFIX })
    }

    pub(crate) fn is_paged(&self) -> bool {
        self.stem() != self.0
    }

    fn stem(&self) -> &str {
        [Self::FULL_SUFFIX, Self::INCREMENTAL_SUFFIX].iter().find_map(|suffix| self.0.strip_suffix(suffix)).unwrap_or(&self.0)
    }

    /// When its upload started. `None` for a name that Regent did not generate.
    #[must_use]
    pub fn time(&self) -> Option<Timestamp> {
        let (time, random) = self.stem().split_once('-')?;
        let time = time.parse().ok()?;
        (Self::new(time, u32::from_str_radix(random, 16).ok()?).0 == self.stem()).then_some(time)
    }
}

impl fmt::Display for BaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for BaseId {
    type Err = String;

    /// Accepts only letters, digits and hyphens, because the name becomes part of paths.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_valid = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        if is_valid {
            Ok(Self(text.to_owned()))
        } else {
            Err(format!("'{text}' is not a backup name: see `regentctl backup list`"))
        }
    }
}

impl Piece {
    #[cfg(test)]
    pub(crate) fn example(reign: EpochId, number: u64, reaches: Position, complete: Timestamp) -> Self {
        let extents = vec![Extent { file: format!("binlog.{number:06}"), offset: 0, bytes: 1 }];
        let (behind_s, after, ended, last, stored, standalone, previous_end) = Default::default();
        Self { reign, number, extents, reaches, complete, behind_s, after, ended, last, stored, standalone, previous_end }
    }

    /// The size of its WAL or binlog before compression.
    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        self.extents.iter().map(|extent| extent.bytes).sum()
    }

    pub(crate) fn id(&self) -> (EpochId, u64) {
        (self.reign, self.number)
    }

    pub(crate) fn starts_file(&self, file: &str) -> bool {
        self.extents.iter().any(|extent| extent.file == file && extent.offset == 0)
    }

    /// Whether the piece has no log bytes, and only records that the server wrote nothing.
    pub(crate) fn is_idle(&self) -> bool {
        self.extents.iter().all(|extent| extent.bytes == 0)
    }

    /// Whether this piece continues the log exactly where `before` ends, even if their numbers are not consecutive.
    pub(crate) fn adjoins(&self, before: &Self) -> bool {
        if self.reign != before.reign {
            return self.number == 1 && self.previous_end.as_deref() == Some(&before.reaches);
        }
        let ends = before.extents.last().zip(self.extents.first());
        ends.is_some_and(|(last, first)| last.file == first.file && last.offset + last.bytes == first.offset)
    }

    /// Drops PostgreSQL's timeline history. It can be long and is constant within an epoch, so only [`EpochStart`] stores it.
    #[must_use]
    pub(crate) fn without_ancestors(mut self) -> Self {
        for position in [Some(&mut self.reaches), self.after.as_mut(), self.previous_end.as_deref_mut()].into_iter().flatten() {
            if let Position::Postgres(wal) = position {
                wal.ancestors.clear();
            }
        }
        self
    }

    /// Frees spare capacity, because many headers are in memory at once.
    #[must_use]
    pub(crate) fn shrunk(mut self) -> Self {
        self.extents.shrink_to_fit();
        self.ended.shrink_to_fit();
        self
    }

    /// The inverse of [`Piece::without_ancestors`].
    pub(crate) fn add_ancestors(&mut self, start: &Position) {
        let Position::Postgres(start) = start else { return };
        for position in [Some(&mut self.reaches), self.after.as_mut()].into_iter().flatten() {
            if let Position::Postgres(wal) = position {
                let depth = start.ancestors.iter().position(|(timeline, _)| *timeline == wal.timeline);
                wal.ancestors = start.ancestors[..depth.unwrap_or(start.ancestors.len())].to_vec();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_in_object_names_sort_chronologically_and_round_trip() {
        let (old, new) = (EpochId { generation: 0, epoch: Epoch(9) }, EpochId { generation: 0, epoch: Epoch(10) });
        assert!(old.to_string() < new.to_string());
        assert_eq!(new.to_string().parse(), Ok(new));
        let base = BaseId::new("2026-11-21T10:00:00Z".parse().expect("a valid timestamp"), 7);
        assert_eq!(base.to_string(), "20261121T100000Z-00000007");
        assert!("../x".parse::<BaseId>().is_err());
        let cluster = "4f0c0000-0000-4000-8000-000000000001";
        for (id, incarnation) in [(cluster, 0), (cluster, 12), ("one", 0)] {
            assert_eq!(split_history_id(&history_id(id, incarnation)), (id, incarnation));
        }
    }
}
