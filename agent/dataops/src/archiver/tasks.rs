//! Runs the commands of [`regent_core::task`], and sends their output to the caller.

use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::rc::Rc;
use std::time::Duration;

use regent_core::Reason;
use regent_core::task::{KEEPALIVE, Task, frame};
use regent_node::config::source::ConfigSource;
use regent_node::state::sockets;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::net::unix::pipe;
use tokio::task::{JoinSet, spawn_local};
use tokio::time::{sleep, timeout};

use super::terminate;

/// In a pod, they share the archiver's memory.
const MAX_TASKS: usize = 2;
/// How long a caller may leave the output unread, as in a pager.
const SEND_TIMEOUT: Duration = Duration::from_secs(3600);
/// Time for a cancelled command to remove what it has loaded.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(300);
const EXIT_POLL: Duration = Duration::from_millis(20);

/// Dropping it kills the running commands.
pub(super) struct TaskServer {
    /// Each running task holds a reference.
    config_args: Rc<[OsString]>,
    listener: tokio::task::JoinHandle<()>,
}

impl TaskServer {
    pub(super) fn start(source: &ConfigSource, exchange: &Path) -> Self {
        let config_args: Rc<[OsString]> = source.to_args().into();
        let (args, listener) = (Rc::downgrade(&config_args), sockets::listen(exchange, sockets::TASKS));
        let listener = spawn_local(async move {
            let listener = listener.inspect_err(|error| tracing::warn!(%error, "`regentctl` cannot read the backups here"));
            let (Ok(listener), mut running) = (listener, JoinSet::new()) else { return };
            loop {
                let accepted = listener.accept().await;
                while running.try_join_next().is_some() {}
                match (accepted, args.upgrade()) {
                    (Ok((stream, _)), Some(args)) => drop(running.spawn_local(serve(stream, args, running.len() < MAX_TASKS))),
                    _ => sleep(KEEPALIVE).await,
                }
            }
        });
        Self { config_args, listener }
    }

    pub(super) fn is_busy(&self) -> bool {
        Rc::strong_count(&self.config_args) > 1
    }
}

impl Drop for TaskServer {
    fn drop(&mut self) {
        self.listener.abort();
    }
}

async fn serve(mut caller: UnixStream, config_args: Rc<[OsString]>, has_room: bool) {
    let run = async {
        let task: Task = timeout(KEEPALIVE, sockets::receive(&mut caller)).await??;
        anyhow::ensure!(
            has_room,
            Reason::NotReady.tag(format!("this member runs {MAX_TASKS} commands already: try again later"))
        );
        let mut running = Running::start(&task, &config_args)?;
        let result = running.relay(&mut caller).await;
        if result.is_err() {
            terminate(&running.0);
            let _killed_otherwise = timeout(CLEANUP_TIMEOUT, running.succeeded()).await;
        }
        Ok(result?)
    };
    let result = run.await;
    if let Err(error) = &result {
        let _caller_is_gone = send(&mut caller, frame::STDERR, format!("regent: {error:#}\n").as_bytes()).await;
    }
    let _caller_is_gone = send(&mut caller, frame::EXIT, &[u8::from(!result.unwrap_or(false))]).await;
}

async fn send(caller: &mut UnixStream, kind: u8, content: &[u8]) -> io::Result<()> {
    let length = u16::try_from(content.len()).map_err(io::Error::other)?;
    timeout(SEND_TIMEOUT, caller.write_all(&[&[kind][..], &length.to_be_bytes(), content].concat())).await?
}

/// Dropping it kills the command.
struct Running(Child, [Option<pipe::Receiver>; 2]);

impl Running {
    fn start(task: &Task, config_args: &[OsString]) -> anyhow::Result<Self> {
        let args = task.arguments().map_err(anyhow::Error::msg)?;
        tracing::info!(?args, "Running a command for regentctl");
        let mut command = Command::new(regent_node::own_binary::path());
        // Without RUST_LOG, the caller gets the command's own messages only.
        command.args(args).args(config_args).env_remove("RUST_LOG");
        // The others end when they next write.
        let starts_server = matches!(task.command.as_str(), "restore" | "dump create");
        command.args(starts_server.then(|| format!("--bound-to={}", std::process::id())));
        let mut running = Self(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?, [None, None]);
        let open = |pipe: Option<OwnedFd>| pipe.map(pipe::Receiver::from_owned_fd).transpose();
        running.1 = [open(running.0.stdout.take().map(Into::into))?, open(running.0.stderr.take().map(Into::into))?];
        Ok(running)
    }

    /// Returns whether the command succeeded.
    async fn relay(&mut self, caller: &mut UnixStream) -> io::Result<bool> {
        let (Self(child, [stdout, stderr]), mut is_cancelled) = (&mut *self, false);
        while stdout.is_some() || stderr.is_some() {
            let (kind, content) = tokio::select! {
                content = read(stdout) => (frame::STDOUT, content),
                content = read(stderr) => (frame::STDERR, content),
                _ = caller.read_u8(), if !is_cancelled => {
                    is_cancelled = true;
                    terminate(child);
                    continue;
                }
                () = sleep(KEEPALIVE) => (frame::STDERR, Vec::new()),
            };
            send(caller, kind, &content).await?;
        }
        self.succeeded().await
    }

    async fn succeeded(&mut self) -> io::Result<bool> {
        loop {
            if let Some(status) = self.0.try_wait()? {
                return status.code().map(|code| code == 0).ok_or_else(|| io::Error::other(format!("it ended with {status}")));
            }
            // A full pipe would block the cleanup.
            let [stdout, stderr] = &mut self.1;
            tokio::select! {
                _ = read(stdout) => {}
                _ = read(stderr) => {}
                () = sleep(EXIT_POLL) => {}
            }
        }
    }
}

/// Closes `pipe` at its end. It never returns for a closed one.
async fn read(pipe: &mut Option<pipe::Receiver>) -> Vec<u8> {
    let Some(open) = pipe else { return std::future::pending().await };
    let mut content = Vec::with_capacity(32 << 10);
    if !matches!(open.read_buf(&mut content).await, Ok(1..)) {
        *pipe = None;
    }
    content
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ended = self.0.kill().and_then(|()| self.0.wait());
    }
}
