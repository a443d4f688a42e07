//! Simulates moving writes to another cluster: site cutover, disaster failover, and migration by logical replication.
//!
//! Each cluster is one [`regent_core::ClusterState`]. Member failures are left to [`crate::world`]. The real decision code runs,
//! but the sequence of the agent's requests is reimplemented here.

pub mod disaster;
pub mod logical;
pub mod planned;
mod site;
