//! A real supervisor process with a script as its server, and a small agent. Shared by the tests.

#![allow(clippy::unwrap_used, dead_code, unreachable_pub, missing_docs, reason = "each test file uses its own part")]

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use regent_supervisor::protocol::{Ask, Done, Event, Exited, Expiry, Hello, PROTOCOL_VERSION, Request, Start};
use regent_testkit::assert_in_time;

/// Longest wait for anything.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// Of tests that wait for the kill: it begins two seconds after arming, and a busy machine has ten for it.
pub const DEADLINE: Duration = Duration::from_secs(12);
pub const BUDGET_MS: u64 = 10_000;

/// A server that forks, double-forks, leaves its session and ignores SIGTERM. Each process leaves its mark in its arguments.
pub const STUBBORN: &str = "trap '' TERM INT QUIT HUP\n\
    sleep 3001.$1 &\n\
    (setsid sh -c \"trap '' TERM; sleep 3002.$1 & sleep 3003.$1\" &)\n\
    setsid sh -c \"trap '' TERM; while :; do sleep 3004.$1; done\" &\n\
    echo ready >&2\n\
    while :; do sleep 3005.$1; done\n";

pub struct World {
    pub dir: tempfile::TempDir,
    pub supervisor: Child,
    pub namespace: &'static str,
    pub mark: String,
}

pub struct Agent {
    stream: UnixStream,
    lines: BufReader<UnixStream>,
    next: u64,
    pub events: Vec<Event>,
    pub hello: Hello,
}

/// Every test runs with a namespace and without.
pub fn both(test: impl Fn(&'static str)) {
    for namespace in ["auto", "never"] {
        test(namespace);
    }
}

impl World {
    pub fn new(namespace: &'static str, script: &str) -> Self {
        let dir = tempfile::Builder::new().prefix("supervisor-").tempdir().unwrap();
        fs::create_dir_all(dir.path().join("home/data")).unwrap();
        fs::create_dir_all(dir.path().join("run")).unwrap();
        let program = dir.path().join("fake-server");
        fs::write(&program, format!("#!/bin/sh\n{script}")).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        // Digits, because `sleep` reads it as a fraction; long, because processes are found and killed by it.
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_nanos();
        let mark = format!("{now:020}{:08}", std::process::id());
        let supervisor = spawn(dir.path(), namespace, &mark);
        Self { dir, supervisor, namespace, mark }
    }

    pub fn home(&self) -> PathBuf {
        self.dir.path().join("home")
    }

    pub fn socket(&self) -> PathBuf {
        self.dir.path().join("run/supervisor.sock")
    }

    pub fn agent(&self) -> Agent {
        Agent::connect(&self.socket())
    }

    /// SIGKILL for the supervisor, the outer process if there are two.
    pub fn kill_supervisor(&mut self) {
        self.supervisor.kill().unwrap();
        self.supervisor.wait().unwrap();
    }

    pub fn restart_supervisor(&mut self) {
        self.supervisor = spawn(self.dir.path(), self.namespace, &self.mark);
    }

    /// Processes of the server that are alive.
    pub fn alive(&self) -> Vec<String> {
        processes_with(&self.mark)
    }

    pub fn wait_until_alive(&self, count: usize) {
        wait_for("the server's processes", || self.alive().len() >= count);
    }
}

impl Drop for World {
    fn drop(&mut self) {
        let _ = self.supervisor.kill();
        let _ = self.supervisor.wait();
        wait_for("the end of all processes", || {
            for line in self.alive() {
                let pid = line.split(' ').next().unwrap().parse().unwrap();
                let _ =
                    rustix::process::kill_process(rustix::process::Pid::from_raw(pid).unwrap(), rustix::process::Signal::KILL);
            }
            self.alive().is_empty()
        });
    }
}

pub fn command(dir: &Path, namespace: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_regent-supervisor"));
    command.arg("--socket").arg(dir.join("run/supervisor.sock"));
    command.arg("--data-dir").arg(dir.join("home/data"));
    command.arg("--run-dir").arg(dir.join("run"));
    command.args(["--namespace", namespace]);
    // The pod's own clients have these.
    command.stdin(Stdio::null()).envs([("PGPASSWORD", "of another account"), ("MYSQL_HOST", "elsewhere")]);
    command
}

fn spawn(dir: &Path, namespace: &str, mark: &str) -> Child {
    let mut command = command(dir, namespace);
    command.arg("--").arg(dir.join("fake-server")).arg(mark);
    command.stdout(Stdio::null()).stderr(fs::File::options().append(true).create(true).open(dir.join("log")).unwrap());
    command.spawn().unwrap()
}

/// `pid arguments` of every living shell or sleep that carries the mark: nothing but what the fake server has started.
pub fn processes_with(mark: &str) -> Vec<String> {
    assert!(mark.len() >= 28, "a short mark would find processes of others");
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc").unwrap().filter_map(Result::ok) {
        let Ok(pid) = entry.file_name().to_string_lossy().parse::<u32>() else { continue };
        let read =
            |file: &str| String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default()).into_owned();
        let (line, name, stat) = (read("cmdline").replace('\0', " "), read("comm"), read("stat"));
        let is_dead = stat.rsplit_once(") ").is_none_or(|(_, rest)| rest.starts_with(['Z', 'X']));
        let is_ours = matches!(name.trim_end(), "sh" | "dash" | "bash" | "sleep" | "fake-server");
        if !is_dead && is_ours && line.contains(mark) {
            found.push(format!("{pid} {line}"));
        }
    }
    found
}

pub fn wait_for(what: &str, mut is_true: impl FnMut() -> bool) {
    let until = Instant::now() + PATIENCE;
    while !is_true() {
        assert_in_time!(Instant::now() < until, "waited in vain for {what}");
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

    /// `None`: nobody listens yet, or one that was just killed took the connection.
    fn try_connect(socket: &Path) -> Option<Self> {
        Self::greet(UnixStream::connect(socket).ok()?)
    }

    /// `None`: whoever is behind the connection closes it.
    pub fn greet(stream: UnixStream) -> Option<Self> {
        Self::greet_with(stream, String::new())
    }

    /// The same with the pass that the agent of a pod shows.
    pub fn greet_with(mut stream: UnixStream, pass: String) -> Option<Self> {
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut lines = BufReader::new(stream.try_clone().unwrap());
        let hello = Request { id: 0, what: Ask::Hello { version: PROTOCOL_VERSION, pass } };
        stream.write_all((serde_json::to_string(&hello).unwrap() + "\n").as_bytes()).ok()?;
        let mut line = String::new();
        if lines.read_line(&mut line).ok()? == 0 {
            return None;
        }
        match serde_json::from_str(&line).unwrap() {
            Event::Reply { id: 0, result: Ok(Done::Hello(hello)) } => {
                Some(Self { stream, lines, next: 0, events: vec![], hello })
            }
            other => panic!("hello was answered by {other:?}"),
        }
    }

    pub fn send(&mut self, what: Ask) -> u64 {
        self.next += 1;
        let mut line = serde_json::to_vec(&Request { id: self.next, what }).unwrap();
        line.push(b'\n');
        self.stream.write_all(&line).unwrap();
        self.next
    }

    pub fn receive(&mut self) -> Event {
        let mut line = String::new();
        assert!(self.lines.read_line(&mut line).unwrap() > 0, "the supervisor closed the connection");
        serde_json::from_str(&line).unwrap()
    }

    pub fn reply(&mut self, wanted: u64) -> Result<Done, String> {
        loop {
            match self.receive() {
                Event::Reply { id, result } if id == wanted => return result.map_err(|refusal| refusal.words),
                event => self.events.push(event),
            }
        }
    }

    pub fn ask(&mut self, what: Ask) -> Result<Done, String> {
        let id = self.send(what);
        self.reply(id)
    }

    pub fn start(&mut self) -> u64 {
        match self.ask(Ask::Start(Start::default())) {
            Ok(Done::Started { run, .. }) => run,
            other => panic!("start was answered by {other:?}"),
        }
    }

    pub fn arm(&mut self, epoch: u64, after: Duration, budget_ms: u64) -> Result<Done, String> {
        self.arm_to(Expiry::Kill, epoch, after, budget_ms)
    }

    pub fn arm_to(&mut self, expiry: Expiry, epoch: u64, after: Duration, budget_ms: u64) -> Result<Done, String> {
        let (boot_ns, raw_ns) = regent_supervisor::now_ns();
        let ns = u64::try_from(after.as_nanos()).unwrap();
        let nonce = self.hello.nonce;
        self.ask(Ask::Arm { nonce, epoch, boot_ns: boot_ns + ns, raw_ns: raw_ns + ns, kill_budget_ms: budget_ms, expiry })
    }

    pub fn exited(&mut self) -> Exited {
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
