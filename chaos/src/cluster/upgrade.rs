//! Changes the version of Regent or of the servers in a running cluster, as an operator would.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use regent_core::MemberId;
use rustix::process::Signal;

use super::processes::Process;
use super::{Binaries, Cluster, Component};

/// Time for a member's supervisor and agent to shut down cleanly.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

impl Cluster {
    /// Copies another `regent` binary into the cluster's directory as `name`, and returns its path.
    pub fn install_binary(&self, regent: &Path, name: &str) -> Result<PathBuf> {
        let copy = self.regent_binary.with_file_name(name);
        ensure!(copy != self.regent_binary, "{name} is what the cluster was started with");
        std::fs::copy(regent, &copy).with_context(|| format!("copy {} to {}", regent.display(), copy.display()))?;
        Ok(copy)
    }

    /// The `regent` binary that the cluster was started with.
    #[must_use]
    pub fn initial_binary(&self) -> &Path {
        &self.regent_binary
    }

    /// Whether a member's agent and, unless `agent_only`, its supervisor run this binary.
    pub fn runs_binary(&self, id: MemberId, binary: &Path, agent_only: bool) -> Result<bool> {
        let restarters = if agent_only { vec![self.agent_restarter(id)?] } else { self.restarters_of(id)? };
        let runs = |pid| Process::read(pid).is_some_and(|process| process.runs_binary(binary));
        Ok(restarters.iter().all(|restarter| restarter.pid().is_some_and(runs)))
    }

    /// Replaces only the agent. It uses SIGKILL, so that the server keeps running.
    pub fn replace_agent(&self, id: MemberId, binary: &Path) -> Result<()> {
        self.agent_restarter(id)?.override_path(&self.regent_binary, binary);
        self.kill_agent(id).map(drop)
    }

    /// Downgrades only the agent. SIGUSR1 makes the running agent first revert server state that an older agent would not undo.
    pub fn downgrade_agent(&self, id: MemberId, binary: &Path) -> Result<()> {
        self.agent_restarter(id)?.override_path(&self.regent_binary, binary);
        self.signal(id, Component::Agent, Signal::USR1).map(drop)
    }

    /// Replaces agent and supervisor after a graceful stop. The server stops too, and a primary switches over first.
    pub async fn replace_member(&self, id: MemberId, binary: &Path) -> Result<()> {
        self.terminate_member(id, STOP_TIMEOUT).await?;
        self.restarters_of(id)?.iter().for_each(|restarter| restarter.override_path(&self.regent_binary, binary));
        self.start_member(id)
    }

    /// Replaces the server binaries after a graceful stop of the member. A primary switches over first.
    ///
    /// # Errors
    /// If the member does not stop, or either version has no root file system.
    pub async fn replace_server(&self, id: MemberId, from: &Binaries, to: &Binaries) -> Result<()> {
        let (old, new) = (from.find_server(self.engine())?, to.find_server(self.engine())?);
        let (Some(old_root), Some(new_root)) = (&old.root, &new.root) else {
            bail!("another version of a server comes with a root file system of its own: run this as root, without --bin-dir");
        };
        self.terminate_member(id, STOP_TIMEOUT).await?;
        for restarter in self.restarters_of(id)? {
            restarter.override_path(old_root, new_root);
            restarter.override_path(&old.server, &new.server);
        }
        self.start_member(id)
    }
}
