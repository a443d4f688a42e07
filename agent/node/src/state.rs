//! The files in the agent's directory.

pub mod backup_history;
pub mod backup_request;
pub mod backup_status;
pub mod configuration;
pub mod data_mount;
pub mod database_ca;
pub mod disposals;
pub mod exchange;
pub mod final_position;
pub mod journal_outbox;
pub mod record;
pub mod restore_request;
pub mod saved_configuration;
pub mod snapshot_marks;
pub mod sockets;
pub mod unreplayable;
