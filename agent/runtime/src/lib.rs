//! The agent: an event loop around the decisions of `regent-core`, and the tasks that carry them out.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod builds;
mod compat;
mod data;
mod dns_file;
mod event_loop;
mod frontend;
mod journal;
mod kubernetes;
mod membership;
mod notify;
mod operations;
mod performance;
mod power_fencing;
mod process;
mod proxies;
mod security;
mod server;
mod shared;
mod shutdown;
mod standby;
mod switchover;
mod task;
mod tick;
mod warming;

pub use event_loop::start::{run, run_on_host};
pub use process::{Exit, HostProcess};
