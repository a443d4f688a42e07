//! Three servers in the engine's root file system, without any agent.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use regent_chaos::cluster::{Scratch, Source};
use regent_chaos::workload::{Identity, Session, Target, Targets};
use regent_core::EngineKind;
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

use super::{LOOK, STEP};

/// User and group of the servers in the root file system.
const OWNER: u32 = 999;

/// Runs as root in namespaces of its own: the server's directory appears as `/regent`, and everything ends with its first
/// process. Linux shares processors out among sessions first: each of Regent's servers has its own, so these have, too.
const ENTER: &str = r#"set -e
root=$1 dir=$2; shift 2
mount --bind "$dir" "$root/regent"
mkdir -p "$root/dev/shm"
mount -t tmpfs -o mode=1777 floor "$root/dev/shm"
mount -t proc proc "$root/proc"
exec setsid chroot --userspec=999:999 "$root" "$@""#;

/// What is asked for beyond the script's own settings.
#[derive(Clone, Debug, Default)]
pub(crate) struct Setup {
    /// A volume in memory for each server, MiB; this process must have a mount namespace of its own then.
    pub(crate) volume_mib: Option<u32>,
    /// More arguments for the servers.
    pub(crate) arguments: Vec<String>,
    /// Each server finds a copy of these in `/regent`.
    pub(crate) files: Vec<PathBuf>,
    /// PostgreSQL: pages have checksums.
    pub(crate) checksums: bool,
}

/// Three servers.
pub(crate) struct Servers {
    pub(super) engine: EngineKind,
    pub(super) root: PathBuf,
    scratch: Scratch,
    servers: Vec<Server>,
    pub(super) setup: Setup,
}

/// One server.
pub(crate) struct Server {
    pub(super) port: u16,
    pub(super) dir: PathBuf,
    running: Option<Child>,
}

// === impl Servers ===

impl Servers {
    /// Empty directories for three servers.
    pub(super) fn new(engine: EngineKind, setup: Setup) -> Result<Self> {
        let Source::Rootfs(root) = Source::for_this_machine(engine)? else {
            bail!("servers run in the engine's root file system, which needs root");
        };
        let scratch = Scratch::new()?;
        let mut servers = Vec::new();
        // All three are held until all are chosen.
        let ports = (0..3).map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).collect::<Result<Vec<_>, _>>()?;
        for (index, port) in ports.iter().enumerate() {
            let dir = scratch.dir().join(format!("s{}", index + 1));
            fs::create_dir_all(&dir).with_context(|| format!("make {}", dir.display()))?;
            if let Some(mib) = setup.volume_mib {
                let mut mount = Command::new("mount");
                mount.args(["-t", "tmpfs", "-o", &format!("size={mib}m,mode=755"), "regent"]).arg(&dir);
                ensure!(mount.status().context("start `mount`")?.success(), "make a volume in memory at {}", dir.display());
            }
            chown(&dir, Some(OWNER), Some(OWNER)).with_context(|| format!("give {} to the server", dir.display()))?;
            for file in &setup.files {
                let copy = dir.join(file.file_name().unwrap_or_default());
                let given = fs::copy(file, &copy).and_then(|_| chown(&copy, Some(OWNER), Some(OWNER)));
                given.with_context(|| format!("give {} to the server", file.display()))?;
            }
            servers.push(Server { port: port.local_addr()?.port(), dir, running: None });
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

    /// Starts the program with these arguments, as the server of this index.
    pub(super) fn start(&mut self, index: usize, args: &[String]) -> Result<()> {
        let mut command = self.inside(&self.servers[index].dir, args);
        let log = File::options().create(true).append(true).open(self.servers[index].dir.join("log")).context("open a log")?;
        command.args(&self.setup.arguments);
        command.stdin(Stdio::null()).stdout(log.try_clone().context("open a log")?).stderr(log);
        self.servers[index].running = Some(command.spawn().context("start a server")?);
        Ok(())
    }

    /// Runs a tool to its end.
    pub(super) fn run(&self, index: usize, args: &[String]) -> Result<()> {
        let output = self.inside(&self.servers[index].dir, args).output().context("start a tool")?;
        ensure!(output.status.success(), "{}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// SIGKILL to the whole server: the namespace's first process takes all others along.
    pub(super) fn kill(&self, index: usize) -> Result<()> {
        self.servers[index].signal(Signal::KILL)
    }

    /// Asks PostgreSQL for a fast stop.
    pub(super) fn stop(&self, index: usize) -> Result<()> {
        self.servers[index].signal(Signal::INT)
    }

    /// Waits until a server that was asked to stop is gone.
    pub(super) async fn stopped(&mut self, index: usize) -> Result<()> {
        let until = Instant::now() + STEP;
        while let Some(running) = &mut self.servers[index].running {
            if running.try_wait().context("wait for a stopped server")?.is_some() {
                self.servers[index].running = None;
            }
            ensure!(Instant::now() < until, "a server does not stop within {STEP:?}");
            sleep(LOOK).await;
        }
        Ok(())
    }

    /// Waits until a killed server is gone, so that another can be started on its directory.
    pub(super) fn reap(&mut self, index: usize) -> Result<()> {
        self.servers[index].reap()
    }

    /// The database of the account `floor`, whose password is its name.
    fn database(&self) -> &'static str {
        if self.engine == EngineKind::Postgres { "postgres" } else { "floor" }
    }

    /// A connection with all rights.
    pub(crate) async fn session(&self, index: usize) -> Result<Session> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, self.servers[index].port));
        let database = self.database();
        let targets = Targets {
            engine: self.engine,
            user: "floor".to_owned(),
            password: "floor".to_owned(),
            database: database.to_owned(),
            members: vec![Target { member: index as u64 + 1, router: address, database: address }],
            identity: Identity::Port,
        };
        Session::open(&targets, address, Duration::from_secs(5)).await.with_context(|| format!("connect to {address}"))
    }

    fn inside(&self, dir: &Path, args: &[String]) -> Command {
        let mut command = Command::new("unshare");
        // With a home that it cannot read, libpq does without TLS in silence.
        command.envs([self.scratch.mark()]).env("HOME", "/regent");
        command.args(["--mount", "--propagation", "private", "--pid", "--fork", "--kill-child", "--ipc"]);
        command.args(["sh", "-c", ENTER, "enter"]).arg(&self.root).arg(dir).args(args);
        command
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for server in &mut self.servers {
            if let Err(error) = server.signal(Signal::KILL).and_then(|()| server.reap()) {
                eprintln!("regent-bench: {error:#}");
            }
            // Else the directory could not be removed.
            if self.setup.volume_mib.is_some()
                && !Command::new("umount").arg(&server.dir).status().is_ok_and(|status| status.success())
            {
                eprintln!("regent-bench: {} is still mounted", server.dir.display());
            }
        }
    }
}

// === impl Server ===

impl Server {
    /// The end of its log.
    pub(super) fn tail(&self) -> String {
        let text = fs::read(self.dir.join("log")).unwrap_or_default();
        String::from_utf8_lossy(&text[text.len().saturating_sub(2000)..]).into_owned()
    }

    /// Sends the signal and does not wait: the wait would be in the figure.
    fn signal(&self, signal: Signal) -> Result<()> {
        let Some(running) = &self.running else { return Ok(()) };
        // The first process of the namespace is the only child of `unshare`; `unshare` itself ends with it. To kill the
        // latter would not do: the change of user has cancelled the death signal.
        let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", running.id())).unwrap_or_default();
        for pid in children.split_whitespace().filter_map(|pid| pid.parse().ok()).filter_map(Pid::from_raw) {
            kill_process(pid, signal).context("signal a server")?;
        }
        Ok(())
    }

    /// Waits until a killed server is gone.
    fn reap(&mut self) -> Result<()> {
        let Some(mut running) = self.running.take() else { return Ok(()) };
        let until = Instant::now() + Duration::from_secs(10);
        while running.try_wait().context("wait for a killed server")?.is_none() {
            ensure!(Instant::now() < until, "a killed server is not gone after 10 s");
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }
}
