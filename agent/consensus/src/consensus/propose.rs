//! Proposals: handled locally on the Raft leader, otherwise forwarded to it.

use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{ClientWriteError, RaftError};
use regent_core::MemberId;
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::state::{Applied, Command};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::leadership::Leadership;
use crate::peer::{CallError, Peers};
use crate::raft::CurrentRaft;

/// Longest wait for news of a leader before one is asked again.
const LEADER_POLL: Duration = Duration::from_millis(20);

/// A proposal whose result is not known to be applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This agent does not lead; nothing was proposed.
    #[error("this member is not the Raft leader{}", .0.map(|leader| format!(", {leader} is")).unwrap_or_default())]
    NotLeader(Option<MemberId>),
    /// It may have been applied, may be later, or never: read the state after the next leader's first entry.
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// It was not taken, and never will be.
    #[error("refused: {0}")]
    Refused(String),
    /// No leader could be reached in time; nothing was proposed.
    #[error("no leader within {} ms", .0.as_millis())]
    Timeout(Duration),
}

/// Makes proposals.
#[derive(Clone)]
pub(crate) struct Proposer {
    pub(crate) own: MemberId,
    pub(crate) raft: CurrentRaft,
    pub(crate) peers: Arc<Peers>,
    pub(crate) leadership: watch::Receiver<Leadership>,
}

// === impl Proposer ===

impl Proposer {
    /// Proposes here, and nowhere else.
    pub(crate) async fn local(&self, command: Command, timeout: Duration) -> Result<Applied, ProposeError> {
        check_encoding(&command)?;
        let unknown = |why: &dyn std::fmt::Display| ProposeError::Unknown(why.to_string());
        match tokio::time::timeout(timeout, self.raft.get().client_write(command)).await {
            Ok(Ok(response)) => Ok(response.data),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to)))) => {
                Err(ProposeError::NotLeader(to.leader_id.map(MemberId)))
            }
            Ok(Err(RaftError::APIError(error @ ClientWriteError::LogEntryDiscarded(_)))) => Err(unknown(&error)),
            Ok(Err(RaftError::APIError(error))) => Err(ProposeError::Refused(error.to_string())),
            Ok(Err(RaftError::Fatal(error))) => Err(unknown(&error)),
            Err(_) => Err(unknown(&format!("not committed within {} ms", timeout.as_millis()))),
        }
    }

    /// Proposes at the leader, whoever it is. What was certainly not proposed is tried again until the deadline; what may
    /// have been is not.
    pub(crate) async fn anywhere(&self, command: Command, timeout: Duration) -> Result<Applied, ProposeError> {
        check_encoding(&command)?;
        let deadline = Instant::now() + timeout;
        let mut leadership = self.leadership.clone();
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(ProposeError::Timeout(timeout));
            }
            let leader = leadership.borrow_and_update().leader;
            let result = match leader {
                Some(leader) if leader == self.own => self.local(command.clone(), left).await,
                Some(leader) => self.remote(leader, &command, left).await,
                None => Err(ProposeError::NotLeader(None)),
            };
            match result {
                Err(ProposeError::NotLeader(_)) => {
                    let next = deadline.min(Instant::now() + LEADER_POLL);
                    if let Ok(Err(_)) = timeout_at(next, leadership.changed()).await {
                        return Err(ProposeError::Refused("this member has stopped".to_owned()));
                    }
                }
                done => return done,
            }
        }
    }

    async fn remote(&self, leader: MemberId, command: &Command, timeout: Duration) -> Result<Applied, ProposeError> {
        let reply = self.peers.call(leader, &PeerRequest::Propose(command.clone()), timeout).await;
        match reply {
            Ok(PeerReply::Applied(applied)) => Ok(applied),
            // What the leader could not finish may still be in its log.
            Ok(PeerReply::Failed(reason)) => Err(ProposeError::Unknown(reason)),
            Ok(other) => Err(ProposeError::Unknown(format!("{leader} answered {other:?} to a proposal"))),
            Err(error) if error.outcome_unknown() => Err(ProposeError::Unknown(error.to_string())),
            // It may be busy or starting: ask again.
            Err(CallError::Refused { .. } | CallError::Unreachable { .. } | CallError::NotLeader(_)) => {
                Err(ProposeError::NotLeader(None))
            }
            Err(error) => Err(ProposeError::Unknown(error.to_string())),
        }
    }

    /// Answers a proposal of another agent.
    pub(crate) async fn answer(&self, command: Command, timeout: Duration) -> PeerReply {
        match self.local(command, timeout).await {
            Ok(applied) => PeerReply::Applied(applied),
            Err(ProposeError::NotLeader(leader)) => PeerReply::NotLeader(leader),
            Err(error) => PeerReply::Failed(error.to_string()),
        }
    }
}

/// A command that cannot be read back would stop every member that has it in its log: JSON has no infinite numbers.
fn check_encoding(command: &Command) -> Result<(), ProposeError> {
    let refused = |error: serde_json::Error| ProposeError::Refused(format!("the command cannot be stored: {error}"));
    let bytes = serde_json::to_vec(command).map_err(refused)?;
    serde_json::from_slice::<Command>(&bytes).map(drop).map_err(refused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_that_cannot_be_read_back_is_refused() {
        let serving = |ms| Command::Serving {
            member: MemberId(1),
            epoch: regent_core::Epoch(1),
            phases_ms: std::collections::BTreeMap::from([("promote".to_owned(), ms)]),
        };
        check_encoding(&serving(1.5)).unwrap();
        assert!(matches!(check_encoding(&serving(f64::NAN)), Err(ProposeError::Refused(_))));
    }
}
