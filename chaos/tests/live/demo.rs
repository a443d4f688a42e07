//! Tests `make demo`, `make up` and `make down` on real servers.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use regent_chaos::cluster::Binaries;
use regent_core::EngineKind;
use regent_testkit::assert_in_time;
use rustix::process::{Pid, Signal, kill_process};

use crate::common;

/// Only guards against a hang.
const TIMEOUT: Duration = Duration::from_secs(240);

/// A running `regent-chaos` command.
struct ChaosCli {
    child: Child,
}

/// A live process. PIDs are reused, so the start time is part of its identity.
#[derive(Clone, Copy)]
struct Process {
    pid: u32,
    parent: u32,
    /// Clock ticks since boot.
    start_ticks: u64,
}

impl ChaosCli {
    fn start(args: &[&str], engine: EngineKind) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_regent-chaos"));
        command.args(args).arg(format!("--engine={engine}")).stdout(Stdio::piped());
        Self { child: command.spawn().expect("start the program") }
    }

    /// Reads the output up to `wanted`, which may end in the middle of a line.
    fn read_until(&mut self, wanted: &str) -> String {
        let (mut output, mut byte) = (Vec::new(), [0]);
        let out = self.child.stdout.as_mut().expect("stdout is piped");
        while !output.ends_with(wanted.as_bytes()) {
            let read = out.read(&mut byte).expect("read the program's output");
            assert_eq!(read, 1, "the output ended without '{wanted}': {}", String::from_utf8_lossy(&output));
            output.push(byte[0]);
        }
        String::from_utf8(output).expect("text")
    }

    /// Sends SIGINT, like Ctrl-C, and waits for the exit.
    fn interrupt(&mut self) -> ExitStatus {
        let pid = Pid::from_child(&self.child);
        kill_process(pid, Signal::INT).expect("send SIGINT");
        let mut status = None;
        wait_for("exit", || {
            status = self.child.try_wait().expect("poll the exit status");
            status.is_some()
        });
        status.expect("a status")
    }

    fn descendants(&self) -> Vec<Process> {
        let entries = fs::read_dir("/proc").expect("proc").flatten();
        let all: Vec<Process> = entries.filter_map(|entry| read_process(entry.file_name().to_str()?.parse().ok()?)).collect();
        let (mut parents, mut found) = (vec![self.child.id()], Vec::new());
        while !parents.is_empty() {
            let children: Vec<Process> = all.iter().filter(|one| parents.contains(&one.parent)).copied().collect();
            parents = children.iter().map(|child| child.pid).collect();
            found.extend(children);
        }
        found
    }

    /// Waits until three agents run. Returns all descendants and the cluster's directory.
    fn wait_for_cluster(&self) -> (Vec<Process>, PathBuf) {
        let (mut found, mut dirs) = (Vec::new(), Vec::new());
        wait_for("three agents", || {
            found = self.descendants();
            dirs = found.iter().filter_map(|process| cluster_dir(process.pid)).collect();
            dirs.len() >= 3
        });
        (found, dirs.remove(0))
    }
}

impl Drop for ChaosCli {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ignored = kill_process(Pid::from_child(&self.child), Signal::INT);
            let _reaped = self.child.wait();
        }
    }
}

fn read_process(pid: u32) -> Option<Process> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name is in parentheses. The fields after it are the state, the parent and, as the 20th, the start time.
    let fields: Vec<&str> = stat.get(stat.rfind(')')? + 1..)?.split_whitespace().collect();
    let process = Process { pid, parent: fields.get(1)?.parse().ok()?, start_ticks: fields.get(19)?.parse().ok()? };
    (*fields.first()? != "Z").then_some(process)
}

/// The cluster's directory, if this process is an agent. It is two levels above the agent's configuration file.
fn cluster_dir(pid: u32) -> Option<PathBuf> {
    let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
    let config_file = PathBuf::from(line.split('\0').find(|word| word.ends_with("/regent.yaml"))?);
    Some(config_file.parent()?.parent()?.to_owned())
}

fn wait_for(what: &str, mut accept: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !accept() {
        assert_in_time!(Instant::now() < deadline, "no {what} within {TIMEOUT:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn assert_gone(processes: &[Process], dir: &Path) {
    let is_alive = |one: &&Process| read_process(one.pid).is_some_and(|now| now.start_ticks == one.start_ticks);
    let survivors: Vec<u32> = processes.iter().filter(is_alive).map(|one| one.pid).collect();
    assert!(survivors.is_empty(), "processes still running: {survivors:?}");
    assert!(!dir.exists(), "{} was not removed", dir.display());
}

/// The first engine that this machine has.
fn first_available_engine(test: &str) -> Option<EngineKind> {
    let found = common::engines().into_iter().find(|engine| Binaries::for_this_machine(*engine).is_ok());
    if found.is_none() {
        regent_testkit::skip(format!("{test}: no server on this machine"));
    }
    found
}

#[test]
fn interrupted_demo_leaves_no_process_or_directory() {
    let Some(_lock) = common::lock_and_build("interrupted demo") else { return };
    let Some(engine) = first_available_engine("interrupted demo") else { return };
    let mut demo = ChaosCli::start(&["demo"], engine);
    // Wait for the first kill, so that the interrupt arrives in the middle of a failover.
    demo.read_until("kill -9 m");
    let (processes, dir) = demo.wait_for_cluster();
    assert_eq!(demo.interrupt().code(), Some(130));
    assert_gone(&processes, &dir);
}

#[test]
fn up_command_prints_a_runnable_hint_and_ctrl_c_or_down_removes_its_cluster() {
    let Some(_lock) = common::lock_and_build("cluster in the background") else { return };
    let Some(engine) = first_available_engine("cluster in the background") else { return };
    let mut up = ChaosCli::start(&["up"], engine);
    let (processes, dir) = up.wait_for_cluster();
    assert!(!up.interrupt().success());
    assert_gone(&processes, &dir);

    let mut up = ChaosCli::start(&["up"], engine);
    let (processes, dir) = up.wait_for_cluster();
    let hints = up.read_until("make down");
    let line = hints.lines().find_map(|line| line.split_once("break it")).expect("find the 'break it' hint").1.trim();
    let pasted = Command::new("bash").args(["-c", line]).status().expect("run bash");
    assert!(pasted.success(), "{line}");
    let down = Command::new(env!("CARGO_BIN_EXE_regent-chaos")).arg("down").output().expect("run down");
    assert!(down.status.success(), "{}", String::from_utf8_lossy(&down.stderr));
    assert_gone(&processes, &dir);
}
