//! Accounts and TLS.

use std::time::Duration;

use async_trait::async_trait;

use crate::{Certificate, EngineError, Host, PasswordReset, Passwords, ReplicationTls, Secret, ServerChain, UserAccounts};

/// Changes the passwords of database accounts.
#[regent_compat::released_names]
pub trait Accounts: Send + Sync {
    /// Builds the request for a one-time server start that resets the server's passwords to the configured ones. Only for data
    /// that are known to belong to this cluster and whose passwords are lost.
    ///
    /// `generated` is the application password that was generated for the cluster. User accounts that are configured with this
    /// password are reset too. Other user accounts keep their passwords.
    #[released_as(renew)]
    fn password_reset_start(&self, generated: &Secret) -> PasswordReset;

    /// Like [`Self::password_reset_start`], but no account that is reset keeps its old password.
    fn restored_data_start(&self, generated: &Secret) -> PasswordReset {
        self.password_reset_start(generated)
    }

    /// Online password rotation for Regent's accounts.
    #[released_as(passwords)]
    fn password_rotation(&self) -> &dyn Passwords;

    /// Online password rotation for user accounts.
    #[released_as(people)]
    fn user_accounts(&self) -> &dyn UserAccounts;
}

/// Manages the certificate of the server, and TLS between members.
#[regent_compat::released_names]
#[async_trait]
pub trait Tls: Send + Sync {
    /// The TLS identities by which this server and those of other members verify each other.
    #[released_as(wire)]
    fn replication_tls(&self) -> &ReplicationTls;

    /// Reads the certificate chain that the server presents. If the user has not configured TLS, switches to the member's own
    /// certificate ([`ReplicationTls::set_certificate`]) where that needs no restart (PostgreSQL).
    ///
    /// # Errors
    /// The state is unknown. Retry.
    #[released_as(shown)]
    async fn served_certificate_chain(&self, host: &dyn Host, deadline: Duration) -> Result<ServerChain, EngineError>;

    /// Installs a new member certificate on the running server, without interruption. MySQL generates its own.
    ///
    /// # Errors
    /// The server may still present the old certificate.
    async fn renew_certificate(&self, host: &dyn Host, new: Certificate, deadline: Duration) -> Result<(), EngineError>;

    /// Replaces the chain that the running server sends with its self-generated certificate (MySQL). The key is unchanged.
    ///
    /// # Errors
    /// The server may still send the old chain.
    async fn replace_chain(&self, host: &dyn Host, chain: String, deadline: Duration) -> Result<(), EngineError>;

    /// Sets whether member accounts require TLS. MySQL and MariaDB must be writable for this.
    ///
    /// # Errors
    /// The previous setting may still apply.
    #[released_as(demand_tls)]
    async fn set_tls_required(&self, host: &dyn Host, required: bool, deadline: Duration) -> Result<(), EngineError>;
}
