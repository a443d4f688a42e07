//! A real supervisor process with a script as its server, and a small agent. Shared by the tests.

#![allow(clippy::unwrap_used, dead_code, unreachable_pub, reason = "each test file uses its own part")]

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use regent_supervisor::protocol::{Event, Exited, Expiry, Hello, PROTOCOL_VERSION, Request, Rpc, RpcReply, Start};
use regent_testkit::assert_in_time;

pub const TIMEOUT: Duration = Duration::from_secs(120);

/// The lease in tests that wait for the kill. The kill starts 2 s after arming, which leaves a busy machine 10 s to complete it
/// before the deadline.
pub const LEASE_DURATION: Duration = Duration::from_secs(12);
pub const KILL_BUDGET_MS: u64 = 10_000;

/// A server that forks, double-forks, leaves its session and ignores SIGTERM. Each process has the test's marker (a unique
/// number, `$1`) in its arguments, so that the test can find it in `/proc`.
pub const EVASIVE_SERVER: &str = "trap '' TERM INT QUIT HUP\n\
    sleep 3001.$1 &\n\
    (setsid sh -c \"trap '' TERM; sleep 3002.$1 & sleep 3003.$1\" &)\n\
    setsid sh -c \"trap '' TERM; while :; do sleep 3004.$1; done\" &\n\
    echo ready >&2\n\
    while :; do sleep 3005.$1; done\n";

pub struct TestEnv {
    pub dir: tempfile::TempDir,
    pub supervisor: Child,
    pub namespace: &'static str,
    pub marker: String,
}

pub struct Agent {
    stream: UnixStream,
    lines: BufReader<UnixStream>,
    last_id: u64,
    pub events: Vec<Event>,
    pub hello: Hello,
}

/// Runs a test with and without a PID namespace.
pub fn each_namespace_mode(test: impl Fn(&'static str)) {
    for namespace in ["auto", "never"] {
        test(namespace);
    }
}

impl TestEnv {
    pub fn new(namespace: &'static str, script: &str) -> Self {
        let dir = tempfile::Builder::new().prefix("supervisor-").tempdir().unwrap();
        fs::create_dir_all(dir.path().join("home/data")).unwrap();
        fs::create_dir_all(dir.path().join("run")).unwrap();
        let binary = dir.path().join("fake-server");
        fs::write(&binary, format!("#!/bin/sh\n{script}")).unwrap();
        fs::set_permissions(&binary, fs::Permissions::from_mode(0o755)).unwrap();
        // The marker is numeric because the scripts use it as the decimals of a `sleep` duration. It is long so that it matches
        // no unrelated process.
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_nanos();
        let marker = format!("{now:020}{:08}", std::process::id());
        let supervisor = spawn(dir.path(), namespace, &marker);
        Self { dir, supervisor, namespace, marker }
    }

    pub fn data_parent(&self) -> PathBuf {
        self.dir.path().join("home")
    }

    pub fn socket(&self) -> PathBuf {
        self.dir.path().join("run/supervisor.sock")
    }

    pub fn agent(&self) -> Agent {
        Agent::connect(&self.socket())
    }

    /// Sends SIGKILL to the supervisor. With a PID namespace, this targets the process outside the namespace.
    pub fn kill_supervisor(&mut self) {
        self.supervisor.kill().unwrap();
        self.supervisor.wait().unwrap();
    }

    pub fn restart_supervisor(&mut self) {
        self.supervisor = spawn(self.dir.path(), self.namespace, &self.marker);
    }

    /// Processes of the server that are alive.
    pub fn live_processes(&self) -> Vec<String> {
        processes_with(&self.marker)
    }

    pub fn wait_until_alive(&self, count: usize) {
        wait_for("the server's processes", || self.live_processes().len() >= count);
    }
}

impl Drop for TestEnv {
    fn drop(&mut self) {
        let _ = self.supervisor.kill();
        let _ = self.supervisor.wait();
        wait_for("all processes to exit", || {
            for line in self.live_processes() {
                let pid = line.split(' ').next().unwrap().parse().unwrap();
                let _ =
                    rustix::process::kill_process(rustix::process::Pid::from_raw(pid).unwrap(), rustix::process::Signal::KILL);
            }
            self.live_processes().is_empty()
        });
    }
}

pub fn command(dir: &Path, namespace: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_regent-supervisor"));
    command.arg("--socket").arg(dir.join("run/supervisor.sock"));
    command.arg("--data-dir").arg(dir.join("home/data"));
    command.arg("--run-dir").arg(dir.join("run"));
    command.args(["--namespace", namespace]);
    // A pod sets these variables for its own clients. The supervisor must not pass them on to tools.
    command.stdin(Stdio::null()).envs([("PGPASSWORD", "of another account"), ("MYSQL_HOST", "elsewhere")]);
    command
}

fn spawn(dir: &Path, namespace: &str, marker: &str) -> Child {
    let mut command = command(dir, namespace);
    command.arg("--").arg(dir.join("fake-server")).arg(marker);
    command.stdout(Stdio::null()).stderr(fs::File::options().append(true).create(true).open(dir.join("log")).unwrap());
    command.spawn().unwrap()
}

/// `pid arguments` of each live shell or sleep with the marker, which are exactly the fake server's processes.
pub fn processes_with(marker: &str) -> Vec<String> {
    assert!(marker.len() >= 28, "a short marker could match unrelated processes");
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc").unwrap().filter_map(Result::ok) {
        let Ok(pid) = entry.file_name().to_string_lossy().parse::<u32>() else { continue };
        let read =
            |file: &str| String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default()).into_owned();
        let (line, name, stat) = (read("cmdline").replace('\0', " "), read("comm"), read("stat"));
        let is_dead = stat.rsplit_once(") ").is_none_or(|(_, rest)| rest.starts_with(['Z', 'X']));
        let is_ours = matches!(name.trim_end(), "sh" | "dash" | "bash" | "sleep" | "fake-server");
        if !is_dead && is_ours && line.contains(marker) {
            found.push(format!("{pid} {line}"));
        }
    }
    found
}

pub fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert_in_time!(Instant::now() < deadline, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

impl Agent {
    pub fn connect(socket: &Path) -> Self {
        let mut agent = None;
        wait_for("the supervisor", || {
            agent = Self::try_connect(socket);
            agent.is_some()
        });
        agent.unwrap()
    }

    /// `None` if no supervisor listens yet, or a supervisor that was just killed accepted the connection.
    fn try_connect(socket: &Path) -> Option<Self> {
        Self::handshake(UnixStream::connect(socket).ok()?)
    }

    /// Sends a hello. `None` if the peer closes the connection.
    pub fn handshake(stream: UnixStream) -> Option<Self> {
        Self::handshake_with_token(stream, String::new())
    }

    /// Like [`Agent::handshake`], with the token that the agent presents in a pod.
    pub fn handshake_with_token(mut stream: UnixStream, token: String) -> Option<Self> {
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut lines = BufReader::new(stream.try_clone().unwrap());
        let hello = Request { id: 0, what: Rpc::Hello { version: PROTOCOL_VERSION, pass: token } };
        stream.write_all((serde_json::to_string(&hello).unwrap() + "\n").as_bytes()).ok()?;
        let mut line = String::new();
        if lines.read_line(&mut line).ok()? == 0 {
            return None;
        }
        match serde_json::from_str(&line).unwrap() {
            Event::Reply { id: 0, result: Ok(RpcReply::Hello(hello)) } => {
                Some(Self { stream, lines, last_id: 0, events: vec![], hello })
            }
            other => panic!("hello was answered by {other:?}"),
        }
    }

    pub fn send(&mut self, what: Rpc) -> u64 {
        self.last_id += 1;
        let mut line = serde_json::to_vec(&Request { id: self.last_id, what }).unwrap();
        line.push(b'\n');
        self.stream.write_all(&line).unwrap();
        self.last_id
    }

    pub fn receive(&mut self) -> Event {
        let mut line = String::new();
        assert!(self.lines.read_line(&mut line).unwrap() > 0, "the supervisor closed the connection");
        serde_json::from_str(&line).unwrap()
    }

    pub fn wait_for_reply(&mut self, wanted: u64) -> Result<RpcReply, String> {
        loop {
            match self.receive() {
                Event::Reply { id, result } if id == wanted => return result.map_err(|refusal| refusal.words),
                event => self.events.push(event),
            }
        }
    }

    pub fn call(&mut self, what: Rpc) -> Result<RpcReply, String> {
        let id = self.send(what);
        self.wait_for_reply(id)
    }

    pub fn start(&mut self) -> u64 {
        match self.call(Rpc::Start(Start::default())) {
            Ok(RpcReply::Started { run, .. }) => run,
            other => panic!("start was answered by {other:?}"),
        }
    }

    pub fn arm(&mut self, epoch: u64, lease: Duration, budget_ms: u64) -> Result<RpcReply, String> {
        self.arm_with(Expiry::Kill, epoch, lease, budget_ms)
    }

    pub fn arm_with(&mut self, expiry: Expiry, epoch: u64, lease: Duration, budget_ms: u64) -> Result<RpcReply, String> {
        let (boot_ns, raw_ns) = regent_supervisor::now_ns();
        let ns = u64::try_from(lease.as_nanos()).unwrap();
        let nonce = self.hello.nonce;
        self.call(Rpc::Arm { nonce, epoch, boot_ns: boot_ns + ns, raw_ns: raw_ns + ns, kill_budget_ms: budget_ms, expiry })
    }

    pub fn wait_for_exit(&mut self) -> Exited {
        if let Some(at) = self.events.iter().position(|event| matches!(event, Event::Exited(_)))
            && let Event::Exited(exited) = self.events.remove(at)
        {
            return exited;
        }
        loop {
            match self.receive() {
                Event::Exited(exited) => return exited,
                event => self.events.push(event),
            }
        }
    }
}
