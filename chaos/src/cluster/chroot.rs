//! Runs commands in the servers' environment: their root file system, with the cluster's directory mounted at the same path.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, bail};

use super::builder::MOUNT_SCRIPT;
use super::{Binaries, Cluster};

/// The UID and GID of the `regent-db` user, which are the same in every root file system.
const SERVER_UID_GID: &str = "999:999";

impl Cluster {
    /// A `regent` command, as an operator would run it on a member's host.
    pub fn regent_command(&self) -> Result<Command> {
        let (mut command, _) = self.mount_command(&self.binaries)?;
        command.arg(&self.regent_binary);
        Ok(command)
    }

    /// A command that runs a tool of the server's package as the server's user.
    ///
    /// # Errors
    /// When the servers have no root file system of their own.
    pub fn tool_command(&self, name: &str) -> Result<Command> {
        self.tool_command_from(&self.binaries, name)
    }

    /// Like [`Cluster::tool_command`], for a version that may differ from the members'.
    pub fn tool_command_from(&self, binaries: &Binaries, name: &str) -> Result<Command> {
        let (mut command, root) = self.mount_command(binaries)?;
        let server = binaries.find_server(self.engine())?.server;
        let bin_dir = server.parent().map(|dir| dir.display().to_string()).unwrap_or_default();
        command.args(["chroot", "--userspec", SERVER_UID_GID]).arg(root);
        command.args(["env", "LC_ALL=C.UTF-8", &format!("PATH={bin_dir}:/usr/sbin:/usr/bin:/usr/local/bin:/bin"), name]);
        Ok(command)
    }

    fn mount_command(&self, binaries: &Binaries) -> Result<(Command, PathBuf)> {
        let Some(root) = binaries.find_server(self.engine())?.root else {
            bail!("this needs root, and a root file system of the servers");
        };
        let mut command = Command::new("unshare");
        command.args(["--mount", "--propagation", "private", "sh", "-c", MOUNT_SCRIPT, "mounts"]);
        command.arg(&root).arg(self.base_dir()).args(["", "0"]);
        Ok((command, root))
    }
}
