//! Small helpers that the agent, `regentctl` and the controller share.

pub mod build;
pub mod duration;
pub mod file;
pub mod port;
