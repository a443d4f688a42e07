//! Request bodies of the agent API, shared by the agent, `regentctl` and the controller.
//!
//! An agent refuses fields that it does not know. Clients therefore omit every field that has its default.

use std::ops::Not;

use serde::{Deserialize, Serialize};

use crate::Epoch;
use crate::backup::RestoreAction;

/// The paths that accept `dry_run` in the body.
pub const PATHS_WITH_DRY_RUN: &[&str] = &["/switchover", "/failover", "/hand-over", "/restore", "/recover", "/stop", "/start"];

/// `POST /switchover` and `POST /failover`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangePrimary {
    /// The member to promote. `candidate` is Patroni's name for this field.
    #[serde(alias = "candidate", skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Refuse unless this member is the primary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// Patroni's field for a scheduled switchover. The agent refuses a request that sets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheduled_at: Option<String>,
    /// Failover only: accept a member that may lack acknowledged writes.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub allow_data_loss: bool,
    /// Switchover only: do not wait for replicas or long-running writes.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub force: bool,
    /// Only run the checks.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub dry_run: bool,
}

/// `POST /reinitialize`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reinitialize {
    /// The replica to reclone. By default, the member that is asked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    /// Reclone it even if it is healthy.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub force: bool,
}

/// `POST /verify`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Verify {
    /// The replica to check. By default, all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
}

/// `POST /restore`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Restore {
    /// The recovery target, or the step to take.
    pub to: RestoreAction,
    /// The backup history to restore from.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub founding: Option<String>,
    /// The ID of the base backup to start from.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// Disable scheduled events and `pg_cron` jobs in the restored data.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub hold_events: bool,
    /// Only run the checks.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub dry_run: bool,
}

/// `POST /recover`: recover from quorum loss.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Recover {
    /// The surviving member.
    pub member: String,
    /// All other members.
    pub lost: Vec<String>,
    /// Only run the checks.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub dry_run: bool,
}

/// `POST /hand-over`: stop writes so that a standby cluster can be promoted.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HandOver {
    /// The standby cluster that is to be promoted.
    pub to: String,
    /// Only run the checks.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub dry_run: bool,
}

/// `POST /take-back`: roll back a hand-over to a standby cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TakeBack {
    /// The epoch that the cancelled hand-over began.
    pub epoch: Epoch,
}

impl From<RestoreAction> for Restore {
    fn from(to: RestoreAction) -> Self {
        Self { to, founding: None, backup: None, hold_events: false, dry_run: false }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn fields_that_older_agents_refuse_are_omitted() {
        assert_eq!(json!(ChangePrimary::default()), json!({}));
        assert_eq!(json!(Restore::from(RestoreAction::Done)), json!({ "to": RestoreAction::Done }));
    }
}
