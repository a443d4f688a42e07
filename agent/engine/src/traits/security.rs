//! Accounts and TLS.

use std::time::Duration;

use async_trait::async_trait;

use crate::{Certificate, EngineError, Host, PasswordReset, Passwords, ReplicationTls, Secret, ServerChain, UserAccounts};

/// Changes the passwords of database accounts.
pub trait Accounts: Send + Sync {
    /// The one-time start that resets the server's passwords to the configured ones. Only for data that are known to belong to
    /// this cluster and whose passwords are lost.
    ///
    /// `generated` is the generated application password. User accounts configured with it are reset too. Others are unchanged.
    fn renew(&self, generated: &Secret) -> PasswordReset;

    /// Online password rotation for Regent's accounts.
    fn passwords(&self) -> &dyn Passwords;

    /// Online password rotation for user accounts.
    fn people(&self) -> &dyn UserAccounts;
}

/// Manages the certificate of the server, and TLS between members.
#[async_trait]
pub trait Tls: Send + Sync {
    /// The TLS identities by which this server and those of other members verify each other.
    fn wire(&self) -> &ReplicationTls;

    /// Reads the certificate that the server presents. If the user has not configured TLS, switches it to the member's own
    /// ([`ReplicationTls::set_certificate`]), where that needs no restart (PostgreSQL).
    ///
    /// # Errors
    /// The state is unknown. Retry.
    async fn shown(&self, host: &dyn Host, deadline: Duration) -> Result<ServerChain, EngineError>;

    /// Installs a new member certificate on the running server, without interruption. MySQL generates its own.
    ///
    /// # Errors
    /// The server may still present the old certificate.
    async fn renew_certificate(&self, host: &dyn Host, new: Certificate, deadline: Duration) -> Result<(), EngineError>;

    /// Replaces the chain that the running server sends with its self-generated certificate (MySQL). The key is unchanged.
    ///
    /// # Errors
    /// It may still send the old chain.
    async fn replace_chain(&self, host: &dyn Host, chain: String, deadline: Duration) -> Result<(), EngineError>;

    /// Sets whether member accounts require TLS. MySQL and MariaDB must be writable for this.
    ///
    /// # Errors
    /// The previous setting may still apply.
    async fn demand_tls(&self, host: &dyn Host, required: bool, deadline: Duration) -> Result<(), EngineError>;
}
