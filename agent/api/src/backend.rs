//! The interface that the agent implements for the API.

use std::collections::BTreeSet;

use async_trait::async_trait;
use regent_core::backup::{BackupStatus, RestoreAction, RestoreOptions, RestoreStatus, WithComparison};
use regent_core::switchover;
use regent_core::view::{ClusterView, MemberView, SiteView};
use regent_core::{Epoch, MemberId, Settings};

/// The agent behind the API. The getters return immediately, from memory.
#[regent_compat::released_names]
#[async_trait]
pub trait Backend: Send + Sync {
    /// This member's status.
    fn member(&self) -> MemberView;

    /// The cluster as this agent knows it.
    fn cluster(&self) -> ClusterView;

    /// The cached cluster status, for frequent health checks and scrapes. It may omit the history, and be stale for other members.
    fn glance(&self) -> ClusterView {
        self.cluster()
    }

    /// The current cluster status from the Raft leader, for users. May wait briefly for the leader's reply.
    async fn told_cluster(&self) -> ClusterView {
        self.cluster()
    }

    /// Runs an [`Action::Switchover`]. The default lets implementations written for an earlier release compile.
    async fn run_switchover(&self, action: Action, options: switchover::Options) -> Result<serde_json::Value, ActError> {
        if options.keep_sessions {
            return Err(ActError::Invalid("this agent does not support keep_sessions".to_owned()));
        }
        self.run_action(action).await
    }

    /// Runs an action on behalf of `actor`, the authenticated caller. `options` apply to a switchover.
    async fn run_for(&self, _actor: &str, action: Action, options: switchover::Options) -> Result<serde_json::Value, ActError> {
        match action {
            Action::Switchover { .. } => self.run_switchover(action, options).await,
            _ => self.run_action(action).await,
        }
    }

    /// The committed cluster settings.
    fn settings(&self) -> Settings;

    /// Checks that the running agents support these already validated settings.
    async fn check_settings(&self, _settings: &Settings) -> Result<(), ActError> {
        Ok(())
    }

    /// The local server's version and system identifier.
    fn server(&self) -> ServerFacts {
        ServerFacts::default()
    }

    /// The status that the agents of another site (a standby cluster or its source) read.
    fn site(&self) -> SiteView {
        SiteView::default()
    }

    /// Whether this member may hold the virtual IP; `/virtual-ip` answers 503 when not.
    fn may_hold_virtual_ip(&self) -> bool {
        false
    }

    /// Whether the agent's own loops make progress; `/liveness` answers 503 when not.
    fn alive(&self) -> bool {
        true
    }

    /// The backup status, or `None` if this member takes no backups.
    async fn backups(&self) -> Option<BackupStatus> {
        None
    }

    /// The reply to `GET /backups`.
    async fn backups_with_comparison(&self) -> Option<WithComparison<BackupStatus>> {
        Some(WithComparison::new(self.backups().await?, String::new()))
    }

    /// The progress of an in-place restore, or `None` if none was ever requested on this member.
    ///
    /// # Errors
    /// The status is temporarily unknown, and a restore may exist.
    async fn restore(&self) -> Result<Option<RestoreStatus>, ActError> {
        Ok(None)
    }

    /// Runs the action, or forwards it to the Raft leader. Returns once the request is committed; [`Backend::cluster`] shows its
    /// effect. With `dry_run`, only checks it and returns the plan. The API stops waiting after its request timeout.
    #[released_as(act)]
    async fn run_action(&self, action: Action) -> Result<serde_json::Value, ActError>;

    /// Sets the log filter, in the syntax of `RUST_LOG`.
    fn set_log_level(&self, filter: &str) -> Result<(), String>;
}

/// Facts about the local server, for the JSON of Patroni's clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerFacts {
    /// As a number: 170002 for PostgreSQL 17.2, 80404 for MySQL 8.4.4.
    pub version: Option<u32>,
    /// PostgreSQL's system identifier.
    pub system_id: Option<String>,
}

/// A change requested through the API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Planned change of primary.
    Switchover {
        /// `None` selects the best candidate.
        to: Option<MemberId>,
        /// Proceed even if a replica's server version is too old to replicate from the new primary.
        force: bool,
        /// Cut over from the external primary or the other site that this cluster replicates from. Without this flag, a
        /// switchover never stops writes on that source.
        take_over: bool,
        dry_run: bool,
    },
    /// Change of primary without the old one's help.
    Failover {
        /// `None` selects the best candidate.
        to: Option<MemberId>,
        /// Promote a member even if it may lack acknowledged writes.
        allow_data_loss: bool,
        /// Cut over from the external primary or the other site.
        take_over: bool,
        dry_run: bool,
    },
    /// Demote this site, so that its standby cluster can accept writes.
    HandOver {
        /// The standby cluster's ID.
        to: String,
        dry_run: bool,
    },
    /// Roll back a hand-over, so that this site accepts writes again.
    TakeBack {
        /// The new epoch that this site entered with the hand-over. It keeps a delayed request from undoing a later hand-over.
        epoch: Epoch,
    },
    /// Automatic failover off (true) or on.
    Pause(bool),
    /// Shut all servers down, or start them again.
    SetStopped { stopped: bool, dry_run: bool },
    /// Apply validated settings.
    SetSettings(Settings),
    /// Reclone a replica.
    Reinit {
        member: MemberId,
        /// Reclone the replica even if it looks healthy.
        force: bool,
    },
    /// Compare the data with the primary's now.
    Verify {
        /// `None` means all replicas.
        member: Option<MemberId>,
    },
    /// Start a base backup on this member.
    Backup,
    /// Rotate the password of a user account. Only the primary's agent does this.
    Renew(NewPassword),
    /// Set or release the barrier for a snapshot of this member's data volume. Setting it ensures that the member has all writes
    /// acknowledged so far.
    Cut(BarrierRequest),
    /// Restore the running cluster to a point in time. This member performs the restore.
    Restore {
        /// The recovery target.
        wish: RestoreAction,
        /// The backup history ID. `None` means the cluster's own.
        founding: Option<String>,
        options: RestoreOptions,
        dry_run: bool,
    },
    /// Recover from permanent quorum loss.
    Recover {
        /// The surviving member, which must be the one that receives the request.
        member: MemberId,
        /// All other members.
        lost: BTreeSet<MemberId>,
        dry_run: bool,
    },
    /// Remove a member from the cluster permanently.
    Remove {
        member: MemberId,
        /// Proceed even if this lowers the cluster's fault tolerance.
        force: bool,
        dry_run: bool,
    },
}

/// A password rotation for a user account.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewPassword {
    pub account: String,
    pub password: Hidden,
    /// Seconds for which the old password stays valid. 0 invalidates it immediately.
    #[serde(default)]
    pub keep_s: u64,
}

/// A barrier request for a volume snapshot that another component takes.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BarrierRequest {
    /// Letters, digits and `-`.
    pub id: String,
    /// True releases the barrier, after the snapshot was taken or cancelled.
    #[serde(default)]
    pub over: bool,
}

/// A secret that is redacted in logs.
#[derive(Clone, PartialEq, Eq, serde::Deserialize)]
#[serde(transparent)]
pub struct Hidden(String);

impl Hidden {
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl std::fmt::Debug for Hidden {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("***")
    }
}

/// A failed action. The message tells the user what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ActError {
    /// The state of the cluster does not allow it; HTTP 409.
    #[error("{0}")]
    Conflict(String),
    /// A conflict that may be temporary; HTTP 409 with `"retry": true`.
    #[error("{0}")]
    NotReady(String),
    /// The request is invalid; HTTP 422.
    #[error("{0}")]
    Invalid(String),
    /// Definitely not applied, because there is no leader; HTTP 503, and `regentctl` tries the next member.
    #[error("{0}")]
    Unavailable(String),
    /// The leader did not reply, so it may have been applied; HTTP 504, and `regentctl` does not retry.
    #[error("{0}")]
    Unknown(String),
}
