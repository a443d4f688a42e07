//! Accounts and TLS.

use std::time::Duration;

use async_trait::async_trait;

use crate::{Certificate, EngineError, Host, Passwords, Renewal, ReplicationTls, Secret, Shown, UserAccounts};

/// Changes the passwords of database accounts.
pub trait Accounts: Send + Sync {
    /// How to start a server once that refuses the passwords of the configuration, so that it takes them from then on: for data that are
    /// known to be this cluster's, whose own passwords are lost. `made` is the one that was made for the cluster's application: accounts
    /// of people's that the configuration gives it get it too, and others stay as they are.
    fn renew(&self, made: &Secret) -> Renewal;

    /// How passwords are changed while the server runs.
    fn passwords(&self) -> &dyn Passwords;

    /// The same for people's accounts.
    fn people(&self) -> &dyn UserAccounts;
}

/// Manages the certificate of the server, and TLS between members.
#[async_trait]
pub trait Tls: Send + Sync {
    /// Who this server is to those of other members, and they to it.
    fn wire(&self) -> &ReplicationTls;

    /// Looks at the certificate that the server shows to whoever connects. Where people have said nothing of TLS, it shows the member's
    /// own from then on ([`ReplicationTls::certify`]), as far as that goes without a restart (PostgreSQL).
    ///
    /// # Errors
    /// Nothing is known: ask again.
    async fn shown(&self, host: &dyn Host, deadline: Duration) -> Result<Shown, EngineError>;

    /// Has the running server show another certificate of the member's own, without an interruption. MySQL makes its own.
    ///
    /// # Errors
    /// It may show the old one still.
    async fn renew_certificate(&self, host: &dyn Host, new: Certificate, deadline: Duration) -> Result<(), EngineError>;

    /// Has the running server send this chain for the certificate that it has generated itself (MySQL). The key stays.
    ///
    /// # Errors
    /// It may still send the old chain.
    async fn replace_chain(&self, host: &dyn Host, chain: String, deadline: Duration) -> Result<(), EngineError>;

    /// Whether members' accounts are let in by TLS only. MySQL and MariaDB: only on a writable server.
    ///
    /// # Errors
    /// It may be as before.
    async fn demand_tls(&self, host: &dyn Host, demand: bool, deadline: Duration) -> Result<(), EngineError>;
}
