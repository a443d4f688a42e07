//! Raft storage: votes, log and snapshots in one file, `raft.redb`, in the member's Raft directory.
//!
//! ```text
//!   Raft core ──► LogStore ──► mirror (memory: all reads)
//!                    │
//!                    └──────► Disk ──► writer thread ──► raft.redb   one transaction, one fsync per call
//!   Raft's state machine worker ──► StateMachine ──► watch channel of the applied state
//! ```
//!
//! The log is small (a few hundred entries between snapshots), so that a copy of it in memory answers all reads and no
//! reader ever waits for the disk.

mod codec;
pub(crate) mod disk;
pub(crate) mod log;
pub(crate) mod machine;
#[cfg(test)]
pub(crate) mod tests;

pub(crate) use disk::Disk;
pub use disk::DiskError;
pub(crate) use log::LogStore;
pub use machine::AppliedState;
pub(crate) use machine::StateMachine;
