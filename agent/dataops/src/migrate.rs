//! Migration of an existing server into a cluster.

pub mod adopt;
pub mod online;
