//! The member and cluster identity of a Raft directory.
//!
//! An id belongs to one Raft log for the life of the cluster: the same id on an empty directory could vote twice and form a
//! second majority. So the identity is written at first start, into the log file and beside it, and never changes after
//! admission. A directory of another member or cluster, or one without its log, is refused. Until admission a member neither
//! votes nor stores entries, so an emptied directory has no effect on the cluster.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use regent_core::MemberId;
use regent_sys::fs;
use serde::{Deserialize, Serialize};

use crate::store::disk::{Change, Contents};
use crate::store::{Disk, DiskError};

const FILE: &str = "identity.json";
const LOG_FILE: &str = "raft.redb";
const RECORD: &str = "identity";
/// The only file of a directory whose member was not taken in yet.
pub const NEWCOMER_FILE: &str = "newcomer.json";

/// What a Raft directory says of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The member.
    pub member: MemberId,
    /// Name of its cluster.
    pub cluster: String,
    /// Random identity of the cluster, once the member has learnt it.
    pub cluster_id: Option<String>,
    /// Random, drawn when the directory was made: tells two directories of one id apart.
    pub nonce: u64,
    /// The cluster has bound the id to this directory, or this member founds the cluster: it may vote.
    #[serde(default = "yes")]
    pub admitted: bool,
    /// This member went on alone: others up to this id were lost, and are not heard any more, should they come back.
    #[serde(default)]
    pub given_up: MemberId,
}

/// What a directory is before it is opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standing {
    /// Its random number, durable.
    pub directory: u64,
    /// Whose it is, if the member was taken in.
    pub taken: Option<Identity>,
}

/// Random number of a directory that has no identity yet.
#[derive(Serialize, Deserialize)]
struct Newcomer {
    nonce: u64,
}

fn yes() -> bool {
    true
}

/// The directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// It belongs to another member or cluster.
    #[error(
        "{} belongs to member {} of cluster '{}', but the configuration is for member {} of cluster '{}': correct the \
         configuration, or give this member its own, empty `directory`",
        .dir.display(), .found.0, .found.1, .wanted.0, .wanted.1
    )]
    Foreign {
        /// The directory.
        dir: PathBuf,
        /// Member and cluster that it belongs to.
        found: (MemberId, String),
        /// Member and cluster of the settings.
        wanted: (MemberId, String),
    },
    /// The log is not the one that the identity was written for.
    #[error(
        "{} has lost its Raft log, or has the log of another directory: member {member} must not vote again; empty the \
         directory and let it join as a new member with a new id",
        .dir.display()
    )]
    LogLost {
        /// The directory.
        dir: PathBuf,
        /// The member.
        member: MemberId,
    },
    /// The cluster is not the one that the member knew.
    #[error(
        "member of cluster {known}, but the Raft log it receives belongs to cluster {found}: two clusters share a name and a \
         CA; separate them"
    )]
    OtherCluster {
        /// Identity that the directory knows.
        known: String,
        /// Identity in the replicated state.
        found: String,
    },
    /// The log's file cannot be opened.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The directory cannot be read or written.
    #[error("{what} in {}: {source}", .dir.display())]
    Io {
        /// What was tried.
        what: &'static str,
        /// The directory.
        dir: PathBuf,
        /// Why it failed.
        source: io::Error,
    },
}

/// A Raft directory that this process holds.
pub(crate) struct RaftDir {
    dir: PathBuf,
    identity: Identity,
    disk: Arc<Disk>,
}

// === impl Identity ===

impl Identity {
    /// Reads the identity beside the log, without opening the log; `None` for a new directory.
    ///
    /// # Errors
    ///
    /// The file cannot be read or is damaged.
    pub fn read(dir: &Path) -> Result<Option<Self>, IdentityError> {
        let failed = |source| IdentityError::Io { what: "read the identity", dir: dir.to_owned(), source };
        match fs::read(dir.join(FILE)) {
            Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|error| failed(error.into())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed(error)),
        }
    }

    fn write(&self, dir: &Path) -> Result<(), IdentityError> {
        let bytes = serde_json::to_vec_pretty(self);
        let written = bytes.map_err(io::Error::from).and_then(|bytes| write_durably(dir, FILE, &bytes));
        written.map_err(|source| IdentityError::Io { what: "write the identity", dir: dir.to_owned(), source })
    }
}

// === impl Standing ===

impl Standing {
    /// Reads what the directory says; a new one gets its random number, durably, before anybody is told of it. Blocks.
    ///
    /// # Errors
    ///
    /// The directory cannot be made, read or written.
    pub fn of(dir: &Path) -> Result<Self, IdentityError> {
        make(dir)?;
        if let Some(identity) = Identity::read(dir)? {
            return Ok(Self { directory: identity.nonce, taken: identity.admitted.then_some(identity) });
        }
        if let Some(newcomer) = Newcomer::read(dir)? {
            return Ok(Self { directory: newcomer.nonce, taken: None });
        }
        let newcomer = Newcomer { nonce: rand::random() };
        let written = serde_json::to_vec(&newcomer).map_err(io::Error::from);
        let written = written.and_then(|bytes| write_durably(dir, NEWCOMER_FILE, &bytes));
        written.map_err(|source| IdentityError::Io { what: "write its number", dir: dir.to_owned(), source })?;
        Ok(Self { directory: newcomer.nonce, taken: None })
    }
}

// === impl Newcomer ===

impl Newcomer {
    fn read(dir: &Path) -> Result<Option<Self>, IdentityError> {
        let failed = |source| IdentityError::Io { what: "read its number", dir: dir.to_owned(), source };
        match fs::read(dir.join(NEWCOMER_FILE)) {
            Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|error| failed(error.into())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed(error)),
        }
    }
}

fn make(dir: &Path) -> Result<(), IdentityError> {
    let made = fs::create_dir_all_with_mode(dir, 0o700);
    made.map_err(|source| IdentityError::Io { what: "create the directory", dir: dir.to_owned(), source })
}

fn write_durably(dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    regent_sys::file::replace(&dir.join(name), 0o666, |file| file.write_all(bytes))
}

// === impl RaftDir ===

impl RaftDir {
    /// Opens or makes the directory of `member`; `admitted`: the cluster has bound its id to this directory. Blocks.
    pub(crate) async fn open(
        dir: &Path,
        member: MemberId,
        cluster: &str,
        admitted: bool,
    ) -> Result<(Self, Contents), IdentityError> {
        let io_error = |what, source| IdentityError::Io { what, dir: dir.to_owned(), source };
        make(dir)?;
        let beside = Identity::read(dir)?;
        if let Some(beside) = &beside {
            beside.check(dir, member, cluster)?;
            if !dir.join(LOG_FILE).exists() {
                return Err(IdentityError::LogLost { dir: dir.to_owned(), member });
            }
        }
        let (disk, contents) = Disk::open(&dir.join(LOG_FILE))?;
        let inside: Option<Identity> = match contents.meta.get(RECORD) {
            Some(bytes) => {
                Some(serde_json::from_slice(bytes).map_err(|error| io_error("read the log's identity", error.into()))?)
            }
            None => None,
        };
        let mut identity = match (inside, &beside) {
            (Some(inside), _) => inside,
            (None, Some(_)) => return Err(IdentityError::LogLost { dir: dir.to_owned(), member }),
            (None, None) => {
                let nonce = Newcomer::read(dir)?.map_or_else(rand::random, |newcomer| newcomer.nonce);
                Identity {
                    member,
                    cluster: cluster.to_owned(),
                    cluster_id: None,
                    nonce,
                    admitted: false,
                    given_up: MemberId::default(),
                }
            }
        };
        identity.check(dir, member, cluster)?;
        if !identity.admitted {
            // It has taken part in nothing: the id is the newest that it was given.
            (identity.member, identity.admitted) = (member, admitted);
        }
        if beside.as_ref().is_some_and(|beside| beside.nonce != identity.nonce) {
            return Err(IdentityError::LogLost { dir: dir.to_owned(), member });
        }
        let opened = Self { dir: dir.to_owned(), identity, disk: Arc::new(disk) };
        if beside.as_ref() != Some(&opened.identity) || !contents.meta.contains_key(RECORD) {
            opened.save().await?;
        }
        Ok((opened, contents))
    }

    /// Whose directory it is.
    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Its file.
    pub(crate) fn disk(&self) -> &Arc<Disk> {
        &self.disk
    }

    /// Notes the cluster's identity when it is first seen, and insists on it ever after.
    pub(crate) async fn learn_cluster(&mut self, cluster_id: &str) -> Result<(), IdentityError> {
        match &self.identity.cluster_id {
            Some(known) if known == cluster_id => Ok(()),
            Some(known) => Err(IdentityError::OtherCluster { known: known.clone(), found: cluster_id.to_owned() }),
            None => {
                self.identity.cluster_id = Some(cluster_id.to_owned());
                self.save().await
            }
        }
    }

    /// From here on the member may vote. Durable when it returns.
    pub(crate) async fn admit(&mut self) -> Result<(), IdentityError> {
        if self.identity.admitted {
            return Ok(());
        }
        self.identity.admitted = true;
        self.save().await
    }

    /// Others up to this id are not heard any more. Durable when it returns.
    pub(crate) async fn give_up(&mut self, up_to: MemberId) -> Result<(), IdentityError> {
        self.identity.given_up = up_to;
        self.save().await
    }

    /// Into the log's file first: a directory with the file beside it must have a log.
    async fn save(&self) -> Result<(), IdentityError> {
        let failed = |source| IdentityError::Io { what: "write the identity", dir: self.dir.clone(), source };
        let bytes = serde_json::to_vec(&self.identity).map_err(|error| failed(error.into()))?;
        self.disk.write(Change::record(RECORD, bytes)).await.map_err(failed)?;
        let (identity, dir) = (self.identity.clone(), self.dir.clone());
        tokio::task::spawn_blocking(move || identity.write(&dir)).await.map_err(|error| failed(error.into()))?
    }
}

impl Identity {
    fn check(&self, dir: &Path, member: MemberId, cluster: &str) -> Result<(), IdentityError> {
        if (self.member == member || !self.admitted) && self.cluster == cluster {
            return Ok(());
        }
        Err(IdentityError::Foreign {
            dir: dir.to_owned(),
            found: (self.member, self.cluster.clone()),
            wanted: (member, cluster.to_owned()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn open(dir: &Path, member: u64, cluster: &str) -> Result<RaftDir, IdentityError> {
        RaftDir::open(dir, MemberId(member), cluster, true).await.map(|(opened, _)| opened)
    }

    #[tokio::test]
    async fn a_directory_keeps_its_identity_and_refuses_another_member_or_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let first = open(dir.path(), 1, "shop").await.unwrap();
        let nonce = first.identity().nonce;
        first.disk().close();
        let error = open(dir.path(), 2, "shop").await.err().unwrap().to_string();
        assert!(error.contains("member m1 of cluster 'shop'") && error.contains("member m2 of cluster 'shop'"), "{error}");
        assert!(error.contains("directory"), "{error}");
        assert!(matches!(open(dir.path(), 1, "blog").await, Err(IdentityError::Foreign { .. })));
        assert_eq!(open(dir.path(), 1, "shop").await.unwrap().identity().nonce, nonce);
    }

    #[tokio::test]
    async fn a_directory_without_its_log_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        open(dir.path(), 1, "shop").await.unwrap().disk().close();
        fs::remove_file(dir.path().join(LOG_FILE)).unwrap();
        assert!(matches!(open(dir.path(), 1, "shop").await, Err(IdentityError::LogLost { .. })));
        // An empty log put in its place is no better.
        Disk::open(&dir.path().join(LOG_FILE)).unwrap().0.close();
        assert!(matches!(open(dir.path(), 1, "shop").await, Err(IdentityError::LogLost { .. })));
    }

    #[tokio::test]
    async fn a_directory_keeps_its_number_and_takes_the_id_that_it_is_given() {
        let dir = tempfile::tempdir().unwrap();
        let new = Standing::of(dir.path()).unwrap();
        assert_eq!((Standing::of(dir.path()).unwrap(), &new.taken), (new.clone(), &None));
        let (first, _) = RaftDir::open(dir.path(), MemberId(3), "shop", false).await.unwrap();
        first.disk().close();
        assert_eq!(Standing::of(dir.path()).unwrap(), new);
        let (mut given, _) = RaftDir::open(dir.path(), MemberId(4), "shop", false).await.unwrap();
        given.admit().await.unwrap();
        given.disk().close();
        let taken = Standing::of(dir.path()).unwrap();
        assert_eq!((taken.directory, taken.taken.unwrap().member), (new.directory, MemberId(4)));
        assert!(matches!(open(dir.path(), 3, "shop").await, Err(IdentityError::Foreign { .. })));
    }

    #[tokio::test]
    async fn a_crash_between_log_and_identity_is_repaired() {
        let dir = tempfile::tempdir().unwrap();
        let first = open(dir.path(), 1, "shop").await.unwrap();
        let identity = first.identity().clone();
        first.disk().close();
        fs::remove_file(dir.path().join(FILE)).unwrap();
        open(dir.path(), 1, "shop").await.unwrap();
        assert_eq!(Identity::read(dir.path()).unwrap(), Some(identity));
    }

    #[tokio::test]
    async fn another_cluster_of_the_same_name_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let mut opened = open(dir.path(), 1, "shop").await.unwrap();
        opened.learn_cluster("aaaa").await.unwrap();
        opened.learn_cluster("aaaa").await.unwrap();
        assert!(matches!(opened.learn_cluster("bbbb").await, Err(IdentityError::OtherCluster { .. })));
    }
}
