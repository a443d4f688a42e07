//! The supervisor with real processes.

mod control_socket;
mod fencing;
mod init_scripts;
mod jobs;
mod support;
mod suspension;
