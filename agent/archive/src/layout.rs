//! The objects in a backup repository and their names. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use regent_core::position::Position;
use regent_core::{EngineKind, Epoch};
use serde::{Deserialize, Serialize};

use crate::fork::{self, Promotion};

/// One appointment of a primary: who writes under its name is alone. Epochs are counted within a generation; a new one begins when
/// a cluster goes on without a lost majority, which may go on, too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Reign {
    /// Counter of recoveries without a majority.
    pub generation: u64,
    /// Counter of appointments.
    pub epoch: Epoch,
}

/// Whose history lies below a founding's name.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Founding {
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's random identity.
    pub id: String,
    /// Its engine.
    pub engine: EngineKind,
    /// When its first backup was made.
    pub at: Timestamp,
}

/// A complete copy of a server's data. What the maker fills in is described so; [`crate::Place::store_base`] adds the rest.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    /// Its engine.
    pub engine: EngineKind,
    /// Version of the server that made, started and stopped the copy.
    pub server_version: String,
    /// PostgreSQL's system identifier; empty for others.
    #[serde(default)]
    pub system_id: String,
    /// What the copy holds exactly.
    pub position: Position,
    /// An instant at which the primary held all of [`Manifest::position`]: the first to which this base can be brought.
    pub at: Timestamp,
    /// Size of its files, bytes. Filled in by the store.
    #[serde(default)]
    pub bytes: u64,
    /// What it takes in the store, bytes. Filled in by the store.
    #[serde(default)]
    pub stored: u64,
    /// How many parts it has. Filled in by the store.
    #[serde(default)]
    pub parts: u64,
    /// Whether a key is needed to read it. Filled in by the store.
    #[serde(default)]
    pub encrypted: bool,
    /// Which member made it.
    #[serde(default)]
    pub member: String,
    /// What was checked on the copy before it was stored, in words.
    #[serde(default)]
    pub checked: Vec<String>,
    /// The database parameters that the data depend on, as they were configured. `None`: an earlier release recorded none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<BTreeMap<String, String>>,
    /// PostgreSQL: OIDs of databases whose `DROP DATABASE` had begun. Their files may be incomplete in this backup.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub invalid_databases: Vec<u32>,
    /// For an incremental backup: the backup that has its unchanged pages. Filled in by the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<BaseId>,
    /// The files were read from a running server. A restore must recover them before it replays the archive.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub streamed: bool,
    /// The public keys that it is encrypted to. Filled in by the store. Earlier releases recorded none.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub recipients: BTreeSet<String>,
    /// Of the primary that held all of [`Manifest::position`]. Positions alone do not tell two copies of a cluster apart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promotion: Option<Promotion>,
    /// `backup.at` when it was taken. The default schedule is the empty string.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
}

/// A base was promoted, written to and read after it was stored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Verified {
    /// When.
    pub at: Timestamp,
    /// What was done, in words.
    pub checked: Vec<String>,
}

/// Name of a base: when it was made, and some random letters. Sorts by time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct BaseId(String);

/// Where an epoch began.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Began {
    /// Which.
    pub reign: Reign,
    /// What its primary held: whatever older epochs stored beyond it never counted.
    pub position: Position,
    /// When it was written down, by the primary's clock.
    pub at: Timestamp,
    /// The primary's name.
    pub member: String,
    /// The last piece that counts before its first one; `None` where the log begins, or begins anew.
    #[serde(default)]
    pub follows: Option<(Reign, u64)>,
    /// See [`Promotion::at_ms`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promoted_ms: Option<u64>,
}

/// Some bytes of one of the server's log files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    /// The file's own name.
    pub file: String,
    /// Where they stand in it.
    pub offset: u64,
    /// How many.
    pub bytes: u64,
}

/// What is known of one object of the log; the bytes of its extents follow, in this order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Piece {
    /// In whose epoch it was written.
    pub reign: Reign,
    /// Counted from 1 within the epoch, without holes.
    pub number: u64,
    /// Which bytes it holds; none where nothing was written.
    pub extents: Vec<Extent>,
    /// Everything up to here is in the store, with this piece and those before it.
    pub reaches: Position,
    /// Everything that was acknowledged before this instant is, too; by the primary's clock.
    pub complete: Timestamp,
    /// So many seconds the primary's clock was behind [`Piece::complete`], which never goes back: it was set back, or is another one.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub behind_s: u32,
    /// Set where the log begins, or begins anew behind a gap: only who holds all of this can go on from here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<Position>,
    /// PostgreSQL: ids of the transactions that ended in it, as spans.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ended: Vec<(u32, u32)>,
    /// MySQL and MariaDB: its last whole transaction, and when that was committed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<(String, Timestamp)>,
    /// Size in the store, bytes.
    #[serde(default)]
    pub stored: u64,
    /// A restore can begin its log with this piece, without the earlier part of the file.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub standalone: bool,
    /// What the piece before it reaches, in case that one is lost. An index omits this where it lists both.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub starts: Option<Box<Position>>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde gives a reference")]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// Objects of one founding, by their names below it.
pub(crate) mod name {
    use super::{BaseId, Reign};

    pub(crate) const FOUNDING: &str = "founding.json";
    pub(crate) const BASES: &str = "base";
    /// Apart from the others, because an earlier release would take these backups for its own format.
    pub(crate) const PAGED_BASES: &str = "base2";
    pub(crate) const EPOCHS: &str = "epochs";
    pub(crate) const LOG: &str = "log";
    pub(crate) const INDEX: &str = "index";
    pub(crate) const SUMMARY: &str = "summary";
    pub(crate) const DRILLS: &str = "drills";
    pub(crate) const DUMPS: &str = "dumps/";
    pub(crate) const OUTCOMES: &str = "outcomes";
    pub(crate) const FORK: &str = "fork.json";
    pub(crate) const ABANDONED: &str = "abandoned.json";
    pub(crate) const PREDECESSOR: &str = "predecessor.json";
    pub(crate) const VERIFIED: &str = "verified.json";
    pub(crate) const CHECKSUMS: &str = "checksums.json";

    pub(crate) fn outcome(kind: &str, number: u64) -> String {
        format!("{OUTCOMES}/{kind}/{number:020}.json")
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

    pub(crate) fn epoch(reign: Reign) -> String {
        format!("{EPOCHS}/{reign}.json")
    }

    pub(crate) fn piece(reign: Reign, number: u64) -> String {
        format!("{LOG}/{reign}/{number:010}")
    }

    pub(crate) fn index(reign: Reign, from: u64, to: u64) -> String {
        format!("{INDEX}/{reign}/{from:010}-{to:010}")
    }
}

/// The name of a founding: a cluster begins anew each time a backup has taken the place of its data, and what was stored before stays.
#[must_use]
pub fn founding_id(cluster: &str, life: u64) -> String {
    if life == 0 { cluster.to_owned() } else { format!("{cluster}-{life}") }
}

/// The opposite of [`founding_id`]: a cluster's identity is a UUID.
#[must_use]
pub fn cluster_and_life(founding: &str) -> (&str, u64) {
    const UUID: usize = 36;
    let founding = fork::root(founding);
    let life = founding.get(UUID..).and_then(|rest| rest.strip_prefix('-')?.parse().ok());
    life.map_or((founding, 0), |life| (&founding[..UUID], life))
}

// === impl Reign ===

impl fmt::Display for Reign {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:04}.{:010}", self.generation, self.epoch.0)
    }
}

impl FromStr for Reign {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let numbers = text.split_once('.').and_then(|(generation, epoch)| Some((generation.parse().ok()?, epoch.parse().ok()?)));
        let (generation, epoch) = numbers.ok_or_else(|| format!("'{text}' is not a valid epoch"))?;
        Ok(Self { generation, epoch: Epoch(epoch) })
    }
}

impl From<Reign> for String {
    fn from(reign: Reign) -> Self {
        reign.to_string()
    }
}

impl TryFrom<String> for Reign {
    type Error = String;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

// === impl Manifest ===

impl Manifest {
    /// Of a copy of which only this is known; the rest is empty.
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

// === impl BaseId ===

impl BaseId {
    const FULL: &str = "-full";
    const INCREMENTAL: &str = "-incr";

    /// A new name; `random` tells two of one second apart.
    #[must_use]
    pub fn new(at: Timestamp, random: u32) -> Self {
        Self(format!("{}-{random:08x}", at.strftime("%Y%m%dT%H%M%SZ")))
    }

    /// The name of a backup in [format 2](crate::paged).
    pub(crate) fn paged(self, is_incremental: bool) -> Self {
        Self(self.0 + if is_incremental { Self::INCREMENTAL } else { Self::FULL })
    }

    pub(crate) fn is_paged(&self) -> bool {
        self.stem() != self.0
    }

    fn stem(&self) -> &str {
        [Self::FULL, Self::INCREMENTAL].iter().find_map(|suffix| self.0.strip_suffix(suffix)).unwrap_or(&self.0)
    }

    /// When its upload began. `None` for a name that Regent did not give.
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

    /// Letters, digits and hyphens: it becomes part of paths.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let good = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        if good { Ok(Self(text.to_owned())) } else { Err(format!("'{text}' is not a backup name: see `regentctl backup list`")) }
    }
}

// === impl Piece ===

impl Piece {
    pub(crate) fn id(&self) -> (Reign, u64) {
        (self.reign, self.number)
    }

    pub(crate) fn begins(&self, file: &str) -> bool {
        self.extents.iter().any(|extent| extent.file == file && extent.offset == 0)
    }

    /// It only records that nothing was written.
    pub(crate) fn is_idle(&self) -> bool {
        self.extents.iter().all(|extent| extent.bytes == 0)
    }

    /// Whether no byte of the log lies between `before` and this piece, whatever their numbers are.
    pub(crate) fn adjoins(&self, before: &Self) -> bool {
        if self.reign != before.reign {
            return self.number == 1 && self.starts.as_deref() == Some(&before.reaches);
        }
        let ends = before.extents.last().zip(self.extents.first());
        ends.is_some_and(|(last, first)| last.file == first.file && last.offset + last.bytes == first.offset)
    }

    /// Histories of PostgreSQL are the same in all pieces of an epoch, and long in old clusters: they stand in [`Began`] alone.
    #[must_use]
    pub(crate) fn without_ancestors(mut self) -> Self {
        for position in [Some(&mut self.reaches), self.after.as_mut(), self.starts.as_deref_mut()].into_iter().flatten() {
            if let Position::Postgres(wal) = position {
                wal.ancestors.clear();
            }
        }
        self
    }

    /// Without memory that nobody needs: many are held at once.
    #[must_use]
    pub(crate) fn tight(mut self) -> Self {
        self.extents.shrink_to_fit();
        self.ended.shrink_to_fit();
        self
    }

    /// The opposite of [`Piece::without_ancestors`].
    pub(crate) fn add_ancestors(&mut self, began: &Position) {
        let Position::Postgres(began) = began else { return };
        for position in [Some(&mut self.reaches), self.after.as_mut()].into_iter().flatten() {
            if let Position::Postgres(wal) = position {
                let own = began.ancestors.iter().position(|(timeline, _)| *timeline == wal.timeline);
                wal.ancestors = began.ancestors[..own.unwrap_or(began.ancestors.len())].to_vec();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_sort_as_they_were_made_and_are_read_again() {
        let (old, new) = (Reign { generation: 0, epoch: Epoch(9) }, Reign { generation: 0, epoch: Epoch(10) });
        assert!(old.to_string() < new.to_string());
        assert_eq!(new.to_string().parse(), Ok(new));
        let base = BaseId::new("2026-11-21T10:00:00Z".parse().expect("an instant"), 7);
        assert_eq!(base.to_string(), "20261121T100000Z-00000007");
        assert!("../x".parse::<BaseId>().is_err());
        let cluster = "4f0c0000-0000-4000-8000-000000000001";
        for (id, life) in [(cluster, 0), (cluster, 12), ("one", 0)] {
            assert_eq!(cluster_and_life(&founding_id(id, life)), (id, life));
        }
    }
}
