//! The supervisor: parent of the database server, and the dead-man's switch that fences it when its lease expires.
//!
//! ```text
//!   agent ── Request (unix socket, one JSON object a line) ──► supervisor ── signals ──► server's process tree
//!         ◄── Event ────────────────────────────────────────
//!
//!   regent supervise            takes the lock, kills a previous supervisor's leftovers, creates a PID namespace
//!     └─ regent supervise-inner its PID 1: owns the tree, talks to the agent (without a namespace, the outer process does)
//!          ├─ thread "switch"   sleeps until the deadline, then fences; shares nothing with the rest that could block
//!          ├─ threads "files", "probe", "log", "usage"   everything that a hung disk or a full pipe could block
//!          └─ regent launch     changes root, user and session, then executes the server or a tool
//! ```
//!
//! Architecture invariants: The supervisor starts nothing on its own. No server process runs after the armed deadline, whatever
//! the agent does. The path from the deadline to the kill allocates nothing and calls no other process.

#![cfg_attr(test, allow(clippy::unwrap_used, clippy::disallowed_methods))]

mod account;
mod agent_link;
pub mod binlog;
mod block_device;
mod clock;
pub mod cluster_marker;
mod compat;
mod confine;
mod control_socket;
mod cpu_saturation;
mod daemon;
mod data_dir;
mod data_reader;
mod error;
pub mod external_dirs;
mod files;
mod launch;
mod leftover;
mod log;
mod old_binaries;
mod old_logs;
mod options;
mod outer;
pub mod persisted;
mod priority;
mod probe;
mod proc_fs;
mod process_tree;
pub mod protocol;
pub mod relay;
mod restore_swap;
pub mod sandbox;
mod switch;
mod tail;
mod thread;
pub mod timelines;
mod tools;
pub mod torn_relay;
mod usage;
mod wake;
pub mod wal;
mod worker;

use std::ffi::OsString;
use std::process::ExitCode;

pub use crate::compat::root::*;
pub use clock::now_ns;
pub use control_socket::{abstract_name, token_file};
pub use data_dir::used_bytes;
pub use error::Error;
pub use launch::command_as;
pub use old_binaries::OLD_BINARIES_DIR;
pub use options::{Namespace, Options};
pub use tail::Tail;
pub use tools::{COPY_BY_SQL, INIT_SCRIPTS, check_arguments};

/// Runs the supervisor until it is told to exit. Called once, by the main thread, before any other thread exists: a
/// parent-death signal is bound to the thread that starts a process, and a process with threads cannot change its namespaces.
#[must_use]
pub fn run(options: Options) -> ExitCode {
    outer::run(&options)
}

/// The hidden subcommand `regent launch SPEC`, which executes the server or a tool. Returns only on failure.
#[must_use]
pub fn launch(args: &[OsString]) -> ExitCode {
    launch::main(args)
}

/// Runs the internal sub-command in `args`, which include the program name. `None` if they name no such sub-command. Must be the
/// first thing that `main` does, before a runtime or a thread exists.
#[must_use]
pub fn main_if_internal(args: impl IntoIterator<Item = OsString>) -> Option<ExitCode> {
    let args: Vec<OsString> = args.into_iter().collect();
    match args.get(1)?.to_str()? {
        launch::SUBCOMMAND => Some(launch(args.get(2..)?)),
        outer::INNER_COMMAND => Some(outer::inner_main(args.get(2..)?)),
        outer::NAMESPACE_TEST_COMMAND => Some(outer::test_user_namespace()),
        _ => None,
    }
}
