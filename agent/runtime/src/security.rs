//! Certificates, passwords and client authentication rules.

pub(crate) mod certificate;
pub(crate) mod client_rules;
pub(crate) mod database_ca;
pub(crate) mod password_recovery;
pub(crate) mod passwords;
pub(crate) mod replication_tls;
pub(crate) mod user_accounts;
