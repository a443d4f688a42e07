//! What the agent needs from the program that runs it on a host.

use regent_node::config::Config;

/// The methods may block.
pub trait HostProcess: Send + Sync {
    /// Reads the configuration files again, without the cluster configuration.
    fn read_host_files(&self) -> anyhow::Result<Config>;

    /// Has the installed binary check that it could replace this agent.
    fn check_restart(&self) -> anyhow::Result<()>;

    /// Starts the archiver, if this process is responsible for it and it is not running.
    fn ensure_archiver(&self);

    /// Whether a service manager starts the supervisor again when it exits.
    fn has_service_manager(&self) -> bool;
}

/// Why the agent has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Exit {
    Shutdown,
    /// A rolling restart expects the installed binary to take over.
    Restart,
}
