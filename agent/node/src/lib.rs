//! A member's configuration, files and server access, shared by the agent and the commands.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod address_rules;
pub mod boot;
pub mod clock;
mod compat;
#[allow(clippy::disallowed_methods, reason = "the administrator controls the configuration and the files that it names")]
pub mod config;
pub mod disk_reserve;
pub mod external;
pub mod fencing;
pub mod logs;
pub mod own_binary;
pub mod pod;
pub mod ports;
pub mod random;
pub mod server;
pub mod setup;
pub mod state;
