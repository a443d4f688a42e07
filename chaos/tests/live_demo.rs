//! What a person does with `make demo`, `make up` and `make down`, on real servers.

#[path = "live/common.rs"]
mod common;

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use regent_chaos::cluster::Source;
use regent_core::EngineKind;
use regent_testkit::assert_in_time;
use rustix::process::{Pid, Signal, kill_process};

/// For anything here: only ends a hang.
const HANGS: Duration = Duration::from_secs(240);

/// `regent-chaos` as a person runs it.
struct Program {
    child: Child,
}

/// A process that lives. An id may be given again, but not with the same start.
#[derive(Clone, Copy)]
struct Process {
    pid: u32,
    parent: u32,
    /// Clock ticks since boot.
    started: u64,
}

impl Program {
    fn start(args: &[&str], engine: EngineKind) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_regent-chaos"));
        command.args(args).arg(format!("--engine={engine}")).stdout(Stdio::piped());
        Self { child: command.spawn().expect("start the program") }
    }

    /// Reads what it prints until this was printed, in the middle of a line too.
    fn prints(&mut self, wanted: &str) -> String {
        let (mut said, mut byte) = (Vec::new(), [0]);
        let out = self.child.stdout.as_mut().expect("its output");
        while !said.ends_with(wanted.as_bytes()) {
            let read = out.read(&mut byte).expect("read what it prints");
            assert_eq!(read, 1, "it ended without '{wanted}': {}", String::from_utf8_lossy(&said));
            said.push(byte[0]);
        }
        String::from_utf8(said).expect("text")
    }

    /// Ctrl-C.
    fn interrupt(&mut self) -> ExitStatus {
        let pid = Pid::from_child(&self.child);
        kill_process(pid, Signal::INT).expect("interrupt it");
        let mut ended = None;
        wait_for("its end", || {
            ended = self.child.try_wait().expect("look at it");
            ended.is_some()
        });
        ended.expect("a status")
    }

    /// All processes below it.
    fn below(&self) -> Vec<Process> {
        let entries = fs::read_dir("/proc").expect("proc").flatten();
        let all: Vec<Process> = entries.filter_map(|entry| process(entry.file_name().to_str()?.parse().ok()?)).collect();
        let (mut parents, mut found) = (vec![self.child.id()], Vec::new());
        while !parents.is_empty() {
            let children: Vec<Process> = all.iter().filter(|one| parents.contains(&one.parent)).copied().collect();
            parents = children.iter().map(|child| child.pid).collect();
            found.extend(children);
        }
        found
    }

    /// Waits until three agents run below it; all its processes, and the cluster's folder.
    fn cluster(&self) -> (Vec<Process>, PathBuf) {
        let (mut found, mut folders) = (Vec::new(), Vec::new());
        wait_for("three agents", || {
            found = self.below();
            folders = found.iter().filter_map(|process| folder(process.pid)).collect();
            folders.len() >= 3
        });
        (found, folders.remove(0))
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            let _it_may_have_ended = kill_process(Pid::from_child(&self.child), Signal::INT);
            let _reaped = self.child.wait();
        }
    }
}

fn process(pid: u32) -> Option<Process> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name is in parentheses; then come the state, the parent and, as the 20th, the start.
    let fields: Vec<&str> = stat.get(stat.rfind(')')? + 1..)?.split_whitespace().collect();
    let process = Process { pid, parent: fields.get(1)?.parse().ok()?, started: fields.get(19)?.parse().ok()? };
    (*fields.first()? != "Z").then_some(process)
}

/// The cluster's folder, if this is an agent: its settings are two levels below.
fn folder(pid: u32) -> Option<PathBuf> {
    let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
    let settings = PathBuf::from(line.split('\0').find(|word| word.ends_with("/regent.yaml"))?);
    Some(settings.parent()?.parent()?.to_owned())
}

fn wait_for(what: &str, mut accept: impl FnMut() -> bool) {
    let deadline = Instant::now() + HANGS;
    while !accept() {
        assert_in_time!(Instant::now() < deadline, "no {what} within {HANGS:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn assert_gone(processes: &[Process], folder: &Path) {
    let lives = |one: &&Process| process(one.pid).is_some_and(|now| now.started == one.started);
    let left: Vec<u32> = processes.iter().filter(lives).map(|one| one.pid).collect();
    assert!(left.is_empty(), "still run: {left:?}");
    assert!(!folder.exists(), "{} is left", folder.display());
}

/// The first engine that this machine has.
fn engine(test: &str) -> Option<EngineKind> {
    let found = common::engines().into_iter().find(|engine| Source::for_this_machine(*engine).is_ok());
    if found.is_none() {
        regent_testkit::skip(format!("{test}: no server on this machine"));
    }
    found
}

#[test]
fn an_interrupted_demo_leaves_no_process_and_no_folder() {
    let Some(_turn) = common::turn("interrupted demo") else { return };
    let Some(engine) = engine("interrupted demo") else { return };
    let mut demo = Program::start(&["demo"], engine);
    // In the middle of a failover.
    demo.prints("kill -9 m");
    let (processes, folder) = demo.cluster();
    assert_eq!(demo.interrupt().code(), Some(130));
    assert_gone(&processes, &folder);
}

#[test]
fn a_cluster_in_the_background_is_gone_after_ctrl_c_and_after_down_and_what_it_prints_can_be_pasted() {
    let Some(_turn) = common::turn("cluster in the background") else { return };
    let Some(engine) = engine("cluster in the background") else { return };
    let mut up = Program::start(&["up"], engine);
    let (processes, folder) = up.cluster();
    assert!(!up.interrupt().success());
    assert_gone(&processes, &folder);

    let mut up = Program::start(&["up"], engine);
    let (processes, folder) = up.cluster();
    let hints = up.prints("make down");
    let line = hints.lines().find_map(|line| line.split_once("break it")).expect("how to break it").1.trim();
    let pasted = Command::new("bash").args(["-c", line]).status().expect("run bash");
    assert!(pasted.success(), "{line}");
    let down = Command::new(env!("CARGO_BIN_EXE_regent-chaos")).arg("down").output().expect("run down");
    assert!(down.status.success(), "{}", String::from_utf8_lossy(&down.stderr));
    assert_gone(&processes, &folder);
}
