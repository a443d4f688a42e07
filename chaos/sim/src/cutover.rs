//! Simulations of cutovers between two systems.
//!
//! Each cluster is one [`regent_core::ClusterState`] without member failures, which [`crate::world`] covers. The decision code is
//! the real one, but the sequence of the agent's requests is reimplemented here.

pub mod disaster;
pub mod logical;
pub mod planned;
mod site;
