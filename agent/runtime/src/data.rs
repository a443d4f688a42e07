//! The agent's part in backups, restores, major upgrades and CDC.

pub(crate) mod archive_flush;
pub(crate) mod backup;
pub(crate) mod cdc;
pub(crate) mod drill;
pub(crate) mod exchange_check;
mod log_purge;
pub(crate) mod log_readers;
pub(crate) mod log_retention;
pub(crate) mod restore;
pub(crate) mod snapshot_barrier;
pub(crate) mod unreplayable;
pub(crate) mod upgrade;
