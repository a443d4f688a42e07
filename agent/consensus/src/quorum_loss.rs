//! Recovery from quorum loss: makes this member the only voter.
//!
//! ```text
//!   … last entry │ "the only voter is this member" │ the command that says so to the cluster's state
//!                └── agreed on by nobody: written by hand, in a term of its own, while no agent runs on this directory
//! ```
//!
//! The operator has declared the other members permanently lost. If one returns anyway, its Raft messages are rejected
//! ([`Identity::given_up`](crate::Identity)): it could have a majority of the old voters and would overwrite this log.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use openraft::entry::RaftEntry as _;
use openraft::storage::{RaftLogReader as _, RaftLogStorage as _, RaftStateMachine as _};
use openraft::{BasicNode, EntryPayload, Membership};
use regent_core::state::{Command, LEFT_OUT};
use regent_core::{ClusterState, MemberId};

use crate::consensus::StartError;
use crate::identity::RaftDir;
use crate::raft::{Entry, LogId, Vote};
use crate::store::{LogStore, Machine};

/// The others may have had elections that this member never heard of.
const TERMS: u64 = 1000;

/// Makes `member` the only voter of its cluster. `address` is its own, for other agents; `highest` is the highest id that it knows.
/// Repeating it does no harm.
///
/// # Errors
///
/// The directory is another member's, is in use, or cannot be written. Nothing was changed, or it must be repeated.
pub async fn go_on_alone(
    dir: &Path,
    member: MemberId,
    cluster: &str,
    address: &str,
    highest: MemberId,
) -> Result<(), StartError> {
    let failed = |source| StartError::Log { dir: dir.to_owned(), source };
    let (mut raft_dir, contents) = RaftDir::open(dir, member, cluster, true).await?;
    let disk = Arc::clone(raft_dir.disk());
    let written = async {
        raft_dir.give_up(MemberId(highest.0 + LEFT_OUT)).await?;
        let mut log = LogStore::new(Arc::clone(&disk), &contents).map_err(failed)?;
        let last = log.get_log_state().await.map_err(failed)?.last_log_id;
        let vote = log.read_vote().await.map_err(failed)?;
        let (Some(last), Some(vote)) = (last, vote) else {
            let why = "this member belongs to no cluster yet: there is nothing to recover";
            return Err(failed(io::Error::new(io::ErrorKind::NotFound, why)));
        };
        let term = vote.leader_id.term + TERMS;
        let nodes = BTreeMap::from([(member.0, BasicNode::new(address))]);
        let alone = Membership::new(vec![BTreeSet::from([member.0])], nodes).map_err(|error| failed(io::Error::other(error)))?;
        let at = |step| LogId::new_term_index(term, last.index + step);
        let entries = [Entry::new_membership(at(1), alone), Entry::new_normal(at(2), Command::GoOnAlone { member })];
        log.write_by_hand(Vote::new(term, member.0), entries).await.map_err(failed)
    };
    let written = written.await;
    disk.close();
    written
}

/// What a stopped agent knew last.
///
/// # Errors
/// The log is another member's, is in use, or cannot be read.
pub async fn last_state(dir: &Path, member: MemberId, cluster: &str) -> Result<ClusterState, StartError> {
    let (raft_dir, contents) = RaftDir::open(dir, member, cluster, true).await?;
    let disk = Arc::clone(raft_dir.disk());
    let read = async {
        let (mut machine, _agreed) = Machine::new(Arc::clone(&disk), &contents)?;
        let kept = machine.get_current_snapshot().await?;
        let next = kept.as_ref().and_then(|kept| kept.meta.last_log_id).map_or(0, |id| id.index + 1);
        let mut state = match &kept {
            Some(kept) => serde_json::from_slice(&kept.snapshot)?,
            None => ClusterState::default(),
        };
        for entry in LogStore::new(Arc::clone(&disk), &contents)?.try_get_log_entries(next..).await? {
            if let EntryPayload::Normal(command) = entry.payload {
                let _applied = state.apply(command);
            }
        }
        io::Result::Ok(state)
    };
    let read = read.await;
    disk.close();
    read.map_err(|source| StartError::Log { dir: dir.to_owned(), source })
}
