//! Small helpers that the agent, `regentctl` and the controller share.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod build;
pub mod cgroup;
pub mod duration;
pub mod file;
#[cfg(target_os = "linux")]
pub mod fs;
pub mod help;
pub mod port;

// Outside Linux, where only `regentctl` runs, `std::fs` replaces this crate's `fs` module.
#[cfg(not(target_os = "linux"))]
use std::fs;
