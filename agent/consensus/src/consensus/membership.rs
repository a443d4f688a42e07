//! Raft membership changes. Each is finished or refused before the next begins.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::errors::{ClientWriteError, InitializeError, RaftError};
use openraft::raft::ClientWriteResponse;
use openraft::{BasicNode, ChangeMembers};
use regent_core::MemberId;

use super::Consensus;
use crate::raft::Types;

/// The initial membership was not set.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InitialiseError {
    /// This member has a log or a vote of a cluster with other members.
    #[error("this member belongs to a cluster already: {0}")]
    NotEmpty(String),
    #[error("{0} is not one of the bootstrap members")]
    NotAMember(MemberId),
    #[error("initialise: {0}")]
    Stopped(String),
}

/// A membership change that failed, or whose outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// Only the leader changes the membership; nothing was changed.
    #[error("this member is not the Raft leader{}", .0.map(|leader| format!(", {leader} is")).unwrap_or_default())]
    NotLeader(Option<MemberId>),
    /// The change is not allowed now.
    #[error("cannot change the membership: {0}")]
    Refused(String),
    /// The change may have been applied, or may be applied later. Check `metrics().voters` before the next change.
    #[error("outcome of the membership change unknown: {0}")]
    Unknown(String),
}

impl Consensus {
    /// Sets the initial voters and their addresses. They must include this member, and all must have been admitted. The caller
    /// must ensure that this happens only once per cluster, with a record kept outside the members. Repeating the call on the
    /// same member with the same voters does nothing.
    pub async fn initialise(&self, members: BTreeMap<MemberId, String>) -> Result<(), InitialiseError> {
        if members.contains_key(&self.id()) {
            // The admission must be durable before this member first votes for itself.
            self.admit().await.map_err(|error| InitialiseError::Stopped(error.to_string()))?;
        }
        let nodes: BTreeMap<u64, BasicNode> = members.iter().map(|(id, address)| (id.0, BasicNode::new(address))).collect();
        match self.raft().initialize(nodes).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotAllowed(error))) => {
                let voters: BTreeSet<MemberId> = self.metrics().voters.into_iter().collect();
                if voters.iter().eq(members.keys()) { Ok(()) } else { Err(InitialiseError::NotEmpty(error.to_string())) }
            }
            Err(RaftError::APIError(InitializeError::NotInMembers(_))) => Err(InitialiseError::NotAMember(self.id())),
            Err(RaftError::Fatal(error)) => Err(InitialiseError::Stopped(error.to_string())),
        }
    }

    /// Lets a new member receive the log. It does not vote yet.
    pub async fn add_learner(&self, id: MemberId, address: &str, timeout: Duration) -> Result<(), MembershipError> {
        self.peers().set_address(id, address);
        let change = ChangeMembers::AddNodes(BTreeMap::from([(id.0, BasicNode::new(address))]));
        self.change_membership(change, true, timeout).await
    }

    /// Gives a vote to a member that was added as a learner.
    pub async fn promote_voter(&self, id: MemberId, timeout: Duration) -> Result<(), MembershipError> {
        self.change_membership(ChangeMembers::AddVoterIds(BTreeSet::from([id.0])), true, timeout).await
    }

    /// Makes a voter a learner.
    pub async fn demote_voter(&self, id: MemberId, timeout: Duration) -> Result<(), MembershipError> {
        self.change_membership(ChangeMembers::RemoveVoters(BTreeSet::from([id.0])), true, timeout).await
    }

    /// Removes a voter or learner. A leader that removes itself steps down. The removed member is not notified: stop it.
    pub async fn remove(&self, id: MemberId, timeout: Duration) -> Result<(), MembershipError> {
        let view = self.metrics();
        let ids = BTreeSet::from([id.0]);
        if view.voters.contains(&id) {
            self.change_membership(ChangeMembers::RemoveVoters(ids), false, timeout).await
        } else {
            self.change_membership(ChangeMembers::RemoveNodes(ids), false, timeout).await
        }
    }

    /// Gives the vote of `old`, whose log is lost, to the learner `new`, in one change.
    pub async fn replace_voter(&self, old: MemberId, new: MemberId, timeout: Duration) -> Result<(), MembershipError> {
        let mut voters: BTreeSet<u64> = self.metrics().voters.iter().map(|id| id.0).collect();
        if !voters.remove(&old.0) {
            return Err(MembershipError::Refused(format!("{old} is not a voter")));
        }
        voters.insert(new.0);
        self.change_membership(ChangeMembers::ReplaceAllVoters(voters), false, timeout).await
    }

    /// Completes a membership change that was interrupted during joint consensus, by switching to the new set of voters.
    pub async fn finish_joint_consensus(&self, timeout: Duration) -> Result<(), MembershipError> {
        let voters = self.target_voters();
        self.change_membership(ChangeMembers::ReplaceAllVoters(voters), true, timeout).await
    }

    async fn change_membership(
        &self,
        change: ChangeMembers<u64, BasicNode>,
        retain: bool,
        timeout: Duration,
    ) -> Result<(), MembershipError> {
        let work = async {
            // Run one change at a time: for concurrent changes, openraft may report success and leave a joint membership.
            let _guard = self.membership_lock().lock().await;
            to_membership_result(self.raft().change_membership(change, retain).await)
        };
        match tokio::time::timeout(timeout, work).await {
            Ok(result) => result,
            Err(_) => Err(MembershipError::Unknown(format!("not committed within {} ms", timeout.as_millis()))),
        }
    }
}

type WriteResult = Result<ClientWriteResponse<Types>, RaftError<Types, ClientWriteError<Types>>>;

fn to_membership_result(result: WriteResult) -> Result<(), MembershipError> {
    match result {
        Ok(_) => Ok(()),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
            Err(MembershipError::NotLeader(to.leader_id.map(MemberId)))
        }
        Err(RaftError::APIError(error @ ClientWriteError::LogEntryDiscarded(_))) => {
            Err(MembershipError::Unknown(error.to_string()))
        }
        Err(RaftError::APIError(error)) => Err(MembershipError::Refused(error.to_string())),
        Err(RaftError::Fatal(error)) => Err(MembershipError::Unknown(error.to_string())),
    }
}
