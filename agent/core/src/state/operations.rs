//! The replicated state of routine operations: the cluster configuration, the rolling restart and the log of
//! long operations.

use serde::{Deserialize, Serialize};

use super::{Applied, ClusterState, Command, Rejection};
use crate::configuration::{Configuration, Patch};
use crate::operation::OperationLog;
use crate::{Epoch, MemberId};

/// No switchover has this ID. See [`OperationLog::to_command`].
pub(super) const LOG_ENVELOPE: u64 = 0;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Operations {
    pub configuration: Configuration,
    /// The newest rolling restart, which may have ended.
    pub restart: RollingRestart,
    /// Older agents do not keep it, so applying a command must never depend on it.
    #[serde(skip_serializing_if = "OperationLog::is_unused")]
    pub log: OperationLog,
}

/// Replaces one part of [`Operations`], if its version is higher. A proposer adds 1 to the version that it read, so of two
/// concurrent changes only the first is applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum OperationsUpdate {
    Configuration(Configuration),
    Restart(RollingRestart),
}

/// The progress of `regentctl restart`. Any Raft leader can continue from it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RollingRestart {
    /// Increases with every step.
    pub version: u64,
    /// Increases with every rolling restart.
    pub id: u64,
    pub running: bool,
    /// Why it stopped early.
    pub error: Option<String>,
    /// The members that must be ready before each step.
    pub participants: Vec<MemberId>,
    /// The members that the request has chosen. Empty if an older agent has recorded a step.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub selected: Vec<MemberId>,
    /// The members that still have to restart.
    pub queue: Vec<MemberId>,
    pub current: Option<MemberRestart>,
    /// How many member restarts have succeeded.
    pub completed: u32,
    /// The epoch in which the only switchover was requested.
    pub switchover: Option<Epoch>,
    pub restarted_in_place: bool,
    /// One line of progress per step.
    pub log: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct MemberRestart {
    pub member: MemberId,
    /// The member's run ID before the restart. It changes at each start of the server or the agent, so no member restarts twice.
    pub run_id: u64,
    /// The member is the primary of this epoch, and is promoted again after its restart.
    pub in_place: Option<Epoch>,
    /// Restores the cluster parameters with which the member's server last started.
    pub rollback: Patch,
}

impl RollingRestart {
    /// The `error` of a cancelled restart.
    pub const CANCELLED: &str = "it was cancelled";
}

impl OperationLog {
    /// The command that stores this log, if its version is higher.
    ///
    /// An agent that cannot decode a Raft entry stops voting, and does not start after a downgrade. So the log travels as the end
    /// of a switchover that never existed, which every release decodes, passes on unchanged and ignores.
    #[must_use]
    pub fn to_command(&self) -> Command {
        Command::EndSwitchover { id: LOG_ENVELOPE, why: serde_json::json!(self).to_string(), at_ms: 0 }
    }

    fn is_unused(&self) -> bool {
        self.version == 0
    }
}

impl Operations {
    /// Lets serde omit unused state, which thus keeps the format of older agents.
    pub(super) fn is_unused(&self) -> bool {
        self.configuration.version == 0 && self.restart.version == 0 && self.log.is_unused()
    }

    pub(super) fn apply_log(&mut self, text: &str) -> Result<Applied, Rejection> {
        let Ok(log) = serde_json::from_str::<OperationLog>(text) else { return Ok(Applied::Unchanged) };
        if log.version <= self.log.version {
            return Err(outdated());
        }
        self.log = log;
        Ok(Applied::Changed)
    }

    pub(super) fn apply(&mut self, update: OperationsUpdate) -> Result<Applied, Rejection> {
        match update {
            OperationsUpdate::Configuration(new) if new.version > self.configuration.version => self.configuration = new,
            OperationsUpdate::Restart(new) if new.version > self.restart.version => self.restart = new,
            _ => return Err(outdated()),
        }
        Ok(Applied::Changed)
    }
}

fn outdated() -> Rejection {
    Rejection::UnsafeSettings("another change came first: try again".to_owned())
}

impl ClusterState {
    /// Whether a rolling restart has asked the primary `member` to restart without handing over.
    pub(crate) fn plans_restart_in_place(&self, member: MemberId) -> bool {
        self.operations.restart.current.as_ref().is_some_and(|step| step.member == member && step.in_place == Some(self.epoch))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_of_two_concurrent_changes_is_applied() {
        let mut operations = Operations::default();
        let [first, second] = ["first", "second"].map(|actor| operations.configuration.with_changes(Vec::new(), actor, 0));
        assert!(operations.apply(OperationsUpdate::Configuration(first.clone())).is_ok());
        assert!(operations.apply(OperationsUpdate::Configuration(second)).is_err());
        assert_eq!(operations.configuration, first);
    }
}
