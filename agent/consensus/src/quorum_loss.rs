//! Recovery from quorum loss: makes this member the only voter.
//!
//! ```text
//!   … last entry │ "the only voter is this member" │ the command that records this in the cluster state
//!                └── written without consensus, in a new term, while no agent runs on this directory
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
use regent_core::state::{Command, QUORUM_LOSS_GAP};
use regent_core::{ClusterState, MemberId};

use crate::consensus::StartError;
use crate::identity::RaftDir;
use crate::raft::{Entry, LogId, Vote};
use crate::store::{LogStore, StateMachine};

/// How much the recovery raises the Raft term, in order to skip the terms of elections that this member may have missed.
const TERM_JUMP: u64 = 1000;

/// Makes `member` the only voter. `address` is its peer address, and `highest` the highest member ID that it knows. Idempotent.
///
/// # Errors
///
/// The directory is another member's, is in use, or cannot be written. If anything was changed, the call must be repeated.
pub async fn recover_quorum(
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
        raft_dir.declare_lost(MemberId(highest.0 + QUORUM_LOSS_GAP)).await?;
        let mut log = LogStore::new(Arc::clone(&disk), &contents).map_err(failed)?;
        let nodes = BTreeMap::from([(member.0, BasicNode::new(address))]);
        let voters = Membership::new(vec![BTreeSet::from([member.0])], nodes).map_err(|error| failed(io::Error::other(error)))?;
        force_membership(&mut log, member, voters, Some(Command::GoOnAlone { member })).await.map_err(failed)
    };
    let written = written.await;
    disk.close();
    written
}

/// Appends `voters` and then `command` in a new term, without consensus. No Raft instance may be using the log.
pub(crate) async fn force_membership(
    log: &mut LogStore,
    member: MemberId,
    voters: Membership<u64, BasicNode>,
    command: Option<Command>,
) -> io::Result<()> {
    let (Some(last), Some(vote)) = (log.get_log_state().await?.last_log_id, log.read_vote().await?) else {
        return Err(io::Error::new(
            io::ErrorKind::NotFound,
            "this member belongs to no cluster yet: there is nothing to recover",
        ));
    };
    let term = vote.leader_id.term + TERM_JUMP;
    let log_id = |step| LogId::new_term_index(term, last.index + step);
    let command = command.map(|command| Entry::new_normal(log_id(2), command));
    log.write_offline(Vote::new(term, member.0), [Entry::new_membership(log_id(1), voters)].into_iter().chain(command)).await
}

/// The last cluster state that a stopped agent knew.
///
/// # Errors
/// The log is another member's, is in use, or cannot be read.
pub async fn last_state(dir: &Path, member: MemberId, cluster: &str) -> Result<ClusterState, StartError> {
    let (raft_dir, contents) = RaftDir::open(dir, member, cluster, true).await?;
    let disk = Arc::clone(raft_dir.disk());
    let replay = async {
        let (mut machine, _receiver) = StateMachine::new(Arc::clone(&disk), &contents)?;
        let stored = machine.get_current_snapshot().await?;
        let next = stored.as_ref().and_then(|stored| stored.meta.last_log_id).map_or(0, |id| id.index + 1);
        let mut state = match &stored {
            Some(stored) => serde_json::from_slice(&stored.snapshot)?,
            None => ClusterState::default(),
        };
        for entry in LogStore::new(Arc::clone(&disk), &contents)?.try_get_log_entries(next..).await? {
            if let EntryPayload::Normal(command) = entry.payload {
                let _applied = state.apply(command);
            }
        }
        io::Result::Ok(state)
    };
    let replay = replay.await;
    disk.close();
    replay.map_err(|source| StartError::Log { dir: dir.to_owned(), source })
}
