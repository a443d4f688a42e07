//! The supervisor with real processes.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)]

mod control_socket;
mod fencing;
mod init_scripts;
mod jobs;
mod support;
mod suspension;
