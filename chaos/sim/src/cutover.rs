//! Simulations of two systems that pass the writes between them.
//!
//! Each cluster is one [`regent_core::ClusterState`] here, without members that fail: [`crate::world`] covers those. The decisions are
//! the real ones. The order of the agent's requests is written a second time.

pub mod disaster;
pub mod logical;
pub mod planned;
mod site;
