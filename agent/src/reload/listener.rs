//! The agent's side of a reload. It has its own thread, so the checks delay no lease renewal.

use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use regent_node::config::Config;
use regent_runtime::HostProcess;
use regent_sys::fs::{self, Permissions};

use super::{ACCEPTED, POLL_INTERVAL, RELOAD_REQUEST, SOCKET, immutable_settings, ports, short_socket_path};
use crate::children::Children;

const READ_TIMEOUT: Duration = Duration::from_secs(5);
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Reloader {
    binary: PathBuf,
    config: PathBuf,
    /// The flags that pass this agent's ports and fixed settings to the new binary's configuration check.
    check_args: Vec<String>,
    children: Children,
}

/// Starts accepting `regent reload`. If that fails, for example on a full disk, the agent still runs.
pub(crate) fn listen(config: &Config, path: &Path, children: &Children) -> Arc<Reloader> {
    // Prefer the path that the agent was started with: it may be a symlink that an upgrade repoints.
    let argv0 = std::env::args_os().next().map(PathBuf::from).filter(|path| path.is_absolute());
    let check_args =
        ports(config).map(|port| format!("--running-on={port}")).chain([format!("--running-as={}", immutable_settings(config))]);
    let reloader = Arc::new(Reloader {
        binary: argv0.unwrap_or_else(regent_node::own_binary::path),
        config: path.to_owned(),
        check_args: check_args.collect(),
        children: children.clone(),
    });
    let server = Arc::clone(&reloader);
    let thread = thread::Builder::new().name("reload".to_owned());
    if let Err(error) = bind(&config.directory).and_then(|listener| thread.spawn(move || server.serve(&listener))) {
        tracing::warn!(%error, "This agent cannot be reloaded");
    }
    reloader
}

#[allow(clippy::disallowed_methods, reason = "the path leads through a handle of the directory")]
fn bind(directory: &Path) -> io::Result<UnixListener> {
    fs::create_dir_all(directory)?;
    let handle = fs::open(directory)?;
    let socket = short_socket_path(&handle);
    // A second agent that was started by mistake leaves the first one's socket alone.
    if UnixStream::connect(&socket).is_err() {
        let _absent = fs::remove_file(&socket);
    }
    let listener = UnixListener::bind(&socket)?;
    fs::set_permissions(directory.join(SOCKET), Permissions::from_mode(0o600))?;
    Ok(listener)
}

impl HostProcess for Reloader {
    fn read_host_files(&self) -> anyhow::Result<Config> {
        Ok(Config::load_host_files(&self.config)?)
    }

    fn check_restart(&self) -> anyhow::Result<()> {
        self.check()
    }

    fn ensure_archiver(&self) {
        if self.children.supervisor.is_some() {
            self.children.start_archiver(&self.config);
        }
    }

    fn has_service_manager(&self) -> bool {
        // Any descendant of a service inherits the variable, so the parent must be systemd itself.
        self.children.supervisor.is_none()
            && std::env::var_os("INVOCATION_ID").is_some()
            && std::os::unix::process::parent_id() == 1
    }
}

impl Reloader {
    /// Runs the installed binary, after the agent has stopped for a rolling restart. Under systemd the process just ends, so that
    /// a changed unit takes effect too.
    pub(crate) fn restart(&self) -> anyhow::Result<()> {
        if self.has_service_manager() {
            return Ok(());
        }
        self.children.clone().stop()?;
        bail!("cannot run {}: {}", self.binary.display(), Command::new(&self.binary).args(std::env::args_os().skip(1)).exec())
    }

    fn serve(&self, listener: &UnixListener) {
        loop {
            let Ok((mut client, _)) = listener.accept() else {
                thread::sleep(POLL_INTERVAL);
                continue;
            };
            if let Err(error) = self.handle(&mut client) {
                tracing::warn!("Reload refused: {error:#}");
                let _gone = write!(client, "{error:#}");
            }
        }
    }

    fn handle(&self, client: &mut UnixStream) -> anyhow::Result<()> {
        let mut request = [0];
        client.set_read_timeout(Some(READ_TIMEOUT))?;
        client.read_exact(&mut request)?;
        self.check()?;
        client.write_all(ACCEPTED.as_bytes())?;
        if request != [RELOAD_REQUEST] {
            return Ok(());
        }
        let had_archiver = self.children.stop_archiver();
        tracing::info!(binary = %self.binary.display(), "Reloading the agent; the server keeps running");
        let mut new_agent = Command::new(&self.binary);
        self.children.pass_to(&mut new_agent);
        let error = new_agent.args(std::env::args_os().skip(1)).exec();
        if had_archiver {
            self.children.start_archiver(&self.config);
        }
        bail!("cannot run {}: {error}", self.binary.display())
    }

    fn check(&self) -> anyhow::Result<()> {
        let mut command = Command::new(&self.binary);
        command.arg("reload").arg("--config").arg(&self.config).args(&self.check_args).stderr(Stdio::piped());
        let mut child = command.spawn().with_context(|| format!("cannot run {}", self.binary.display()))?;
        let deadline = Instant::now() + CHECK_TIMEOUT;
        while child.try_wait()?.is_none() {
            if Instant::now() >= deadline {
                child.kill()?;
            }
            thread::sleep(POLL_INTERVAL);
        }
        let output = child.wait_with_output()?;
        let message = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success() || !message.is_empty(),
            "the check by {} ended with {}",
            self.binary.display(),
            output.status
        );
        ensure!(output.status.success(), "{}", message.trim().trim_start_matches("regent: "));
        Ok(())
    }
}
