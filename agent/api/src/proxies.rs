//! The interface that the agent implements for `regent proxy`. [`regent_proxyapi`] describes the messages.

use async_trait::async_trait;
use regent_core::switchover;
use regent_proxyapi::maintenance::FullView;
use regent_proxyapi::programs::StoredPrograms;
use regent_proxyapi::{Certificate, CertificateRequest, Login, Report, UnmovableSession, UserVariables, Verifier, View, Watch};
use serde::Serialize;

use crate::ActError;

/// The agent, as proxies see it. Any call may be cancelled.
#[regent_compat::released_names]
#[async_trait]
pub trait ProxyBackend: Send + Sync {
    /// Registers a proxy, and long-polls until the cluster view differs from the one that the proxy has.
    async fn watch(&self, watch: Watch) -> Result<View, ActError>;

    /// Like [`Self::watch`], for a proxy that knows [`regent_proxyapi::maintenance`].
    async fn watch_full(&self, watch: Watch) -> Result<FullView, ActError> {
        self.watch(watch).await.map(FullView::from)
    }

    /// Records a proxy's reply to a request to hold (drain) or list (survey) its sessions. A late reply is ignored.
    #[released_as(report)]
    fn record_report(&self, report: Report);

    /// Returns the account's stored password verifier if the client's login proof matches it.
    #[released_as(login)]
    async fn verify_login(&self, login: Login) -> Result<Option<Verifier>, ActError>;

    /// The user variables on the agent's own server.
    async fn user_variables(&self) -> Result<UserVariables, ActError>;

    /// What the stored programs on the agent's own server can do to a session.
    async fn stored_programs(&self) -> Result<StoredPrograms, ActError> {
        Err(ActError::Invalid("this agent does not list stored programs".to_owned()))
    }

    /// Issues a certificate for a proxy.
    #[released_as(certificate)]
    async fn issue_certificate(&self, request: CertificateRequest) -> Result<Certificate, ActError>;

    /// Asks every registered proxy which sessions a switchover would close.
    #[released_as(survey)]
    async fn survey_sessions(&self) -> Vec<ProxySessions>;

    /// Like [`Self::survey_sessions`], for a switchover with these options.
    async fn survey_for(&self, _options: switchover::Options) -> Vec<ProxySessions> {
        self.survey_sessions().await
    }
}

/// One proxy's sessions, in the reply to a switchover dry run.
#[derive(Clone, Debug, Serialize)]
pub struct ProxySessions {
    pub name: String,
    /// Whether the proxy replied. If not, nothing is known about its sessions.
    pub answered: bool,
    /// The number of sessions on the proxy.
    pub sessions: u64,
    /// The number of sessions that a switchover would close.
    pub unmovable: u64,
    /// A truncated list of the sessions that a switchover would close. See [`Report::listed`].
    pub listed: Vec<UnmovableSession>,
}
