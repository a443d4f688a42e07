//! What `regent proxy` needs to know and cannot read with a client's privileges.

use std::time::Duration;

use async_trait::async_trait;
use regent_access::address_rules::Rule;
use regent_proxyapi::programs::Definition;
use regent_proxyapi::{Method, UserVariables, Verifier};

use crate::EngineError;

/// Looks up accounts, sessions and stored programs for the proxy. These calls share one connection, which nothing else uses. They
/// work on a replica too.
#[regent_compat::released_names]
#[async_trait]
pub trait ProxyLookups: Send + Sync {
    /// The stored password hashes that a login of `user` by `method` may match.
    #[released_as(verifiers)]
    async fn password_verifiers(&self, user: &str, method: Method, deadline: Duration) -> Result<Vec<Verifier>, EngineError>;

    /// The hosts from which each account may log in. Empty on PostgreSQL, where accounts have no host.
    async fn account_rules(&self, _deadline: Duration) -> Result<Vec<Rule>, EngineError> {
        Ok(Vec::new())
    }

    /// The names of each session's user variables on MySQL, where a session cannot list its own. `None` on other engines.
    async fn user_variables(&self, deadline: Duration) -> Result<Option<UserVariables>, EngineError>;

    /// The routines, triggers, views and sequences of all databases. `None` on PostgreSQL, where a session can read them itself.
    async fn stored_programs(&self, _deadline: Duration) -> Result<Option<Vec<Definition>>, EngineError> {
        Ok(None)
    }
}
