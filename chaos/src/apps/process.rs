//! A child process that writes to files and is killed on drop.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, bail};

use crate::cluster::ScratchDir;

/// Lines of standard error to show when a process has exited.
const STDERR_TAIL_LINES: usize = 30;

pub(super) struct Process {
    name: String,
    child: Child,
    stdout: PathBuf,
    stderr: PathBuf,
}

impl Process {
    /// Wraps `program` in `setsid`. The kernel divides CPU time by process session, so clients in a shared session would together
    /// get no more CPU time than a single agent.
    pub(super) fn command(program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("setsid");
        command.args(["setpriv", "--pdeathsig", "KILL"]).arg(program);
        command
    }

    /// Starts the process with the environment variable that marks it as belonging to `scratch`. If the run is interrupted, the
    /// cleanup finds the process by that variable and kills it.
    pub(super) fn start(name: &str, mut command: Command, scratch: &ScratchDir) -> Result<Self> {
        let [stdout, stderr] = ["out", "log"].map(|extension| scratch.dir().join(name).with_extension(extension));
        command.envs([scratch.marker_env()]).stdin(Stdio::null()).stdout(File::create(&stdout)?).stderr(File::create(&stderr)?);
        let child = command.spawn().with_context(|| format!("start {name}"))?;
        Ok(Self { name: name.to_owned(), child, stdout, stderr })
    }

    pub(super) fn open_stdout(&self) -> Result<File> {
        File::open(&self.stdout).with_context(|| format!("open the output of {}", self.name))
    }

    pub(super) fn ensure_running(&mut self) -> Result<()> {
        let Some(status) = self.child.try_wait()? else { return Ok(()) };
        let log = fs::read_to_string(&self.stderr).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        bail!("{} exited ({status}):\n{}", self.name, lines[lines.len().saturating_sub(STDERR_TAIL_LINES)..].join("\n"))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Err(error) = self.child.kill().and_then(|()| self.child.wait()) {
            tracing::warn!(%error, "cannot stop {}", self.name);
        }
    }
}
