//! The event journal. The audit log, notifications and the SLA report all read it.
//!
//! ```text
//!   API requests ───────────────┐                      ┌─► notifications
//!   cluster status ─► watch ────┼─► store (per member) ┼─► merge ─► audit log, report
//!   event loop ─────► uptime ───┘                      └─► backup repository
//! ```
//!
//! Each member writes its own journal without Raft, so it can record a loss of quorum. Only [`store`] does I/O.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod alerts;
pub mod cluster;
pub mod disposal;
mod entry;
pub mod export;
pub mod report;
pub mod store;
pub mod throttle;
pub mod uptime;
pub mod watch;

pub use entry::{Entry, Event, Page, Promotion, Reported, Request, Restore, merge};
