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

/// The longest wait for a leadership change before a retry.
const LEADER_POLL: Duration = Duration::from_millis(20);

/// A proposal that failed, or whose outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    #[error("this member is not the Raft leader{}", .0.map(|leader| format!(", {leader} is")).unwrap_or_default())]
    NotLeader(Option<MemberId>),
    /// The command may have been applied, or may be later. To find out, read the state after the next leader's first entry.
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// It was not accepted, and will never be applied.
    #[error("refused: {0}")]
    Refused(String),
    /// No leader could be reached in time; nothing was proposed.
    #[error("no leader within {} ms", .0.as_millis())]
    Timeout(Duration),
}

#[derive(Clone)]
pub(crate) struct Proposer {
    pub(crate) own_id: MemberId,
    pub(crate) raft: CurrentRaft,
    pub(crate) peers: Arc<Peers>,
    pub(crate) leadership: watch::Receiver<Leadership>,
}

impl Proposer {
    /// Proposes to the local Raft node, and never forwards to the leader.
    pub(crate) async fn propose_locally(&self, command: Command, timeout: Duration) -> Result<Applied, ProposeError> {
        check_encoding(&command)?;
        let unknown = |reason: &dyn std::fmt::Display| ProposeError::Unknown(reason.to_string());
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

    /// Proposes to the current leader. Retries until the deadline, but only if the command was definitely not proposed.
    pub(crate) async fn propose_via_leader(&self, command: Command, timeout: Duration) -> Result<Applied, ProposeError> {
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
                Some(leader) if leader == self.own_id => self.propose_locally(command.clone(), left).await,
                Some(leader) => self.forward_to(leader, &command, left).await,
                None => Err(ProposeError::NotLeader(None)),
            };
            match result {
                Err(ProposeError::NotLeader(_)) => {
                    let next = deadline.min(Instant::now() + LEADER_POLL);
                    if let Ok(Err(_)) = timeout_at(next, leadership.changed()).await {
                        return Err(ProposeError::Refused("this member has stopped".to_owned()));
                    }
                }
                outcome => return outcome,
            }
        }
    }

    async fn forward_to(&self, leader: MemberId, command: &Command, timeout: Duration) -> Result<Applied, ProposeError> {
        let reply = self.peers.call(leader, &PeerRequest::Propose(command.clone()), timeout).await;
        match reply {
            Ok(PeerReply::Applied(applied)) => Ok(applied),
            // The outcome is unknown, because a proposal that failed on the leader may still be in its log.
            Ok(PeerReply::Failed(reason)) => Err(ProposeError::Unknown(reason)),
            Ok(other) => Err(ProposeError::Unknown(format!("{leader} answered {other:?} to a proposal"))),
            Err(error) if error.outcome_unknown() => Err(ProposeError::Unknown(error.to_string())),
            // The leader may be busy or starting, so retry.
            Err(CallError::Refused { .. } | CallError::Unreachable { .. } | CallError::NotLeader(_)) => {
                Err(ProposeError::NotLeader(None))
            }
            Err(error) => Err(ProposeError::Unknown(error.to_string())),
        }
    }

    pub(crate) async fn handle_forwarded(&self, command: Command, timeout: Duration) -> PeerReply {
        match self.propose_locally(command, timeout).await {
            Ok(applied) => PeerReply::Applied(applied),
            Err(ProposeError::NotLeader(leader)) => PeerReply::NotLeader(leader),
            Err(error) => PeerReply::Failed(error.to_string()),
        }
    }
}

/// Rejects a command that cannot be decoded again, such as one with NaN or infinity. It would stop every member that logs it.
fn check_encoding(command: &Command) -> Result<(), ProposeError> {
    let refused = |error: serde_json::Error| ProposeError::Refused(format!("the command cannot be stored: {error}"));
    let bytes = serde_json::to_vec(command).map_err(refused)?;
    serde_json::from_slice::<Command>(&bytes).map(drop).map_err(refused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undecodable_command_is_refused() {
        let serving = |ms| Command::Serving {
            member: MemberId(1),
            epoch: regent_core::Epoch(1),
            phases_ms: std::collections::BTreeMap::from([("promote".to_owned(), ms)]),
        };
        check_encoding(&serving(1.5)).unwrap();
        assert!(matches!(check_encoding(&serving(f64::NAN)), Err(ProposeError::Refused(_))));
    }
}
