//! The interface that the agent implements for the API.

use std::collections::BTreeSet;

use async_trait::async_trait;
use regent_core::backup::{BackupStatus, RestoreOptions, RestoreStatus, RestoreWish};
use regent_core::view::{ClusterView, MemberView, SiteView};
use regent_core::{Epoch, MemberId, Settings};

/// The agent, as its API sees it. The readers answer from memory, at once.
#[async_trait]
pub trait Backend: Send + Sync {
    /// This member.
    fn member(&self) -> MemberView;

    /// The cluster as this agent knows it.
    fn cluster(&self) -> ClusterView;

    /// The same for probes and scrapes, which never end: the history may be left out, and what is known of other members may be older.
    fn glance(&self) -> ClusterView {
        self.cluster()
    }

    /// The same for somebody who looks at it: waits a moment where the leader must be asked first.
    async fn told_cluster(&self) -> ClusterView {
        self.cluster()
    }

    /// The settings that the agents agreed on.
    fn settings(&self) -> Settings;

    /// Whether settings that are sound by themselves are so for the agents as they run now.
    async fn check_settings(&self, _settings: &Settings) -> Result<(), ActError> {
        Ok(())
    }

    /// Facts about the local server that the views do not carry.
    fn server(&self) -> ServerFacts {
        ServerFacts::default()
    }

    /// For another site.
    fn site(&self) -> SiteView {
        SiteView::default()
    }

    /// Whether the agent's own loops make progress; `/liveness` answers 503 when not.
    fn alive(&self) -> bool {
        true
    }

    /// How the backups are; `None` where this member makes none.
    async fn backups(&self) -> Option<BackupStatus> {
        None
    }

    /// How far a restore in place is; `None` where none was ever asked for here.
    ///
    /// # Errors
    /// It cannot be told at the moment: there may be one.
    async fn restore(&self) -> Result<Option<RestoreStatus>, ActError> {
        Ok(None)
    }

    /// Does what was asked for, or hands it to the leader. It returns when the request is agreed on; its effect is seen in
    /// [`Backend::cluster`]. With `dry_run` it checks only and says what would be done. The API gives up after its request time-out.
    async fn act(&self, action: Action) -> Result<serde_json::Value, ActError>;

    /// Changes what is logged, in the syntax of `RUST_LOG`.
    ///
    /// # Errors
    /// In words, what is wrong with the text.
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

/// What can be asked of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Planned change of primary.
    Switchover {
        /// To whom; the best candidate where nobody is named.
        to: Option<MemberId>,
        /// Even if a replica cannot follow the new primary, for its server is older.
        force: bool,
        /// From the server outside, or the other site, for which this cluster stands by: only who says so ends the writes there.
        take_over: bool,
        /// Check only.
        dry_run: bool,
    },
    /// Change of primary without the old one's help.
    Failover {
        /// To whom; the best candidate where nobody is named.
        to: Option<MemberId>,
        /// Appoint even a member that may lack acknowledged writes.
        allow_data_loss: bool,
        /// As for a switchover.
        take_over: bool,
        /// Check only.
        dry_run: bool,
    },
    /// Another cluster, which follows this one, takes the writes.
    HandOver {
        /// The identity of that cluster.
        to: String,
        /// Check only.
        dry_run: bool,
    },
    /// That cluster does not take them after all: this one goes on.
    TakeBack {
        /// The epoch here in which that cluster has them.
        epoch: Epoch,
    },
    /// Automatic failover off (true) or on.
    Pause(bool),
    /// Shut all servers down, or start them again.
    SetStopped {
        /// Whether to shut them down.
        stopped: bool,
        /// Check only.
        dry_run: bool,
    },
    /// New settings, checked already.
    SetSettings(Settings),
    /// Copy the data of a replica anew.
    Reinit {
        /// Whose.
        member: MemberId,
        /// Even if it looks healthy.
        force: bool,
    },
    /// Compare the data with the primary's now.
    Verify {
        /// Whose; all replicas' where nobody is named.
        member: Option<MemberId>,
    },
    /// Make a backup now, from this member.
    Backup,
    /// Another password for an account of people's; only the primary's member does it.
    Renew(NewPassword),
    /// Prepare this member's data volume for a snapshot, or hear that it was cut.
    Cut(Cut),
    /// Bring the whole cluster back to another instant, while it runs; by this member.
    Restore {
        /// To which.
        wish: RestoreWish,
        /// Out of these backups; `None`: the cluster's own.
        founding: Option<String>,
        /// The other choices.
        options: RestoreOptions,
        /// Check only.
        dry_run: bool,
    },
    /// Go on without the others, a majority among them, that are lost for good.
    Recover {
        /// Who is left; only this member itself can do it.
        member: MemberId,
        /// All others.
        lost: BTreeSet<MemberId>,
        /// Check only.
        dry_run: bool,
    },
    /// Remove a member from the cluster, for good.
    Remove {
        /// Whom.
        member: MemberId,
        /// Even if the cluster tolerates less without it.
        force: bool,
        /// Check only.
        dry_run: bool,
    },
}

/// Another password for an account of people's.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewPassword {
    /// Its name.
    pub account: String,
    /// The password.
    pub password: Hidden,
    /// How long the present one stays good beside it, s; 0: it ends at once.
    #[serde(default)]
    pub keep_s: u64,
}

/// A snapshot of a data volume, which somebody else takes.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cut {
    /// Its identity: letters, digits and `-`.
    pub id: String,
    /// It was cut, or is not wanted any more.
    #[serde(default)]
    pub over: bool,
}

/// A text that no log shows.
#[derive(Clone, PartialEq, Eq, serde::Deserialize)]
#[serde(transparent)]
pub struct Hidden(String);

// === impl Hidden ===

impl Hidden {
    /// The text.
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

/// An action was not done. The message is for people and says what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ActError {
    /// The state of the cluster does not allow it; HTTP 409.
    #[error("{0}")]
    Conflict(String),
    /// The same, but the cause may pass; HTTP 409 with `"retry": true`.
    #[error("{0}")]
    NotReady(String),
    /// It makes no sense as it was asked; HTTP 422.
    #[error("{0}")]
    Invalid(String),
    /// Certainly not done: there is no leader; HTTP 503, and `regentctl` asks the next member.
    #[error("{0}")]
    Unavailable(String),
    /// The leader was asked and did not answer: it may have been done; HTTP 504, and `regentctl` asks nobody else.
    #[error("{0}")]
    Unknown(String),
}
