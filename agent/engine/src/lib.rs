//! MySQL, MariaDB and PostgreSQL behind one set of [`traits`].
//!
//! ```text
//!   [ agent ] ── traits ──► [ mysql | mariadb | postgres ] ── SQL ──► the local server
//!                                      └── Host (supervisor) ──► start, stop, data-directory jobs
//! ```
//!
//! Architecture invariants: only this crate names sqlx; it decides nothing and knows nothing of Raft, epochs or leases; every
//! call ends within its deadline; every call is safe to repeat, from any state that an interrupted call may have left.

mod adoption;
pub mod alone;
pub mod client_rules;
mod compat;
pub mod config;
pub mod error;
pub mod examine;
mod first_start;
pub mod host;
mod kept_log;
pub mod mariadb;
mod my_alone;
mod my_blockers;
mod my_brake;
mod my_clients;
mod my_column;
mod my_copy;
mod my_counts;
mod my_dump;
mod my_events;
mod my_homes;
mod my_json;
mod my_kept_log;
mod my_lock;
mod my_part;
mod my_places;
mod my_relay;
mod my_rights;
mod my_session;
mod my_setup;
mod my_tls;
pub mod my_tokens;
pub mod mysql;
mod outside;
pub mod part;
mod passwords;
mod people;
pub mod postgres;
mod renewal;
mod secret;
pub mod successor;
mod tcp_table;
pub mod traits;
pub mod types;
pub mod verify;
pub mod wire;

use std::time::Duration;

pub use alone::{Alone, Replayed};
pub use compat::engine::Engine;
pub use config::{Config, Secret};
pub use error::{EngineError, Fault};
pub use examine::{Access, Examined, Finding, Heritage, Holdings};
pub use host::Host;
pub use kept_log::Stored;
pub use mariadb::Mariadb;
pub use my_homes::{homes, leads_elsewhere, parts_data};
pub use mysql::Mysql;
pub use outside::{Look, Outside, Permit, Place};
pub use part::{Part, PartialRestore, Parts};
pub use passwords::{Passwords, check_member};
pub use people::{Login, NewPassword, People};
pub use postgres::Postgres;
pub use renewal::Renewal;
pub use secret::proof;
pub use successor::{Ancestor, Lineage, Successor};
pub use types::*;
pub use verify::Contents;
pub use wire::{Authority, Certificate, DatabaseCa, Shown, Wire};

/// For a start before which the supervisor reads the newest binary log: up to a GiB, from a cold disk.
const READ_LOG: Duration = Duration::from_secs(60);
