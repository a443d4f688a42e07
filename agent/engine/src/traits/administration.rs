//! Routine changes to a running server: parameters, client rules and sessions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;

use crate::client_rules::{ClientRules, RulesSource};
use crate::{EngineError, Host};

/// Database parameters by their canonical name.
pub type Parameters = BTreeMap<String, String>;

/// PostgreSQL: the numbers by which the WAL refers to a table. A database itself has the file and OID 0.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct Relation {
    pub database: u32,
    pub oid: u32,
    pub file: u32,
    /// `None` for a TOAST table or a system catalog.
    pub table: Option<regent_core::verify::Table>,
}

#[async_trait]
pub trait Administration: Send + Sync {
    /// Has the server's binary validate a complete configuration, as the server's user. The server need not run, and nothing
    /// changes. The parameters in `changed` are also classified, if it does run.
    ///
    /// # Errors
    /// The check could not run.
    async fn check(
        &self,
        host: &dyn Host,
        parameters: &Parameters,
        changed: &BTreeSet<String>,
        rules: Option<&ClientRules>,
    ) -> Result<ParameterCheck, EngineError>;

    /// Records the parameters of a server that was started before this agent.
    fn set_started_with(&self, parameters: &Parameters);

    /// Sets the parameters for the next start or [`Self::reload`]. `overrides` are PostgreSQL's `ALTER SYSTEM` values.
    fn configure(&self, parameters: &Parameters, overrides: &Parameters);

    /// Replaces the rules that [`super::ClientControl::apply_client_rules`] loads. MySQL and MariaDB have none.
    fn set_client_rules(&self, _rules: Option<RulesSource>) {}

    /// Applies the configured values of `changed` to the running server. Returns those that only a restart can apply, apart from
    /// those that the server itself reports in [`RunningParameter::pending_restart`].
    async fn reload(&self, host: &dyn Host, changed: &BTreeSet<String>) -> Result<BTreeSet<String>, EngineError>;

    /// All parameters that users may set.
    async fn running_parameters(&self, deadline: Duration) -> Result<BTreeMap<String, RunningParameter>, EngineError>;

    /// A cheap query whose result changes after `ALTER SYSTEM` or a reload. Empty if the engine has no such state.
    async fn change_marker(&self, _deadline: Duration) -> Result<String, EngineError> {
        Ok(String::new())
    }

    /// Lets the next start try the configured limits again, after the primary may have lowered its own.
    fn forget_standby_minimums(&self) {}

    /// Tables with rows that a restart of this primary would discard.
    async fn unlogged_tables(&self, _deadline: Duration) -> Result<Vec<String>, EngineError> {
        Ok(Vec::new())
    }

    /// What the server has that neither replicates nor is a parameter's value: plugins, components and locales. Each has whether
    /// it is there. It is not if the server was started with it, but could not load it.
    async fn libraries(&self, _deadline: Duration) -> Result<BTreeMap<String, bool>, EngineError> {
        Ok(BTreeMap::new())
    }

    /// Some of the users' functions that a replica's applier would call with all privileges.
    async fn applier_functions(&self, _deadline: Duration) -> Result<Vec<String>, EngineError> {
        Ok(Vec::new())
    }

    /// The logged tables of all databases, up to a limit. Empty unless the engine's log lacks their names.
    async fn relations(&self, _deadline: Duration) -> Result<Vec<Relation>, EngineError> {
        Ok(Vec::new())
    }

    /// Closes one client session, and returns whether it existed. Cancelling only its statement would be unsafe: a commit that
    /// waits for a replica would then be reported as successful.
    async fn kill_session(&self, id: u64, deadline: Duration) -> Result<bool, EngineError>;

    /// Has the server read its certificate and key again. It keeps the previous ones if they are invalid.
    async fn reload_certificate(&self, deadline: Duration) -> Result<(), EngineError>;

    /// The server's Unix socket.
    fn socket(&self) -> PathBuf;
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ParameterCheck {
    /// Why the server would not start, or would not use a changed value as given.
    pub errors: Vec<String>,
    /// Other values that the server would ignore or adjust.
    pub warnings: Vec<String>,
    /// The changed parameters that the running server can apply without a restart.
    pub reloadable: BTreeSet<String>,
    /// PostgreSQL: the changed parameters that belong to one of the server's extensions, and not to an application.
    pub unlisted: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RunningParameter {
    /// `None` if the agent's own session overrides it, or no loaded library defines it.
    pub value: Option<String>,
    /// The value from `ALTER SYSTEM` or `SET PERSIST`.
    pub persisted: Option<String>,
    /// The value from `postgresql.conf`.
    pub in_user_file: Option<String>,
    /// `SET GLOBAL` has assigned it since the start, or the server still uses it after an `ALTER SYSTEM RESET`.
    pub set_at_runtime: bool,
    pub pending_restart: bool,
    /// The pending value lowers a limit that a standby must share with its primary.
    pub lowers_standby_limit: bool,
}
