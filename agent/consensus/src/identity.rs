//! The member and cluster identity of a Raft directory.
//!
//! A member ID belongs to one Raft log for the life of the cluster: the same ID on an empty directory could vote twice and form a
//! second majority. So the identity is written at first start, to both the log file and `identity.json`, and never changes after
//! admission. A directory of another member or cluster, or one without its log, is refused. Until admission a member neither
//! votes nor stores entries, so an emptied directory has no effect on the cluster.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use regent_core::MemberId;
use regent_sys::fs;
use serde::{Deserialize, Serialize};

pub use crate::compat::identity::*;
use crate::store::disk::{Change, Contents};
use crate::store::{Disk, DiskError};

const IDENTITY_FILE: &str = "identity.json";
const LOG_FILE: &str = "raft.redb";
const META_KEY: &str = "identity";
/// The file that stores the directory's random ID ([`Identity::nonce`]) before the directory has an identity and a Raft log.
pub const JOIN_NONCE_FILE: &str = "newcomer.json";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub member: MemberId,
    /// Name of its cluster.
    pub cluster: String,
    /// The cluster's random ID, once the member knows it.
    pub cluster_id: Option<String>,
    /// A random number chosen when the directory was created. It distinguishes directories with the same member ID.
    pub nonce: u64,
    /// The member may vote: the cluster has bound its ID to this directory, or it is a bootstrap member.
    #[serde(default = "yes")]
    pub admitted: bool,
    /// The highest member ID declared lost by a recovery from quorum loss. Other members with an ID up to this one are rejected
    /// if they return.
    #[serde(default)]
    pub given_up: MemberId,
}

/// The admission status of a Raft directory, read without opening its log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirStatus {
    /// The random number that permanently identifies this Raft directory.
    pub directory: u64,
    /// The member's identity, if it was admitted.
    pub taken: Option<Identity>,
}

/// The nonce of a directory that has no identity yet.
#[derive(Serialize, Deserialize)]
struct NonceFile {
    nonce: u64,
}

fn yes() -> bool {
    true
}

/// The directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The directory belongs to another member or cluster.
    #[error(
        "{} belongs to member {} of cluster '{}', but the configuration is for member {} of cluster '{}': correct the \
         configuration, or give this member its own, empty `directory`",
        .dir.display(), .found.0, .found.1, .wanted.0, .wanted.1
    )]
    Foreign {
        dir: PathBuf,
        /// The member and cluster stored in the directory.
        found: (MemberId, String),
        /// The configured member and cluster.
        wanted: (MemberId, String),
    },
    /// The log is not the one that the identity was written for.
    #[error(
        "{} has lost its Raft log, or has the log of another directory: member {member} must not vote again; empty the \
         directory and let it join as a new member with a new id",
        .dir.display()
    )]
    LogLost { dir: PathBuf, member: MemberId },
    /// The replicated state belongs to another cluster.
    #[error(
        "member of cluster {known}, but the Raft log it receives belongs to cluster {found}: two clusters share a name and a \
         CA; separate them"
    )]
    OtherCluster {
        /// The cluster ID stored in the directory.
        known: String,
        /// The cluster ID in the replicated state.
        found: String,
    },
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("{what} in {}: {source}", .dir.display())]
    Io {
        /// The failed operation.
        what: &'static str,
        dir: PathBuf,
        source: io::Error,
    },
}

/// A Raft directory that this process holds.
pub(crate) struct RaftDir {
    dir: PathBuf,
    identity: Identity,
    disk: Arc<Disk>,
}

impl Identity {
    /// Reads `identity.json` without opening the log. Returns `None` for a new directory.
    pub fn read(dir: &Path) -> Result<Option<Self>, IdentityError> {
        let failed = |source| IdentityError::Io { what: "read the identity", dir: dir.to_owned(), source };
        match fs::read(dir.join(IDENTITY_FILE)) {
            Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|error| failed(error.into())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed(error)),
        }
    }

    fn write(&self, dir: &Path) -> Result<(), IdentityError> {
        let bytes = serde_json::to_vec_pretty(self);
        let written = bytes.map_err(io::Error::from).and_then(|bytes| write_durably(dir, IDENTITY_FILE, &bytes));
        written.map_err(|source| IdentityError::Io { what: "write the identity", dir: dir.to_owned(), source })
    }
}

impl DirStatus {
    /// Reads the status. A new directory gets a nonce, which is durable before it is returned. Blocking I/O.
    pub fn of(dir: &Path) -> Result<Self, IdentityError> {
        create_dir(dir)?;
        if let Some(identity) = Identity::read(dir)? {
            return Ok(Self { directory: identity.nonce, taken: identity.admitted.then_some(identity) });
        }
        if let Some(file) = NonceFile::read(dir)? {
            return Ok(Self { directory: file.nonce, taken: None });
        }
        let file = NonceFile { nonce: rand::random() };
        let written = serde_json::to_vec(&file).map_err(io::Error::from);
        let written = written.and_then(|bytes| write_durably(dir, JOIN_NONCE_FILE, &bytes));
        written.map_err(|source| IdentityError::Io { what: "write the join nonce", dir: dir.to_owned(), source })?;
        Ok(Self { directory: file.nonce, taken: None })
    }
}

impl NonceFile {
    fn read(dir: &Path) -> Result<Option<Self>, IdentityError> {
        let failed = |source| IdentityError::Io { what: "read the join nonce", dir: dir.to_owned(), source };
        match fs::read(dir.join(JOIN_NONCE_FILE)) {
            Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|error| failed(error.into())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed(error)),
        }
    }
}

fn create_dir(dir: &Path) -> Result<(), IdentityError> {
    let created = fs::create_dir_all_with_mode(dir, 0o700);
    created.map_err(|source| IdentityError::Io { what: "create the directory", dir: dir.to_owned(), source })
}

fn write_durably(dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    regent_sys::file::replace(&dir.join(name), 0o666, |file| file.write_all(bytes))
}

impl RaftDir {
    /// Opens or creates the directory of `member`. `admitted` means that the cluster has bound the ID to it. Blocking I/O.
    pub(crate) async fn open(
        dir: &Path,
        member: MemberId,
        cluster: &str,
        admitted: bool,
    ) -> Result<(Self, Contents), IdentityError> {
        let io_error = |what, source| IdentityError::Io { what, dir: dir.to_owned(), source };
        create_dir(dir)?;
        let file_identity = Identity::read(dir)?;
        if let Some(file_identity) = &file_identity {
            file_identity.check_owner(dir, member, cluster)?;
            if !dir.join(LOG_FILE).exists() {
                return Err(IdentityError::LogLost { dir: dir.to_owned(), member });
            }
        }
        let (disk, contents) = Disk::open(&dir.join(LOG_FILE))?;
        let log_identity: Option<Identity> = match contents.meta.get(META_KEY) {
            Some(bytes) => {
                Some(serde_json::from_slice(bytes).map_err(|error| io_error("read the log's identity", error.into()))?)
            }
            None => None,
        };
        let mut identity = match (log_identity, &file_identity) {
            (Some(log_identity), _) => log_identity,
            (None, Some(_)) => return Err(IdentityError::LogLost { dir: dir.to_owned(), member }),
            (None, None) => {
                let nonce = NonceFile::read(dir)?.map_or_else(rand::random, |file| file.nonce);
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
        identity.check_owner(dir, member, cluster)?;
        if !identity.admitted {
            // The member has not taken part in Raft yet, so it can adopt the most recently assigned ID.
            (identity.member, identity.admitted) = (member, admitted);
        }
        if file_identity.as_ref().is_some_and(|file_identity| file_identity.nonce != identity.nonce) {
            return Err(IdentityError::LogLost { dir: dir.to_owned(), member });
        }
        let opened = Self { dir: dir.to_owned(), identity, disk: Arc::new(disk) };
        if file_identity.as_ref() != Some(&opened.identity) || !contents.meta.contains_key(META_KEY) {
            opened.save().await?;
        }
        Ok((opened, contents))
    }

    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    pub(crate) fn disk(&self) -> &Arc<Disk> {
        &self.disk
    }

    /// Stores the first cluster ID that it sees, and rejects any other afterwards.
    pub(crate) async fn pin_cluster_id(&mut self, cluster_id: &str) -> Result<(), IdentityError> {
        match &self.identity.cluster_id {
            Some(known) if known == cluster_id => Ok(()),
            Some(known) => Err(IdentityError::OtherCluster { known: known.clone(), found: cluster_id.to_owned() }),
            None => {
                self.identity.cluster_id = Some(cluster_id.to_owned());
                self.save().await
            }
        }
    }

    /// Allows the member to vote. Durable when it returns.
    pub(crate) async fn admit(&mut self) -> Result<(), IdentityError> {
        if self.identity.admitted {
            return Ok(());
        }
        self.identity.admitted = true;
        self.save().await
    }

    /// Rejects the other members up to this ID from now on. Durable when it returns.
    pub(crate) async fn declare_lost(&mut self, up_to: MemberId) -> Result<(), IdentityError> {
        self.identity.given_up = up_to;
        self.save().await
    }

    /// Stores the identity in the Raft log file, and then in `identity.json`. The order matters, because a directory that has
    /// `identity.json` but no matching log is refused.
    async fn save(&self) -> Result<(), IdentityError> {
        let failed = |source| IdentityError::Io { what: "write the identity", dir: self.dir.clone(), source };
        let bytes = serde_json::to_vec(&self.identity).map_err(|error| failed(error.into()))?;
        self.disk.write(Change::meta_record(META_KEY, bytes)).await.map_err(failed)?;
        let (identity, dir) = (self.identity.clone(), self.dir.clone());
        tokio::task::spawn_blocking(move || identity.write(&dir)).await.map_err(|error| failed(error.into()))?
    }
}

impl Identity {
    fn check_owner(&self, dir: &Path, member: MemberId, cluster: &str) -> Result<(), IdentityError> {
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
    async fn raft_directory_keeps_its_identity_and_refuses_another_member_or_cluster() {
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
    async fn raft_directory_without_its_log_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        open(dir.path(), 1, "shop").await.unwrap().disk().close();
        fs::remove_file(dir.path().join(LOG_FILE)).unwrap();
        assert!(matches!(open(dir.path(), 1, "shop").await, Err(IdentityError::LogLost { .. })));
        // An empty replacement log is refused too.
        Disk::open(&dir.path().join(LOG_FILE)).unwrap().0.close();
        assert!(matches!(open(dir.path(), 1, "shop").await, Err(IdentityError::LogLost { .. })));
    }

    #[tokio::test]
    async fn raft_directory_keeps_its_nonce_and_may_change_member_id_until_the_member_is_admitted() {
        let dir = tempfile::tempdir().unwrap();
        let new = DirStatus::of(dir.path()).unwrap();
        assert_eq!((DirStatus::of(dir.path()).unwrap(), &new.taken), (new.clone(), &None));
        let (first, _) = RaftDir::open(dir.path(), MemberId(3), "shop", false).await.unwrap();
        first.disk().close();
        assert_eq!(DirStatus::of(dir.path()).unwrap(), new);
        let (mut second, _) = RaftDir::open(dir.path(), MemberId(4), "shop", false).await.unwrap();
        second.admit().await.unwrap();
        second.disk().close();
        let admitted = DirStatus::of(dir.path()).unwrap();
        assert_eq!((admitted.directory, admitted.taken.unwrap().member), (new.directory, MemberId(4)));
        assert!(matches!(open(dir.path(), 3, "shop").await, Err(IdentityError::Foreign { .. })));
    }

    #[tokio::test]
    async fn missing_identity_file_is_recreated_from_the_raft_log() {
        let dir = tempfile::tempdir().unwrap();
        let first = open(dir.path(), 1, "shop").await.unwrap();
        let identity = first.identity().clone();
        first.disk().close();
        fs::remove_file(dir.path().join(IDENTITY_FILE)).unwrap();
        open(dir.path(), 1, "shop").await.unwrap();
        assert_eq!(Identity::read(dir.path()).unwrap(), Some(identity));
    }

    #[tokio::test]
    async fn another_cluster_with_the_same_name_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let mut opened = open(dir.path(), 1, "shop").await.unwrap();
        opened.pin_cluster_id("aaaa").await.unwrap();
        opened.pin_cluster_id("aaaa").await.unwrap();
        assert!(matches!(opened.pin_cluster_id("bbbb").await, Err(IdentityError::OtherCluster { .. })));
    }
}
