//! The interface that the agent implements for `regent proxy`. [`regent_proxyapi`] describes the messages.

use async_trait::async_trait;
use regent_proxyapi::programs::StoredPrograms;
use regent_proxyapi::{Certificate, CertificateRequest, Login, Report, UnmovableSession, UserVariables, Verifier, View, Watch};
use serde::Serialize;

use crate::ActError;

/// The agent, as proxies see it. Any call may be cancelled.
#[async_trait]
pub trait ProxyBackend: Send + Sync {
    /// Registers a proxy, and waits for a view that it does not have.
    async fn watch(&self, watch: Watch) -> Result<View, ActError>;

    /// Takes an answer to a drain or survey. A late one is ignored.
    fn report(&self, report: Report);

    /// The account's verifier that matches the proof.
    async fn login(&self, login: Login) -> Result<Option<Verifier>, ActError>;

    /// The user variables on the agent's own server.
    async fn user_variables(&self) -> Result<UserVariables, ActError>;

    /// What the stored programs on the agent's own server can do to a session.
    async fn stored_programs(&self) -> Result<StoredPrograms, ActError> {
        Err(ActError::Invalid("this agent does not list stored programs".to_owned()))
    }

    /// Issues a certificate for a proxy.
    async fn certificate(&self, request: CertificateRequest) -> Result<Certificate, ActError>;

    /// Asks every registered proxy which sessions a switchover would close.
    async fn survey(&self) -> Vec<ProxySessions>;
}

/// One proxy in the reply to a dry run.
#[derive(Clone, Debug, Serialize)]
pub struct ProxySessions {
    pub name: String,
    /// If false, nothing is known about its sessions.
    pub answered: bool,
    /// See [`Report::sessions`].
    pub sessions: u64,
    /// See [`Report::unmovable`].
    pub unmovable: u64,
    /// See [`Report::listed`].
    pub listed: Vec<UnmovableSession>,
}
