//! Lets one of two voters continue alone after its peer was powered off (docs/development/fencing-protocol.md).
//!
//! Every committed entry is in both logs, so none is lost. The peer stays a learner, and catches up when it returns.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::RaftStateMachine as _;
use openraft::{Membership, StorageHelper};
use regent_core::power_fencing::Voters;
use regent_core::{ClusterState, MemberId};
use tokio::sync::oneshot;

use super::Consensus;
use super::instance::Launcher;
use crate::quorum_loss::force_membership;
use crate::raft::StoredMembership;

/// How long a takeover waits for its election, after which the election continues in the background.
const ELECTION_WAIT: Duration = Duration::from_secs(5);

/// The peer that is off, and the channel for the result.
pub(super) type TakeoverRequest = (MemberId, oneshot::Sender<bool>);

impl Consensus {
    /// The newest membership in this member's log.
    #[must_use]
    pub fn voters(&self) -> Voters {
        voters_of(&self.raft().metrics().borrow_watched().membership_config)
    }

    /// The state if every entry in this member's log were committed. A takeover commits them all.
    #[must_use]
    pub fn logged_state(&self) -> Arc<ClusterState> {
        let mut applied = self.inner.applied.borrow().clone();
        for command in self.inner.log.commands_after(applied.index) {
            let _outcome = Arc::make_mut(&mut applied.state).apply(command);
        }
        applied.state
    }

    /// The age of the unfinished write to the Raft log, or zero.
    #[must_use]
    pub fn disk_wait(&self) -> Duration {
        self.inner.disk.write_latency().current_wait()
    }

    /// Makes this member the only voter. The caller must know that `peer` has not done so, and cannot do so.
    ///
    /// Like every Raft write, this has no timeout: the caller must not assume a failure while the entry may still be written.
    ///
    /// # Errors
    /// `peer` is no longer the second of two voters, or Raft has stopped.
    pub async fn take_over(&self, peer: MemberId) -> Result<(), String> {
        let (reply, result) = oneshot::channel();
        let _stopped = self.inner.takeovers.send((peer, reply)).await;
        if !result.await.map_err(|_| "Raft has stopped")? {
            return Err("the Raft membership has changed".to_owned());
        }
        let _slow =
            tokio::time::timeout(ELECTION_WAIT, self.leadership().wait_for(|leadership| leadership.is_leader)).await.map(drop);
        Ok(())
    }
}

impl Launcher {
    /// Removes the vote of `peer`, if the log still allows it. Raft must be stopped, so that no entry arrives after the check.
    pub(super) async fn drop_vote(&self, peer: MemberId) -> io::Result<bool> {
        let (me, mut log, mut machine) = (self.peers.own_id, self.log.clone(), self.machine.clone());
        let in_snapshot = machine.get_current_snapshot().await?.map(|snapshot| snapshot.meta.last_membership);
        let mut in_log = StorageHelper::new(&mut log, &mut machine).last_membership_in_log(0).await.map_err(io::Error::other)?;
        let newest = in_snapshot.into_iter().chain(in_log.pop()).max_by_key(|stored| *stored.log_id());
        let Some(current) = newest.filter(|stored| voters_of(stored).other_voter(me) == Some(peer)) else { return Ok(false) };
        let nodes: BTreeMap<_, _> = current.nodes().map(|(id, node)| (*id, node.clone())).collect();
        let alone = Membership::new(vec![BTreeSet::from([me.0])], nodes).map_err(io::Error::other)?;
        force_membership(&mut log, me, alone, None).await.map(|()| true)
    }
}

fn voters_of(stored: &StoredMembership) -> Voters {
    let sets = stored.membership().get_joint_config().iter().map(|set| set.iter().copied().map(MemberId).collect());
    Voters::new(stored.log_id().map_or(0, |id| id.leader_id.term), sets.collect())
}
