//! Three servers in the engine's root file system, without any agent.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use regent_chaos::cluster::{Binaries, ScratchDir};
use regent_chaos::workload::{IdentifyBy, Session, Target, Targets};
use regent_core::EngineKind;
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

use super::{POLL_INTERVAL, STEP_TIMEOUT};

/// User and group of the servers in the root file system.
const SERVER_UID: u32 = 999;

/// Starts a command in the engine's root file system. The script runs as root in new namespaces, which end with their first
/// process. The server's directory is mounted at `/regent`. Linux divides CPU time among process sessions first, so `setsid`
/// gives each server its own session, as under Regent.
const CHROOT_SCRIPT: &str = r#"set -e
root=$1 dir=$2; shift 2
mount --bind "$dir" "$root/regent"
mkdir -p "$root/dev/shm"
mount -t tmpfs -o mode=1777 floor "$root/dev/shm"
mount -t proc proc "$root/proc"
exec setsid chroot --userspec=999:999 "$root" "$@""#;

/// Server options in addition to the baseline's fixed settings.
#[derive(Clone, Debug, Default)]
pub(crate) struct Setup {
    /// Size of a tmpfs volume for each server. Requires this process to have its own mount namespace.
    pub(crate) volume_mib: Option<u32>,
    /// More arguments for the servers.
    pub(crate) arguments: Vec<String>,
    /// Files copied into each server's `/regent`.
    pub(crate) files: Vec<PathBuf>,
    /// PostgreSQL: pages have checksums.
    pub(crate) checksums: bool,
}

pub(crate) struct Servers {
    pub(super) engine: EngineKind,
    pub(super) root: PathBuf,
    scratch: ScratchDir,
    servers: Vec<Server>,
    pub(super) setup: Setup,
}

pub(crate) struct Server {
    pub(super) port: u16,
    pub(super) dir: PathBuf,
    child: Option<Child>,
}

impl Servers {
    /// Creates empty directories for three servers.
    pub(super) fn new(engine: EngineKind, setup: Setup) -> Result<Self> {
        let Binaries::Rootfs(root) = Binaries::for_this_machine(engine)? else {
            bail!("servers run in the engine's root file system, which needs root");
        };
        let scratch = ScratchDir::new()?;
        let mut servers = Vec::new();
        // Keep all three ports bound until all are chosen.
        let ports = (0..3).map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).collect::<Result<Vec<_>, _>>()?;
        for (index, port) in ports.iter().enumerate() {
            let dir = scratch.dir().join(format!("s{}", index + 1));
            fs::create_dir_all(&dir).with_context(|| format!("make {}", dir.display()))?;
            if let Some(mib) = setup.volume_mib {
                let mut mount = Command::new("mount");
                mount.args(["-t", "tmpfs", "-o", &format!("size={mib}m,mode=755"), "regent"]).arg(&dir);
                ensure!(mount.status().context("start `mount`")?.success(), "create a volume in memory at {}", dir.display());
            }
            chown(&dir, Some(SERVER_UID), Some(SERVER_UID)).with_context(|| format!("give {} to the server", dir.display()))?;
            for file in &setup.files {
                let copy = dir.join(file.file_name().unwrap_or_default());
                let copied = fs::copy(file, &copy).and_then(|_| chown(&copy, Some(SERVER_UID), Some(SERVER_UID)));
                copied.with_context(|| format!("give {} to the server", file.display()))?;
            }
            servers.push(Server { port: port.local_addr()?.port(), dir, child: None });
        }
        Ok(Self { engine, root, scratch, servers, setup })
    }

    /// Port of a server, on 127.0.0.1.
    pub(crate) fn port(&self, index: usize) -> u16 {
        self.servers[index].port
    }

    pub(super) fn server(&self, index: usize) -> &Server {
        &self.servers[index]
    }

    /// Starts server `index` with this command line.
    pub(super) fn start(&mut self, index: usize, args: &[String]) -> Result<()> {
        let mut command = self.chroot_command(&self.servers[index].dir, args);
        let log = File::options().create(true).append(true).open(self.servers[index].dir.join("log")).context("open a log")?;
        command.args(&self.setup.arguments);
        command.stdin(Stdio::null()).stdout(log.try_clone().context("open a log")?).stderr(log);
        self.servers[index].child = Some(command.spawn().context("start a server")?);
        Ok(())
    }

    /// Runs a tool to completion.
    pub(super) fn run(&self, index: usize, args: &[String]) -> Result<()> {
        let output = self.chroot_command(&self.servers[index].dir, args).output().context("start a tool")?;
        ensure!(output.status.success(), "{}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// Sends SIGKILL to the namespace's first process, which kills all processes of the server.
    pub(super) fn kill(&self, index: usize) -> Result<()> {
        self.servers[index].signal(Signal::KILL)
    }

    /// Requests a fast shutdown of PostgreSQL.
    pub(super) fn stop(&self, index: usize) -> Result<()> {
        self.servers[index].signal(Signal::INT)
    }

    pub(super) async fn wait_stopped(&mut self, index: usize) -> Result<()> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        while let Some(child) = &mut self.servers[index].child {
            if child.try_wait().context("wait for a stopped server")?.is_some() {
                self.servers[index].child = None;
            }
            ensure!(Instant::now() < deadline, "a server does not stop within {STEP_TIMEOUT:?}");
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits until a killed server is gone, so that another can be started on its directory.
    pub(super) fn reap(&mut self, index: usize) -> Result<()> {
        self.servers[index].reap()
    }

    /// The database that `floor`, the baseline's superuser, connects to.
    fn database(&self) -> &'static str {
        if self.engine == EngineKind::Postgres { "postgres" } else { "floor" }
    }

    /// A superuser connection.
    pub(crate) async fn session(&self, index: usize) -> Result<Session> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, self.servers[index].port));
        let database = self.database();
        let targets = Targets {
            engine: self.engine,
            user: "floor".to_owned(),
            password: "floor".to_owned(),
            database: database.to_owned(),
            members: vec![Target { member: index as u64 + 1, router: address, database: address }],
            identify_by: IdentifyBy::Port,
        };
        Session::open(&targets, address, Duration::from_secs(5)).await.with_context(|| format!("connect to {address}"))
    }

    fn chroot_command(&self, dir: &Path, args: &[String]) -> Command {
        let mut command = Command::new("unshare");
        // Set `HOME`, because libpq silently connects without TLS if it cannot read the home directory.
        command.envs([self.scratch.marker_env()]).env("HOME", "/regent");
        command.args(["--mount", "--propagation", "private", "--pid", "--fork", "--kill-child", "--ipc"]);
        command.args(["sh", "-c", CHROOT_SCRIPT, "enter"]).arg(&self.root).arg(dir).args(args);
        command
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for server in &mut self.servers {
            if let Err(error) = server.signal(Signal::KILL).and_then(|()| server.reap()) {
                eprintln!("regent-bench: {error:#}");
            }
            // Unmount the tmpfs volume, so that its directory can be removed.
            if self.setup.volume_mib.is_some()
                && !Command::new("umount").arg(&server.dir).status().is_ok_and(|status| status.success())
            {
                eprintln!("regent-bench: {} is still mounted", server.dir.display());
            }
        }
    }
}

impl Server {
    pub(super) fn log_tail(&self) -> String {
        let text = fs::read(self.dir.join("log")).unwrap_or_default();
        String::from_utf8_lossy(&text[text.len().saturating_sub(2000)..]).into_owned()
    }

    /// Signals the server without waiting for its exit, because the wait would count in the measurement.
    fn signal(&self, signal: Signal) -> Result<()> {
        let Some(child) = &self.child else { return Ok(()) };
        // Signal the namespace's first process, the only child of `unshare`, which exits with it. Killing `unshare` would not
        // work: changing the user has cleared the parent-death signal.
        let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", child.id())).unwrap_or_default();
        for pid in children.split_whitespace().filter_map(|pid| pid.parse().ok()).filter_map(Pid::from_raw) {
            kill_process(pid, signal).context("signal a server")?;
        }
        Ok(())
    }

    /// Waits until a killed server is gone.
    fn reap(&mut self) -> Result<()> {
        let Some(mut child) = self.child.take() else { return Ok(()) };
        let deadline = Instant::now() + Duration::from_secs(10);
        while child.try_wait().context("wait for a killed server")?.is_none() {
            ensure!(Instant::now() < deadline, "a killed server is not gone after 10 s");
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }
}
