//! Small helpers that the agent, `regentctl` and the controller share.

pub mod duration;
pub mod file;
