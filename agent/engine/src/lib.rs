//! MySQL, MariaDB and PostgreSQL behind one set of [`traits`].
//!
//! ```text
//!   [ agent ] ── traits ──► [ mysql | mariadb | postgres ] ── SQL ──► the local server
//!                                      └── Host (supervisor) ──► start, stop, data-directory jobs
//! ```
//!
//! Architecture invariants: only this crate names sqlx; it decides nothing and knows nothing of Raft, epochs or leases; every
//! call ends within its deadline; every call is safe to repeat, from any state that an interrupted call may have left.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod adoption;
mod bootstrap;
pub mod client_rules;
mod compat;
pub mod config;
mod declared;
pub mod error;
mod error_text;
pub mod examine;
mod exhaustion;
mod external;
mod failed_transaction;
pub mod host;
mod live_config;
mod log_retention;
pub mod major_upgrade;
pub mod mariadb;
pub mod mysql;
pub mod mysql_family;
pub mod partial_restore;
mod password_recovery;
mod passwords;
pub mod postgres;
pub mod profiler;
pub mod replication_tls;
mod secret;
mod server_check;
mod tcp_table;
pub mod temporary;
pub mod traits;
pub mod types;
mod user_accounts;
pub mod verify;
pub mod warming;

use std::time::Duration;

pub use crate::compat::names::root::*;
pub use compat::*;
pub use config::{Config, Secret};
pub use declared::{AccountChanges, AccountList, AccountSnapshot, superuser};
pub use error::{EngineError, Fault};
pub use examine::{Finding, PreflightReport, ServerPosition, SocketLogin, SourceProfile};
pub use exhaustion::Resource;
pub use external::{ExternalServer, Permit, SourceEndpoint, SourceStatus};
pub use failed_transaction::FailedTransaction;
pub use host::Host;
pub use log_retention::ArchivedLog;
pub use major_upgrade::{MajorUpgrade, OldInstallation, UpgradeProfile};
pub use mariadb::Mariadb;
pub use mysql::Mysql;
pub use mysql_family::external_files::{external_dirs, is_external_path, relocates_data};
pub use partial_restore::{Part, PartialRestore};
pub use password_recovery::PasswordReset;
pub use passwords::{Passwords, check_replication_password};
pub use postgres::Postgres;
pub use replication_tls::{Authority, Certificate, DatabaseCa, ReplicationTls, ServerChain};
pub use secret::proof;
pub use temporary::{ReplayProgress, TemporaryOps};
pub use types::*;
pub use user_accounts::{Login, NewPassword, StoredPasswords, UserAccounts};
pub use verify::Contents;

/// The timeout of a server start that first scans the newest binlog: up to a GiB, from a cold disk.
const LOG_SCAN_TIMEOUT: Duration = Duration::from_secs(60);
