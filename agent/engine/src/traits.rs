//! The interface to a database server, with one trait for each consumer.
//!
//! No method has a default, so an engine cannot lack one unnoticed. A capability that only some engines have is an `Option`.

mod data;
mod health;
mod lifecycle;
mod optional;
mod proxy;
mod replication;
mod security;

pub use data::{Backup, Import, Reclone};
pub use health::Health;
pub use lifecycle::Lifecycle;
pub use optional::{BinlogReplication, ClientControl, ErrantTransactions, ProxyProtocol, WalRecovery, WalRetention};
pub use proxy::ProxyLookups;
use regent_core::EngineKind;
pub use replication::{Replication, SyncReplication};
pub use security::{Accounts, Tls};

/// The local database server.
///
/// A server always starts read-only, detached from replication and closed to clients. Only the calls of these traits change that.
/// Each `deadline` bounds the whole call, including the connection. After a [`crate::Fault::Timeout`] the outcome is unknown.
pub trait DatabaseEngine:
    Lifecycle + Health + Replication + SyncReplication + Reclone + Backup + Import + Accounts + Tls + ProxyLookups
{
    /// MySQL, MariaDB or PostgreSQL.
    fn kind(&self) -> EngineKind;

    /// `None` if the engine has no [`WalRecovery`].
    fn wal_recovery(&self) -> Option<&dyn WalRecovery>;

    /// `None` if the engine has no [`WalRetention`].
    fn wal_retention(&self) -> Option<&dyn WalRetention>;

    /// `None` if the engine has no [`ClientControl`].
    fn client_control(&self) -> Option<&dyn ClientControl>;

    /// `None` if the engine has no [`BinlogReplication`].
    fn binlog_replication(&self) -> Option<&dyn BinlogReplication>;

    /// `None` if the engine has no [`ProxyProtocol`].
    fn proxy_protocol(&self) -> Option<&dyn ProxyProtocol>;
}
