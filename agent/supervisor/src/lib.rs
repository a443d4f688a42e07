//! The supervisor: parent of the database server, and its dead-man's switch.
//!
//! ```text
//!   agent ── Request (unix socket, one JSON object a line) ──► supervisor ── signals ──► server's process tree
//!         ◄── Event ────────────────────────────────────────
//!
//!   regent supervise            takes the lock, kills what a dead predecessor left, makes a PID namespace
//!     └─ regent supervise-inner PID 1 of it: owns the tree, talks to the agent (the outer one where no namespace can be had)
//!          ├─ thread "switch"   sleeps until the deadline, then fences; shares nothing with the rest that could block
//!          ├─ threads "files", "probe", "log", "usage"   everything that a hung disk or a full pipe could block
//!          └─ regent launch     changes root, user and session, then becomes the server or a tool
//! ```
//!
//! Architecture invariants: it starts nothing on its own; after the deadline that it was armed with nothing of the server
//! runs, whatever the agent does; the path from the deadline to the kill allocates nothing and calls no other process.

#![cfg_attr(test, allow(clippy::unwrap_used, clippy::disallowed_methods))]

mod account;
pub mod binlog;
mod block_device;
mod clock;
pub mod cluster_marker;
mod confine;
mod control_socket;
mod cpu_saturation;
mod daemon;
mod data_dir;
mod error;
mod files;
pub mod homes;
mod launch;
mod leftover;
mod link;
mod log;
mod older;
mod options;
mod outer;
pub mod persisted;
mod probe;
mod proc_fs;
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
mod tree;
mod usage;
mod wake;
pub mod wal;
mod worker;

use std::ffi::OsString;
use std::process::ExitCode;

pub use clock::now_ns;
pub use control_socket::{pass_file, sealed_name};
pub use data_dir::used_bytes;
pub use error::Error;
pub use launch::command_as;
pub use older::OLDER;
pub use options::{Namespace, Options};
pub use tail::Tail;
pub use tools::{COPY_BY_SQL, INIT_SCRIPTS};

/// Runs the supervisor until it is told to exit. Called once, by the main thread, before any other thread exists: a
/// parent-death signal is bound to the thread that starts a process, and a process with threads cannot change its namespaces.
#[must_use]
pub fn run(options: Options) -> ExitCode {
    outer::run(&options)
}

/// The hidden sub-command that becomes the server or a tool: `regent launch SPEC`. Never returns when all went well.
#[must_use]
pub fn launch(args: &[OsString]) -> ExitCode {
    launch::main(args)
}

/// The sub-commands that the supervisor uses to start itself. `args` are those of the process, its name included. `None`: not
/// one of them. Must be the first thing that `main` does, before a runtime or a thread exists.
#[must_use]
pub fn main_if_internal(args: impl IntoIterator<Item = OsString>) -> Option<ExitCode> {
    let args: Vec<OsString> = args.into_iter().collect();
    match args.get(1)?.to_str()? {
        launch::COMMAND => Some(launch(args.get(2..)?)),
        outer::INNER_COMMAND => Some(outer::inner(args.get(2..)?)),
        outer::TRIAL_COMMAND => Some(outer::trial()),
        _ => None,
    }
}
