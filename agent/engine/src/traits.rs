//! The interface to a database server, split into traits so that each component depends only on the operations that it uses.
//!
//! Most methods have no default, so that a missing implementation fails to compile. A capability that only some engines have is
//! an `Option`.

mod administration;
mod data;
mod health;
mod lifecycle;
mod optional;
mod proxy;
mod replication;
mod security;

pub use administration::{Administration, ParameterCheck, Parameters, Relation, RunningParameter};
pub use data::{Backup, Import, Reclone};
pub use health::Health;
pub use lifecycle::Lifecycle;
pub use optional::{BinlogReplication, ClientControl, ErrantTransactions, ProxyProtocol, WalRecovery, WalRetention};
pub use proxy::ProxyLookups;
use regent_core::EngineKind;
pub use replication::{Replication, SyncReplication};
pub use security::{Accounts, Tls};

pub use crate::declared::DeclaredObjects;

/// The local database server.
///
/// A server always starts read-only, detached from replication and closed to clients. Only the calls of these traits change that.
/// Each `deadline` bounds the whole call, including the connection. After a [`crate::Fault::Timeout`] the outcome is unknown.
pub trait DatabaseEngine:
    Lifecycle + Health + Replication + SyncReplication + Reclone + Backup + Import + Accounts + Tls + ProxyLookups
{
    fn kind(&self) -> EngineKind;

    fn wal_recovery(&self) -> Option<&dyn WalRecovery>;

    fn wal_retention(&self) -> Option<&dyn WalRetention>;

    fn client_control(&self) -> Option<&dyn ClientControl>;

    fn binlog_replication(&self) -> Option<&dyn BinlogReplication>;

    fn proxy_protocol(&self) -> Option<&dyn ProxyProtocol>;

    /// The default lets implementations written for an earlier release compile.
    fn administration(&self) -> Option<&dyn Administration> {
        None
    }

    fn declared_objects(&self) -> Option<&dyn DeclaredObjects> {
        None
    }
}
