//! Starts processes as the server's user, not as root, because that user may own the binaries and controls the data directory.

use std::path::Path;
use std::process::Command;

use anyhow::Context as _;
use regent_node::config::{Config, Supervisor};
use regent_supervisor::command_as;

/// Builds a command that runs one of the database server's binaries, inside the server's chroot if it has one.
pub(crate) fn server_binary(supervisor: &Supervisor, program: &Path) -> anyhow::Result<Command> {
    Ok(command_as(supervisor.user.as_deref(), supervisor.root.as_deref(), true, program)?)
}

/// Builds a command that runs a program of this host, such as `cp`, outside the server's chroot.
pub(crate) fn host_tool(config: &Config, program: &str) -> anyhow::Result<Command> {
    let supervisor = config.supervisor.as_ref().context("a witness has no database")?;
    Ok(command_as(supervisor.user.as_deref(), supervisor.root.as_deref(), false, Path::new(program))?)
}
